package leader

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader/waits"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/protocol"
)

// Receiver is a client that can receive messages. Any goroutine may call its methods, unless they say otherwise.
type Receiver interface {
	request.Client
	// NewPop returns an unused Pop, which may still have the buffers of an earlier one. It is called by Handler.Read.
	NewPop() *Pop
	// Room returns how many of n bytes the next answer to a pop may have; 0 means that the pop must be held back.
	Room(n int) int
	// Granted adds n, which may be negative, to the bytes of the answers that are on their way to the client.
	Granted(n int)
	// Congested reports whether all clients together have much unread output.
	Congested() bool
	// Reading reports whether the client is known to read its output.
	Reading() bool
	// Answer hands over a pop that has waited and is decided now. It is called under the journal lock.
	Answer(w *Pop)
	// WatchRoom asks for a call of Leader.ResumePops when Room is no longer 0. It is called under the journal lock.
	WatchRoom()
	// Reply sends the frame that answers a WAIT when the log is stable up to gate. It is called without the lock.
	Reply(call request.Call, frame []byte, gate uint64)
}

// Conn is what the leader keeps for one client.
type Conn struct {
	Receiver
	Features uint64 // negotiated with the client

	waits         waits.Conn // for jobs
	waiters       []*Pop
	suspectHolder uint64                   // the session that last received a suspect over this connection
	full          bool                     // a pop is held back, and WatchRoom was called
	aside         bool                     // some of its pops are set aside
	heldBack      map[uint32]time.Duration // by subscription slot: when the oldest held-back pop began
}

// ContinuesStream reports whether the body of a WAIT asks for the output after an earlier answer to c. It needs no lock.
func (c *Conn) ContinuesStream(body []byte) bool {
	var r protocol.WaitRequest
	return r.Decode(body) == nil && c.waits.Continues(&r)
}

// ResumePops retries the pops and waits of c that were held back. Serve must follow.
func (ld *Leader) ResumePops(c *Conn) {
	ld.waiting.resumePops(c)
	ld.waits.Resume(&c.waits)
}

// RefusePops answers the waiting pops and waits of c with DRAINING.
func (ld *Leader) RefusePops(c *Conn) {
	ld.waiting.refuseWith(c.waiters, node.ErrStopping)
	ld.waits.WakeAll(&c.waits)
}

// DropPops forgets the waiting pops and waits of a client that has disconnected.
func (ld *Leader) DropPops(c *Conn) {
	ld.waits.WakeAll(&c.waits)
	ld.waiting.dropPops(c)
}

// dropPops removes the pops of c without answering them.
func (wp *waitingPops) dropPops(c *Conn) {
	for len(c.waiters) > 0 {
		w := c.waiters[0]
		wp.remove(w)
		w.EndInFlight()
	}
	if c.full {
		c.full = false
		wp.heldBackConns--
	}
}

// holdBack arranges for w to be retried when its connection has room for output. It ignores a closed connection, whose
// pop a worker may still hold.
func (wp *waitingPops) holdBack(w *Pop) {
	if w.conn.Gone() {
		return
	}
	c := w.conn
	if c.heldBack == nil {
		c.heldBack = map[uint32]time.Duration{}
	}
	if began, ok := c.heldBack[w.sub]; !ok || w.Began < began {
		c.heldBack[w.sub] = w.Began
	}
	if !c.full {
		c.full = true
		wp.heldBackConns++
		c.WatchRoom()
	}
}

// resumePops retries the pops of c that were held back.
func (wp *waitingPops) resumePops(c *Conn) {
	if !c.full {
		return
	}
	c.full = false
	wp.heldBackConns--
	wp.putBack(c)
	// There may be room for only one answer. The subscription marked last is served first, so mark the oldest last.
	// Ties are broken by slot to keep seeded tests deterministic.
	oldestLast := func(a, b uint32) int { return cmp.Or(cmp.Compare(c.heldBack[b], c.heldBack[a]), cmp.Compare(a, b)) }
	for _, slot := range slices.SortedFunc(maps.Keys(c.heldBack), oldestLast) {
		wp.markDirty(slot)
	}
	clear(c.heldBack)
}

// setAside moves a held-back pop out of line, unless its client is known to be reading. Otherwise every new message and
// every tick would retry all such pops.
func (wp *waitingPops) setAside(w *Pop) {
	if w.list == setAside || w.conn.Reading() {
		return
	}
	wp.move(w, setAside)
	wp.wheel.Cancel(w.waitID)
	w.conn.aside = true
}

// putBack returns the set-aside pops of c to the line, oldest first.
func (wp *waitingPops) putBack(c *Conn) {
	if !c.aside {
		return
	}
	c.aside = false
	list := slices.DeleteFunc(slices.Clone(c.waiters), func(w *Pop) bool { return w.list != setAside })
	slices.SortStableFunc(list, func(a, b *Pop) int { return cmp.Compare(a.Began, b.Began) })
	for _, w := range list {
		wp.move(w, inLine)
		wp.wheel.Schedule(w.waitID, w.dueMs)
	}
}
