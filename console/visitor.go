package console

import (
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
)

// isElsewhere tells whether a request comes from another machine. A proxy on this one counts as this one.
func isElsewhere(r *http.Request) bool {
	addr, err := netip.ParseAddrPort(r.RemoteAddr)
	return err == nil && !addr.Addr().Unmap().IsLoopback()
}

// asker names the browser that has sent r.
func asker(r *http.Request) Asker {
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil {
		host = r.RemoteAddr
	}
	who := "console, browser at " + host
	if others := r.Header.Values("X-Forwarded-For"); len(others) > 0 {
		who += ", which says that it asks for " + strings.Join(others, ", ")
	}
	return Asker{Who: who, Addr: r.RemoteAddr}
}

// To check a password takes this process some time, and the broker answers a wrong one after a second. So only a few are
// checked at once, and one machine can't keep others from it.
const (
	mostAttempts       = 16
	mostAttemptsOfHost = 2
)

// attempts are the log-ins under way.
type attempts struct {
	mu     sync.Mutex
	all    int
	byHost map[netip.Prefix]int // not valid: this machine, where a proxy may be, so it may have all
}

// begin is false where there are too many. Else end has to be called.
func (a *attempts) begin(r *http.Request) (end func(), ok bool) {
	host := hostOf(r)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.all >= mostAttempts || host.IsValid() && a.byHost[host] >= mostAttemptsOfHost {
		return nil, false
	}
	if a.byHost == nil {
		a.byHost = map[netip.Prefix]int{}
	}
	a.all++
	a.byHost[host]++
	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.all--
		if a.byHost[host]--; a.byHost[host] == 0 {
			delete(a.byHost, host)
		}
	}, true
}

// hostOf is the machine that has sent r; not valid: this one. Who has one IPv6 address has 2^64 of them.
func hostOf(r *http.Request) netip.Prefix {
	addr, err := netip.ParseAddrPort(r.RemoteAddr)
	ip := addr.Addr().Unmap().WithZone("")
	if err != nil || ip.IsLoopback() {
		return netip.Prefix{}
	}
	bits := 32
	if ip.Is6() {
		bits = 64
	}
	host, _ := ip.Prefix(bits)
	return host
}
