// Package hostport reads the network addresses that operators type.
package hostport

import (
	"errors"
	"net"
	"strings"
)

// DefaultHost is the host of an address that is only a port.
const DefaultHost = "127.0.0.1"

var errAddr = errors.New("an address like 127.0.0.1:7650, localhost, :7650 or [::1]:7650 is needed")

// Parse reads HOST:PORT, HOST, :PORT or PORT. An IPv6 address that stands alone needs no brackets.
func Parse(s, defaultPort string) (string, error) {
	s = strings.TrimSpace(s)
	host, port, err := net.SplitHostPort(s)
	if err != nil { // s is only a host or only a port
		host, port = s, defaultPort
		if inner, ok := strings.CutPrefix(s, "["); ok && strings.HasSuffix(s, "]") {
			host = strings.TrimSuffix(inner, "]")
		}
		if strings.Trim(s, "0123456789") == "" {
			host, port = DefaultHost, s
		}
	}
	isName := !strings.ContainsAny(host, ":/[]@, \t")
	literal, _, _ := strings.Cut(host, "%") // strip the zone of an IPv6 address
	if s == "" || port == "" || !isName && net.ParseIP(literal) == nil {
		return "", errAddr
	}
	if _, err := net.LookupPort("tcp", port); err != nil {
		return "", errAddr
	}
	return net.JoinHostPort(host, port), nil
}

// Port returns the port in HOST:PORT, and whether addr has that form.
func Port(addr string) (port string, ok bool) {
	_, port, err := net.SplitHostPort(addr)
	if err == nil {
		_, err = net.LookupPort("tcp", port)
	}
	return port, err == nil && port != ""
}
