package webport

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/internal/system/loginlimit"
)

// Proxies are the networks of the reverse proxies whose header X-Forwarded-For is trusted.
type Proxies []netip.Prefix

// ParseProxies parses IP addresses and networks that are separated by commas or spaces.
func ParseProxies(list string) (Proxies, error) {
	var proxies Proxies
	for _, text := range strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == ' ' }) {
		network, err := netip.ParsePrefix(text)
		if ip, ipErr := netip.ParseAddr(text); ipErr == nil {
			network, err = ip.Unmap().Prefix(ip.Unmap().BitLen())
		}
		if err != nil {
			return nil, fmt.Errorf("%q is neither an IP address like 127.0.0.1 nor a network like 10.0.0.0/24", text)
		}
		proxies = append(proxies, network)
	}
	return proxies, nil
}

func (p Proxies) trusts(ip netip.Addr) bool {
	return slices.ContainsFunc(p, func(network netip.Prefix) bool { return network.Contains(ip.WithZone("")) })
}

type proxiedKey struct{}

// unknownClient is the address of a client that its proxy has not identified. It does not count as local.
var unknownClient = netip.IPv4Unspecified()

// Resolve returns a handler that passes requests to next. In a request from a trusted proxy, RemoteAddr becomes the
// address that the proxy reports, with the port 0. A request never keeps a loopback address if it comes from the address
// of a trusted proxy, whatever its headers say, or if its headers show another proxy.
func (p Proxies) Resolve(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		client, hops := hostOf(r.RemoteAddr), r.Header["X-Forwarded-For"]
		isFromProxy := p.trusts(client)
		isProxied := isFromProxy && len(hops) > 0
		if isProxied {
			client = p.clientOf(client, strings.Join(hops, ","))
		}
		isUnknown := client.IsLoopback() && (isFromProxy || hasPassedProxy(r))
		if isUnknown {
			client = unknownClient
		}
		if isProxied || isUnknown {
			r = r.WithContext(context.WithValue(r.Context(), proxiedKey{}, isProxied))
			r.RemoteAddr = netip.AddrPortFrom(client, 0).String()
		}
		next.ServeHTTP(w, r)
	})
}

// hasPassedProxy reports whether a request from the loopback has a public host name, or a header that proxies add.
func hasPassedProxy(r *http.Request) bool {
	for name := range r.Header {
		if name == "Forwarded" || name == "Via" || name == "X-Real-Ip" || strings.HasPrefix(name, "X-Forwarded-") {
			return true
		}
	}
	return !isLoopback(hostName(r.Host))
}

// clientOf returns the last address in hops that is not a trusted proxy. The client can forge the earlier ones.
func (p Proxies) clientOf(peer netip.Addr, hops string) netip.Addr {
	for _, hop := range slices.Backward(strings.Split(hops, ",")) {
		if !p.trusts(peer) {
			break
		}
		hop = strings.TrimSpace(hop)
		ip, err := netip.ParseAddr(hop)
		if err != nil {
			ip = hostOf(hop) // some proxies add the port
		}
		switch {
		case !ip.IsValid():
			return unknownClient
		case ip.IsLoopback() && !peer.IsLoopback():
			return peer // the loopback of another machine
		}
		peer = ip.Unmap().WithZone("")
	}
	return peer
}

// CallerOf returns the sender of a request, for the limit on logins.
func CallerOf(r *http.Request) loginlimit.Caller {
	return loginlimit.Caller{Addr: r.RemoteAddr, Proxied: r.Context().Value(proxiedKey{}) == true}
}
