//go:build !unix

package client

import "net"

// hasUnreadBytes returns false, because the standard library cannot peek at a socket on this platform.
func hasUnreadBytes(net.Conn) bool { return false }
