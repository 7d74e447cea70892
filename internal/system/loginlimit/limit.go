// Package loginlimit limits how fast an address can guess passwords and access keys.
//
// Each address has a few slots. A check of a password occupies one while it runs, and a wrong guess occupies it for at
// least Penalty. An address without a free slot is refused whether its guess is right or wrong, so it learns nothing. A
// server must therefore ask the Limit before it acts on a password, even if it remembers that the password is right.
package loginlimit

import (
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// Penalty is how long a wrong guess occupies a slot. The broker delays its answer to a wrong password for as long.
const Penalty = time.Second

const (
	slotsOfHost = 2
	// slotsOfLoopback is larger, because all local programs and the clients of an undeclared proxy share the address.
	slotsOfLoopback = 16
	// maxChecks limits the slow checks of all addresses, which cost CPU time. No single address can reach it.
	maxChecks = 2 * slotsOfLoopback
)

// patience is how long after the start of a check its slot may still be free soon. A right password takes less time.
const patience = Penalty / 2

// Caller says where a guess comes from.
type Caller struct {
	Addr    string // IP:PORT; all addresses that cannot be parsed count as one
	Proxied bool   // a trusted proxy has reported Addr
}

// host returns the network that identifies c, and its number of slots. For IPv6 it is a /64, because one machine can
// use all of those addresses.
func (c Caller) host() (host netip.Prefix, slots int) {
	addr, _ := netip.ParseAddrPort(c.Addr) // the zero address has the zero prefix
	ip := addr.Addr().Unmap()
	host, _ = ip.Prefix(min(ip.BitLen(), 64))
	if ip.IsLoopback() && !c.Proxied {
		return host, slotsOfLoopback
	}
	return host, slotsOfHost
}

// Limit holds the slots of all addresses. It is safe for concurrent use.
type Limit struct {
	log      *slog.Logger
	refusals atomic.Uint64

	mu       sync.Mutex
	checks   int
	occupied map[netip.Prefix]int
	checkAt  map[netip.Prefix]time.Time // when an address in occupied last began a check
}

// New returns a Limit that logs its refusals.
func New(log *slog.Logger) *Limit {
	return &Limit{log: log, occupied: map[netip.Prefix]int{}, checkAt: map[netip.Prefix]time.Time{}}
}

// Refusals returns how often Begin and Try have returned false.
func (l *Limit) Refusals() uint64 { return l.refusals.Load() }

// Begin occupies a slot for a slow check, unless it returns false. The caller must call end when the check is over, but
// for a password that may be wrong not before Penalty has passed.
func (l *Limit) Begin(c Caller) (end func(), ok bool) {
	host, slots := c.host()
	l.mu.Lock()
	switch {
	case l.occupied[host] >= slots:
	case l.checks >= maxChecks: // Try still admits remembered passwords, so this refusal reveals a wrong guess
		l.penalize(host)
	default:
		l.checks++
		l.occupied[host]++
		l.checkAt[host] = time.Now()
		ok = true
	}
	l.mu.Unlock()
	if !ok {
		l.report(c)
		return nil, false
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.checks--
		l.free(host)
	}, true
}

// Checking reports whether all slots of c are occupied, but one of them by a check that has only just begun. A server
// that then lets the request wait, whatever its password is, does not refuse several right passwords that come at once.
func (l *Limit) Checking(c Caller) bool {
	host, slots := c.host()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.occupied[host] >= slots && time.Since(l.checkAt[host]) < patience
}

// Try counts a guess that the server has already checked. If it returns false, the response must not depend on right.
func (l *Limit) Try(c Caller, right bool) bool {
	host, slots := c.host()
	l.mu.Lock()
	ok := l.occupied[host] < slots
	if ok && !right {
		l.penalize(host)
	}
	l.mu.Unlock()
	if !ok {
		l.report(c)
	}
	return ok
}

// penalize occupies a slot for Penalty. The caller holds l.mu.
func (l *Limit) penalize(host netip.Prefix) {
	l.occupied[host]++
	time.AfterFunc(Penalty, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.free(host)
	})
}

// free releases a slot. The caller holds l.mu.
func (l *Limit) free(host netip.Prefix) {
	if l.occupied[host]--; l.occupied[host] == 0 {
		delete(l.occupied, host)
		delete(l.checkAt, host)
	}
}

func (l *Limit) report(c Caller) {
	l.refusals.Add(1)
	l.log.Warn("a login is refused: there are too many attempts", "addr", c.Addr)
}

// maxProven limits the users that one connection can add to Proven.
const maxProven = 16

// Proven remembers the users as which one connection has logged in. Their requests on it need no slot, so a guesser at
// the same address does not interrupt them. The zero value is empty, and a nil *Proven remembers nothing.
type Proven struct {
	mu    sync.Mutex
	users map[string]bool
}

// Add records that the connection has presented the right password of a user.
func (p *Proven) Add(user string) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.users == nil {
		p.users = map[string]bool{}
	}
	if len(p.users) < maxProven {
		p.users[user] = true
	}
}

// Exempts reports whether a request needs no slot. A password that is not known to be right ends the user's exemption,
// because the connection may belong to a proxy that shares it with a guesser.
func (p *Proven) Exempts(user string, right bool) bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !right {
		delete(p.users, user)
	}
	return p.users[user]
}
