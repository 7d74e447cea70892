package client

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

// endpoint is one place at which a broker may listen. A host name has one for each of its IP addresses.
type endpoint struct {
	listed string // as it was given to Dial; TLS verifies its host
	dialed string // what the dialer gets
}

func (e endpoint) String() string {
	if e.dialed == e.listed {
		return e.listed
	}
	return e.listed + " (" + e.dialed + ")"
}

// lookupFunc returns the IP addresses of a host name.
type lookupFunc func(ctx context.Context, host string) ([]net.IPAddr, error)

// resolve returns the distinct endpoints of addrs, in order. It leaves a name to the dialer if lookup is nil, fails, or
// is much slower than for another address.
func resolve(ctx context.Context, addrs []string, lookup lookupFunc) []endpoint {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	limitOthers := sync.OnceValue(func() *time.Timer { return time.AfterFunc(nextAddressAfter, cancel) })
	found := make([][]endpoint, len(addrs))
	var lookups sync.WaitGroup
	for i, addr := range addrs {
		found[i] = []endpoint{{addr, addr}}
		host, port, isName := splitName(addr)
		if lookup == nil || !isName {
			limitOthers()
			continue
		}
		lookups.Go(func() {
			ips, err := lookup(ctx, host)
			if err != nil || len(ips) == 0 {
				return
			}
			limitOthers()
			found[i] = nil
			for _, ip := range ips {
				found[i] = append(found[i], endpoint{addr, net.JoinHostPort(ip.String(), port)})
			}
		})
	}
	lookups.Wait()
	limitOthers().Stop()
	var distinct []endpoint
	for _, e := range slices.Concat(found...) {
		if !slices.Contains(distinct, e) {
			distinct = append(distinct, e)
		}
	}
	return distinct
}

// splitName splits addr, and reports whether its host is a name that needs a lookup.
func splitName(addr string) (host, port string, isName bool) {
	host, port, _ = net.SplitHostPort(addr)
	_, err := netip.ParseAddr(host)
	return host, port, host != "" && err != nil
}

// countNodes returns for how many nodes the endpoints stand. An IPv4 and an IPv6 address of one name count as one.
func countNodes(endpoints []endpoint) (n int) {
	byName := map[string]struct{ v4, v6 int }{}
	for _, e := range endpoints {
		counts := byName[e.listed]
		if strings.HasPrefix(e.dialed, "[") {
			counts.v6++
		} else {
			counts.v4++
		}
		byName[e.listed] = counts
	}
	for _, counts := range byName {
		n += max(counts.v4, counts.v6)
	}
	return n
}

// without returns a copy of endpoints that lacks e.
func without(endpoints []endpoint, e endpoint) []endpoint {
	return slices.DeleteFunc(slices.Clone(endpoints), func(other endpoint) bool { return other == e })
}
