package broker

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Pops whose connection has no room for their answers (output.go), until it has.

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
	if w.list == setAside || w.conn.class() == classReader {
		return
	}
	e.moveWaiter(w, setAside)
	e.waiters.wheel.Cancel(w.id)
	w.conn.output.aside = true
}

// putBack has the pops of c that were set aside wait like others, the oldest first.
func (e *section) putBack(c *connState) {
	if !c.output.aside {
		return
	}
	c.output.aside = false
	list := slices.DeleteFunc(slices.Clone(c.waiters), func(w *waiter) bool { return w.list != setAside })
	slices.SortStableFunc(list, func(a, b *waiter) int { return cmp.Compare(a.began, b.began) })
	for _, w := range list {
		e.moveWaiter(w, inLine)
		e.waiters.wheel.Schedule(w.id, w.dueMs)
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
// have taken nothing for stillTicks it looks at fewFull, or at so many that it has seen all after as long again.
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
	var now time.Duration
	if tick {
		now = l.e.clock.Mono()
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
		case tick && c.output.stillFor(now) >= stillTicks*tickFineMs*time.Millisecond:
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

// stillFor is for a tick: it tells for how long the system has had output and taken none.
func (o *output) stillFor(now time.Duration) time.Duration {
	still := o.handed > 0 && o.taken.Load() == o.takenAtTick
	if o.still.Store(still); !still {
		o.takenAtTick, o.movedAt = o.taken.Load(), now
	}
	return now - o.movedAt
}
