package webport

import (
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// IsRemote reports whether a request may come from another machine, which includes one whose address cannot be parsed.
// The request must have passed Proxies.Resolve, which detects a proxy on this machine.
func IsRemote(r *http.Request) bool { return !hostOf(r.RemoteAddr).IsLoopback() }

// hostOf returns the IP address in HOST:PORT, or the zero address if it cannot be parsed.
func hostOf(addr string) netip.Addr {
	x, _ := netip.ParseAddrPort(addr)
	return x.Addr().Unmap()
}

// WrongHost is the explanation for a request that AllowsHost refuses.
const WrongHost = "the request is for another host than this machine: " +
	"ask for localhost or 127.0.0.1. Behind a reverse proxy, add the host name to the broker's setting http-host"

// AllowsHost protects a server on the loopback against DNS rebinding, in which another site points its name at the
// loopback to read through the user's browser. It returns false if the Host header is neither the loopback nor one of
// the names in proxied, which a reverse proxy may pass on.
//
// A server on another address accepts every name, because it cannot know its own. With TLS, browsers compare the name
// with the certificate.
func AllowsHost(server net.Addr, header string, proxied []string) bool {
	tcp, ok := server.(*net.TCPAddr)
	return !ok || !tcp.IP.IsLoopback() || IsLocalHost(header, proxied)
}

// IsLocalHost reports whether a Host header names the loopback or one of the names in proxied.
func IsLocalHost(header string, proxied []string) bool {
	host := hostName(header)
	return isLoopback(host) || slices.ContainsFunc(proxied, func(x string) bool { return strings.EqualFold(hostName(x), host) })
}

// hostName returns HOST or HOST:PORT without the port, and without the brackets of an IPv6 address.
func hostName(host string) string {
	if name, _, err := net.SplitHostPort(host); err == nil {
		return name
	}
	return strings.Trim(host, "[]")
}

// isLoopback reports whether a host name is that of this machine's loopback.
func isLoopback(host string) bool {
	if strings.EqualFold(host, "localhost") {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.Unmap().IsLoopback()
}
