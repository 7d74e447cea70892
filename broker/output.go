package broker

import (
	"cmp"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Answers to pops are large, and their leases run from the grant on. So messages are granted only when they can be sent
// soon: while popOutput bytes of such answers are on their way to a connection, its pops are held back. They wait like
// those that find nothing, and are looked at again when the system has taken enough of the output. A pop that merely
// waits counts for nothing here.
//
// While all connections together hold much, each has about one answer on its way, whose size grows with what the client
// has read. So a crowd that does not read costs little time and memory, and gets few leases.

// popOutput is how many bytes of answers to pops may be on their way to a connection; one answer always may. It is no
// more than what the front buffers before it stops to read requests.
const popOutput = 4 << 20

// While much is unread, an answer has one in takenShare of the bytes that its client has taken, or leastAnswer bytes.
const (
	takenShare  = 8
	leastAnswer = 64 << 10
)

// output is what is known of the answers to pops that are on their way to a connection.
type output struct {
	// granted is their bytes, from the grant until the loop has seen that the system took them.
	granted atomic.Int64
	// taken is the bytes of all that the system has taken, and still says that it took none between the last two ticks
	// that looked at it while pops were held back. The loop writes them.
	taken atomic.Int64
	still atomic.Bool

	// Its loop owns these.
	handed      int  // bytes of granted that the front has been given
	watched     bool // it is in Loop.full or Loop.still
	takenAtTick int64

	// The section owns these.
	full     bool                     // a pop is held back, and the loop knows that
	aside    bool                     // some of them are set aside
	heldBack map[uint32]time.Duration // by the slot of their subscription: when the oldest pop began that is held back
}

// congested tells whether all connections together hold much that is unread, or soon will.
func (c *connState) congested() bool { return c.peer.Congested(int(c.loop.e.unencoded.Load())) }

// congestedBytes is the most bytes of messages that one answer to c has while much is unread.
func (c *connState) congestedBytes() int {
	return int(min(max(c.output.taken.Load()/takenShare, leastAnswer), protocol.MaxPopBytes))
}

// roomFor is how many of n bytes the next answer to a pop may have; 0: none may be granted.
func (c *connState) roomFor(n int) int {
	granted := int(c.output.granted.Load())
	if !c.congested() {
		if granted == 0 || granted+n <= popOutput {
			return n
		}
	} else if most := c.congestedBytes(); granted < most/2 {
		return min(n, most)
	}
	return 0
}

// give grants w what it can have now, if its answer can be sent soon.
func (e *section) give(w *waiter, nowMs int64) popOutcome {
	w.maxBytes = w.conn.roomFor(w.askedBytes)
	if w.maxBytes == 0 && e.sessRun[w.sessSlot].id == w.session && e.subRun[w.sub].id == w.subID {
		e.holdBack(w)
		return popHeldBack
	}
	outcome := e.tryPop(w, nowMs)
	if outcome == popGranted {
		w.output = protocol.HeaderBytes + protocol.PopAnswerHeadBytes(len(w.result.rows), 0)
		for i := range w.result.rows {
			w.output += codec.Padded(int(w.result.rows[i].size))
		}
		w.conn.output.granted.Add(int64(w.output))
	}
	return outcome
}

// holdBack has w looked at again when its connection has room. One that is closed, while a worker still has a pop of
// it, gets none.
func (e *section) holdBack(w *waiter) {
	if w.conn.gone.Load() {
		return
	}
	o := &w.conn.output
	if o.heldBack == nil {
		o.heldBack = map[uint32]time.Duration{}
	}
	if began, ok := o.heldBack[w.sub]; !ok || w.began < began {
		o.heldBack[w.sub] = w.began
	}
	if !o.full {
		o.full = true
		e.fullConns++
		w.conn.loop.put(inboxItem{full: w.conn})
		e.wakeSoon(w.conn.loop)
	}
}

// letOn ends the holding back of a connection's pops.
func (e *section) letOn(c *connState) {
	o := &c.output
	if !o.full {
		return
	}
	o.full = false
	e.fullConns--
	e.putBack(c)
	// There may be room for one only. What is marked last is served first, and what a seed gives is always the same.
	oldestLast := func(a, b uint32) int { return cmp.Or(cmp.Compare(o.heldBack[b], o.heldBack[a]), cmp.Compare(a, b)) }
	for _, slot := range slices.SortedFunc(maps.Keys(o.heldBack), oldestLast) {
		e.markDirty(slot)
	}
	clear(o.heldBack)
}

// setAside takes a parked pop that is held back out of the way of others, unless its client is known to read: each
// message of its subscription, and each tick, would else look at all such pops.
func (e *section) setAside(w *waiter) {
	o := &w.conn.output
	if w.aside || w.conn.class() == classReader {
		return
	}
	run := &e.subRun[w.sub]
	run.waiters.unlink(w)
	run.aside.push(w)
	e.waiters.wheel.Cancel(w.id)
	w.aside, o.aside = true, true
}

// putBack has the pops of c that were set aside wait like others, the oldest first.
func (e *section) putBack(c *connState) {
	if !c.output.aside {
		return
	}
	c.output.aside = false
	list := slices.DeleteFunc(slices.Clone(c.waiters), func(w *waiter) bool { return !w.aside })
	slices.SortStableFunc(list, func(a, b *waiter) int { return cmp.Compare(a.began, b.began) })
	for _, w := range list {
		run := &e.subRun[w.sub]
		run.aside.unlink(w)
		run.waiters.push(w)
		e.waiters.wheel.Schedule(w.id, w.dueMs)
		w.aside = false
	}
}

// ungrant takes the answer of w out of the count: it is not sent.
func (w *waiter) ungrant() {
	w.conn.output.granted.Add(-int64(w.output))
	w.output = 0
}

// handed notes that the front was given the answer to a pop, of n counted bytes.
func (l *Loop) handed(c *connState, n int) {
	c.output.handed += n
	if n > 0 && c.output.watched {
		l.wake() // the front writes before that
	}
}

// look takes what the system has taken out of the count.
func (c *connState) look() {
	o := &c.output
	if o.handed == 0 {
		return
	}
	if taken := o.handed - c.peer.Unsent(); taken > 0 {
		o.handed -= taken
		o.taken.Add(int64(taken))
		o.still.Store(false)
		o.granted.Add(-int64(taken))
	}
}

// tookNothing is for a tick: it tells whether the system has had output and taken none since the last one.
func (o *output) tookNothing() bool {
	still := o.handed > 0 && o.taken.Load() == o.takenAtTick
	o.takenAtTick = o.taken.Load()
	o.still.Store(still)
	return still
}

// keep counts n bytes more, or fewer, of answers to c that are not in its output yet, as memory that all connections
// share.
func (c *connState) keep(n int) {
	c.kept += n
	c.peer.Keep(n)
}

// keep counts n bytes for the answer of w while a worker makes it.
func (w *waiter) keep(n int) {
	if n != w.kept {
		w.conn.keep(n - w.kept)
		w.kept = n
	}
}

// dropParked frees large answers that wait for the log and that nobody can get.
func (l *Loop) dropParked(c *connState) {
	if c.kept < ownBytes {
		return
	}
	for i := l.parked.head; i < len(l.parked.items); i++ {
		if a := &l.parked.items[i]; a.conn == c && a.chunk == nil {
			a.frame = nil
		}
	}
}

// watch has the output of c looked at until there is room.
func (l *Loop) watch(c *connState) {
	if c.closed || c.output.watched {
		return
	}
	c.output.watched, c.output.takenAtTick = true, -1
	l.full = append(l.full, c)
	l.wake()
}

// A wake-up looks at fewFull connections whose pops are held back, in turn, and a tick at all. But of those whose clients
// take nothing it looks at fewFull, or at so many that it has seen all after stillTicks.
const (
	fewFull    = 64
	stillTicks = 25
)

// serveHeldBack serves the pops that were held back on connections that have room again. The ticker wakes a loop for it
// while the system takes the output slowly.
func (l *Loop) serveHeldBack() {
	if len(l.full)+len(l.still) == 0 {
		return
	}
	n := min(len(l.full), fewFull)
	tick := l.ticked.Swap(false)
	if tick {
		some := min(len(l.still), max(fewFull, len(l.still)/stillTicks))
		l.full = append(l.full, l.still[:some]...)
		l.still = slices.Delete(l.still, 0, some)
		n = len(l.full)
	}
	var ready []*connState
	for _, c := range l.full[:n] {
		if c.closed {
			continue
		}
		switch c.look(); {
		case c.roomFor(protocol.MaxPopBytes) > 0:
			c.output.watched = false
			c.output.still.Store(false)
			ready = append(ready, c)
		case tick && c.output.tookNothing():
			l.still = append(l.still, c)
		default:
			l.full = append(l.full, c)
		}
	}
	l.full = slices.Delete(l.full, 0, n)
	if len(ready) == 0 {
		return
	}
	sec := l.e.enter()
	defer sec.leave()
	for _, c := range ready {
		sec.letOn(c)
	}
	sec.settleDown(l)
}
