package locator

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

// Endpoint is one place at which a broker may listen. A host name has one for each of its IP addresses.
type Endpoint struct {
	Listed string // as it was given to New; TLS verifies its host
	Dialed string // what the dialer gets
}

// String returns the address as it was listed, and the one that it was resolved to.
func (e Endpoint) String() string {
	if e.Dialed == e.Listed {
		return e.Listed
	}
	return e.Listed + " (" + e.Dialed + ")"
}

// LookupFunc returns the IP addresses of a host name.
type LookupFunc func(ctx context.Context, host string) ([]net.IPAddr, error)

// lookupTimeout limits a lookup that goes on in the background.
const lookupTimeout = 10 * time.Second

// resolver turns the addresses into endpoints. In a list, one name must neither hold up the others nor lose its
// nodes in an outage of DNS. A slow lookup therefore goes on in the background, and the name keeps its last endpoints.
type resolver struct {
	addrs   []string
	lookup  LookupFunc      // nil if the user's own dialer resolves names
	ctx     context.Context // ends the lookups
	running sync.WaitGroup

	known  sync.Map // the []Endpoint of each name's latest successful lookup
	failed sync.Map // the names whose latest lookup has not shown whether they exist
}

// resolve returns the distinct endpoints, in order. It leaves a name without known endpoints to the dialer.
func (r *resolver) resolve(ctx context.Context) (distinct []Endpoint) {
	if len(r.addrs) == 1 {
		r.known.Clear()
	}
	r.refresh(ctx)
	for _, addr := range r.addrs {
		found := []Endpoint{{addr, addr}}
		if known, ok := r.known.Load(addr); ok {
			found = known.([]Endpoint)
		}
		for _, e := range found {
			if !slices.Contains(distinct, e) {
				distinct = append(distinct, e)
			}
		}
	}
	return distinct
}

// refresh looks up all names. Once one address is usable, it waits only briefly for the others.
func (r *resolver) refresh(ctx context.Context) {
	usable := make(chan bool, len(r.addrs))
	for _, addr := range r.addrs {
		r.running.Go(func() { usable <- r.lookUp(addr) })
	}
	var tooSlow <-chan time.Time
	for range r.addrs {
		select {
		case ok := <-usable:
			if ok && tooSlow == nil {
				tooSlow = time.After(NextAddressAfter)
			}
		case <-tooSlow:
			return
		case <-ctx.Done():
			return
		}
	}
}

// lookUp stores the endpoints of addr if it has a name, and reports whether addr is usable.
func (r *resolver) lookUp(addr string) bool {
	host, port, isName := splitName(addr)
	if r.lookup == nil || !isName {
		return true
	}
	ctx, cancel := context.WithTimeout(r.ctx, lookupTimeout)
	defer cancel()
	ips, err := r.lookup(ctx, host)
	if dns, ok := errors.AsType[*net.DNSError](err); ok && dns.IsNotFound { // many platforms end a name with its node
		r.failed.Delete(addr)
		return false
	}
	if err != nil || len(ips) == 0 {
		r.failed.Store(addr, true)
		return false
	}
	var found []Endpoint
	for _, ip := range ips {
		found = append(found, Endpoint{addr, net.JoinHostPort(ip.String(), port)})
	}
	r.known.Store(addr, found)
	r.failed.Delete(addr)
	return true
}

// hasFailures reports whether the latest lookup of any name has failed. A name that does not exist is no failure.
func (r *resolver) hasFailures() bool {
	return slices.ContainsFunc(r.addrs, func(addr string) bool {
		_, failed := r.failed.Load(addr)
		return failed
	})
}

// splitName splits addr, and reports whether its host is a name that needs a lookup.
func splitName(addr string) (host, port string, isName bool) {
	host, port, _ = net.SplitHostPort(addr)
	_, err := netip.ParseAddr(host)
	return host, port, host != "" && err != nil
}

// countNodes returns for how many nodes the endpoints stand. An IPv4 and an IPv6 address of one name count as one.
func countNodes(endpoints []Endpoint) (n int) {
	byName := map[string]struct{ v4, v6 int }{}
	for _, e := range endpoints {
		counts := byName[e.Listed]
		if strings.HasPrefix(e.Dialed, "[") {
			counts.v6++
		} else {
			counts.v4++
		}
		byName[e.Listed] = counts
	}
	for _, counts := range byName {
		n += max(counts.v4, counts.v6)
	}
	return n
}

// without returns a copy of endpoints that lacks e.
func without(endpoints []Endpoint, e Endpoint) []Endpoint {
	return slices.DeleteFunc(slices.Clone(endpoints), func(other Endpoint) bool { return other == e })
}
