package console

import (
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
)

// isRemote reports whether a request may come from another machine, which includes one whose address cannot be parsed.
// A request through a local proxy counts as local.
func isRemote(r *http.Request) bool {
	addr, err := netip.ParseAddrPort(r.RemoteAddr)
	return err != nil || !addr.Addr().Unmap().IsLoopback()
}

// asker describes the browser that sent r.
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

// Checking a password costs CPU time, and the broker delays the answer to a wrong one by a second. These constants
// limit the concurrent log-in attempts, in total and per host, so that one host cannot lock out the others.
const (
	mostAttempts       = 16
	mostAttemptsOfHost = 2
)

// attempts counts the log-in attempts in progress.
type attempts struct {
	mu     sync.Mutex
	all    int
	byHost map[netip.Prefix]int // the zero key is this machine, which may run a proxy and has no limit
}

// begin registers an attempt, unless there are too many. If ok is true, the caller must call end.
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

// hostOf returns the network that identifies the sender of r, or the zero prefix for this machine. For IPv6 it is a
// /64, because one host can use all of those addresses. All addresses that cannot be parsed share one prefix.
func hostOf(r *http.Request) netip.Prefix {
	addr, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	}
	ip := addr.Addr().Unmap().WithZone("")
	if ip.IsLoopback() {
		return netip.Prefix{}
	}
	bits := 32
	if ip.Is6() {
		bits = 64
	}
	host, _ := ip.Prefix(bits)
	return host
}
