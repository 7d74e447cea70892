// Package loginlimit limits how fast an address can guess passwords, tokens and access keys.
//
// Each address has a few slots for each user name, and more slots for all names together. A guess needs one of each. A
// slow check of a password occupies them while it runs, and a wrong guess occupies them for at least Penalty. A caller
// without a free slot is refused whether its guess is right or wrong, so it learns nothing. A server must therefore ask
// the Limit before it acts on a password, even if it remembers that the password is right.
package loginlimit

import (
	"hash/maphash"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/xdg-go/stringprep"
)

// Penalty is how long a wrong guess occupies a slot. The broker delays its answer to a wrong password for as long.
const Penalty = time.Second

const (
	slotsOfUser, slotsOfHost = 2, 10
	// The loopback has more slots, because all local programs share the address. So has the unspecified address, which
	// stands for all clients of an undeclared proxy on this machine.
	slotsOfLocalUser, slotsOfLoopback = 16, 24
	// maxChecks limits the slow checks of all addresses, which cost CPU time. No single address can reach it.
	maxChecks = 32
)

// patience is how long after the start of a check its slot may still be free soon. A right password takes less time.
const patience = Penalty / 2

// Caller says where a guess comes from, and whose secret it tries.
type Caller struct {
	Addr    string // IP:PORT; all addresses that cannot be parsed count as one
	Proxied bool   // a trusted proxy has reported Addr
	User    string // the exact name of a user or an access key, which need not exist; empty for the metrics token
}

// pool identifies a set of slots.
type pool struct {
	host  netip.Prefix // see hostOf
	user  uint64       // the hash of a name, or 0 for all names together
	slots int
}

// pools holds the pool of a caller's user and the pool of its address.
type pools [2]pool

var nameSeed = maphash.MakeSeed()

func (c Caller) pools() pools {
	addr, _ := netip.ParseAddrPort(c.Addr) // the zero address has the zero prefix
	ip := addr.Addr().Unmap()
	host, user := hostOf(ip), maphash.String(nameSeed, c.User)
	if (ip.IsLoopback() || ip.IsUnspecified()) && !c.Proxied {
		return pools{{host, user, slotsOfLocalUser}, {host, 0, slotsOfLoopback}}
	}
	return pools{{host, user, slotsOfUser}, {host, 0, slotsOfHost}}
}

var loopback = netip.MustParsePrefix("127.0.0.0/8")

// hostOf returns the network that counts as one address, because one machine can use all of it: the whole loopback, an
// IPv6 /64, or a single IPv4 address.
func hostOf(ip netip.Addr) netip.Prefix {
	if ip.IsLoopback() {
		return loopback
	}
	host, _ := ip.Prefix(min(ip.BitLen(), 64))
	return host
}

// CanonicalName returns the name that a SCRAM client sends for a name, or "" if that is too long to be a user's. Many
// spellings, such as those with a soft hyphen, log in as the same user on the HTTP ports, so they must share their slots.
// The conversion is slow, so the caller must not hold a lock.
func CanonicalName(name string) string {
	const maxBytes = 512
	if len(name) > maxBytes {
		return ""
	}
	if strings.ContainsFunc(name, func(r rune) bool { return r > unicode.MaxASCII }) {
		if prepared, err := stringprep.SASLprep.Prepare(name); err == nil {
			name = prepared
		}
	}
	// SASLprep can lengthen a name, and SCRAM triples each "," and "=". The result must still fit into a LOGIN request.
	if len(name) > maxBytes/2 {
		return ""
	}
	return name
}

// usage is the state of a pool that has occupied slots.
type usage struct {
	occupied int
	checkAt  time.Time // when the latest slow check began
}

// Limit holds the slots of all addresses. It is safe for concurrent use.
type Limit struct {
	log                   *slog.Logger
	refusals, wrongTokens atomic.Uint64

	mu     sync.Mutex
	checks int
	used   map[pool]usage
}

// New returns a Limit that logs its refusals.
func New(log *slog.Logger) *Limit { return &Limit{log: log, used: map[pool]usage{}} }

// Refusals returns how many guesses the Limit has refused.
func (l *Limit) Refusals() uint64 { return l.refusals.Load() }

// WrongTokens returns how many wrong tokens TryToken has admitted.
func (l *Limit) WrongTokens() uint64 { return l.wrongTokens.Load() }

// Begin occupies a slot for a slow check, unless it returns false. The caller must call end when the check is over, but
// for a password that may be wrong not before Penalty has passed.
func (l *Limit) Begin(c Caller) (end func(), ok bool) {
	ps := c.pools()
	l.mu.Lock()
	switch {
	case !l.hasRoom(ps):
	case l.checks >= maxChecks: // Try still admits remembered passwords, so this refusal reveals a wrong guess
		l.penalize(ps)
	default:
		l.checks++
		for _, p := range ps {
			l.used[p] = usage{l.used[p].occupied + 1, time.Now()}
		}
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
		l.add(ps, -1)
	}, true
}

// Checking reports whether c has no free slot, but may get one from a check that has only just begun. A server that
// then lets the request wait, whatever its password is, does not refuse several right passwords that come at once.
func (l *Limit) Checking(c Caller) bool {
	ps := c.pools()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range ps {
		if u := l.used[p]; u.occupied >= p.slots && time.Since(u.checkAt) >= patience {
			return false
		}
	}
	return !l.hasRoom(ps)
}

// Try counts a guess that the server has already checked. A right guess occupies no slot. If Try returns false, the
// response must not depend on right.
func (l *Limit) Try(c Caller, right bool) bool {
	ps := c.pools()
	l.mu.Lock()
	ok := l.hasRoom(ps)
	if ok && !right {
		l.penalize(ps)
	}
	l.mu.Unlock()
	if !ok {
		l.report(c)
	}
	return ok
}

// TryToken is Try for the metrics token. It also counts and logs a wrong token, as the broker does for a password.
func (l *Limit) TryToken(c Caller, right bool) bool {
	ok := l.Try(c, right)
	if ok && !right {
		l.wrongTokens.Add(1)
		l.log.Warn("a request for metrics has a wrong token", "addr", c.Addr)
	}
	return ok
}

// hasRoom reports whether both pools have a free slot. The caller holds l.mu.
func (l *Limit) hasRoom(ps pools) bool {
	return l.used[ps[0]].occupied < ps[0].slots && l.used[ps[1]].occupied < ps[1].slots
}

// penalize occupies a slot of both pools for Penalty. The caller holds l.mu.
func (l *Limit) penalize(ps pools) {
	l.add(ps, 1)
	time.AfterFunc(Penalty, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.add(ps, -1)
	})
}

// add changes the number of occupied slots in both pools. The caller holds l.mu.
func (l *Limit) add(ps pools, n int) {
	for _, p := range ps {
		u := l.used[p]
		if u.occupied += n; u.occupied == 0 {
			delete(l.used, p)
		} else {
			l.used[p] = u
		}
	}
}

func (l *Limit) report(c Caller) {
	const maxLoggedBytes = 255
	l.refusals.Add(1)
	l.log.Warn("a login is refused: there are too many attempts", "user", c.User[:min(len(c.User), maxLoggedBytes)], "addr", c.Addr)
}
