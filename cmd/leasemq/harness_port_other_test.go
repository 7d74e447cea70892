//go:build !linux

package main

import (
	"net"
	"testing"
)

// reservedAddr returns an address on which nothing listens. Only Linux can keep other processes from taking the port.
func reservedAddr(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return l.Addr().String()
}
