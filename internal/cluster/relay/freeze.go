package relay

import (
	"context"
	"net"
	"sync/atomic"
	"time"
)

// While a process is frozen, its sockets keep receiving. Their clients give up, repeat their requests at another node,
// and go on. If the process relayed the old requests afterwards, they would undo that later work.

const (
	// frozenAfter is the longest pause of the process after which its connections are still used.
	frozenAfter = time.Second
	checkEvery  = 100 * time.Millisecond
	// refuseFor is how long new connections are closed after a freeze, which empties the queues of the ports.
	refuseFor = 250 * time.Millisecond
	// refuseActionsFor is the same for the HTTP ports, which must first read the requests that have waited.
	refuseActionsFor = time.Second
)

// freezeDetector notices when the process has not run. It is safe for concurrent use.
type freezeDetector struct {
	now func() time.Duration // monotonic

	checked atomic.Int64 // when the process last ran
	thawed  atomic.Int64 // when the last freeze ended; 0 if there was none

	awake    atomic.Pointer[context.Context] // ends with the next thaw
	endAwake context.CancelFunc
}

// renewAwake ends the context awake, and replaces it.
func (d *freezeDetector) renewAwake() {
	end := d.endAwake
	ctx, cancel := context.WithCancel(context.Background())
	d.endAwake = cancel
	if d.awake.Store(&ctx); end != nil {
		end()
	}
}

// run checks the clock until ctx ends, and calls onThaw after each freeze.
func (d *freezeDetector) run(ctx context.Context, onThaw func(frozen time.Duration)) {
	ticker := time.NewTicker(checkEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		now := d.now()
		pause := now - time.Duration(d.checked.Load())
		if pause > frozenAfter {
			d.thawed.Store(int64(now))
			d.renewAwake()
		}
		if d.checked.Store(int64(now)); pause > frozenAfter {
			onThaw(pause)
		}
	}
}

// frozenSince reports whether a freeze has ended after the time t. It does not depend on run having noticed the freeze
// yet, because goroutines resume in any order.
func (d *freezeDetector) frozenSince(t time.Duration) bool {
	checked := time.Duration(d.checked.Load()) // run stores thawed first
	thawed := time.Duration(d.thawed.Load())
	return d.now()-checked > frozenAfter || thawed != 0 && thawed > t
}

// Awake returns a context that ends when the process thaws from its next freeze. ok is false if a freeze has ended so
// recently that a request that is read now may have waited through it.
func (r *Relay) Awake() (ctx context.Context, ok bool) {
	ctx = *r.freezes.awake.Load() // first, because run stores thawed before it replaces the context
	return ctx, !r.freezes.frozenSince(r.freezes.now() - refuseActionsFor)
}

// UntilFreeze returns a connection that closes itself rather than write after a freeze.
func (r *Relay) UntilFreeze(c net.Conn) net.Conn { return &guardedConn{c, &r.freezes, r.freezes.now()} }

type guardedConn struct {
	net.Conn
	freezes *freezeDetector
	opened  time.Duration
}

func (c *guardedConn) Write(b []byte) (int, error) {
	if c.freezes.frozenSince(c.opened) {
		c.Close()
		return 0, errStale
	}
	return c.Conn.Write(b)
}
