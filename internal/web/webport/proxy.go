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

// Resolve returns a handler that passes requests to next. In a request from a trusted proxy, RemoteAddr becomes the
// address that the proxy reports, with the port 0.
func (p Proxies) Resolve(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if hops := r.Header["X-Forwarded-For"]; len(hops) > 0 && p.trusts(hostOf(r.RemoteAddr)) {
			client := p.clientOf(hostOf(r.RemoteAddr), strings.Join(hops, ","))
			r = r.WithContext(context.WithValue(r.Context(), proxiedKey{}, true))
			r.RemoteAddr = netip.AddrPortFrom(client, 0).String()
		}
		next.ServeHTTP(w, r)
	})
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
			return netip.IPv4Unspecified() // an unknown client must not count as local
		case ip.IsLoopback() && !peer.IsLoopback():
			return peer // the loopback of another machine
		}
		peer = ip.Unmap().WithZone("")
	}
	return peer
}

// CallerOf returns the sender of a request, for the limit on logins.
func CallerOf(r *http.Request) loginlimit.Caller {
	return loginlimit.Caller{Addr: r.RemoteAddr, Proxied: r.Context().Value(proxiedKey{}) != nil}
}
