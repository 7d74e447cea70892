package waitlist

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// Conn has the waiting pops of one connection. The zero value has none.
type Conn[P any] struct {
	pops []P

	full     bool                     // a pop waits for room in its output
	setAside bool                     // some of its pops are ForOutput
	awaiting map[uint32]time.Duration // by subscription: when the oldest pop began that waits for room
}

// Pops returns the waiting pops of the connection. List.Add and List.Remove modify the result.
func (c *Conn[P]) Pops() []P { return c.pops }

// IsFull reports whether a pop waits for room in the output of the connection.
func (c *Conn[P]) IsFull() bool { return c.full }

// WillWake reports whether List.OutputDrained would wake a subscription.
func (c *Conn[P]) WillWake(sub uint32) bool {
	_, ok := c.awaiting[sub]
	return ok && c.full
}

// FullConns returns how many connections are full.
func (l *List[P]) FullConns() int { return l.fullConns }

// AwaitOutput notes that a pop of a subscription has found no room in the output of c. It reports whether c has just
// become full, in which case the caller must arrange for a call of OutputDrained.
func (l *List[P]) AwaitOutput(c *Conn[P], sub uint32, began time.Duration) (becameFull bool) {
	if c.awaiting == nil {
		c.awaiting = map[uint32]time.Duration{}
	}
	if oldest, ok := c.awaiting[sub]; !ok || began < oldest {
		c.awaiting[sub] = began
	}
	if c.full {
		return false
	}
	c.full = true
	l.fullConns++
	return true
}

// OutputDrained wakes the pops that wait for room in the output of c. It must also be called when c has closed.
func (l *List[P]) OutputDrained(c *Conn[P]) {
	if !c.full {
		return
	}
	c.full = false
	l.fullConns--
	l.putBack(c)
	// There may be room for only one answer. The subscription that is woken last is served first, so wake the oldest last.
	// Ties are broken by slot to keep seeded tests deterministic.
	oldestLast := func(a, b uint32) int { return cmp.Or(cmp.Compare(c.awaiting[b], c.awaiting[a]), cmp.Compare(a, b)) }
	for _, sub := range slices.SortedFunc(maps.Keys(c.awaiting), oldestLast) {
		l.Wake(sub)
	}
	clear(c.awaiting)
}

// setAside moves a pop that has no room for its answer out of line, unless its client is known to be reading. Otherwise
// every new job and every tick would try all such pops. It reports whether it has moved the pop.
func (l *List[P]) setAside(e *Entry[P]) bool {
	if e.place == ForOutput || l.env.IsReading(e.pop) {
		return false
	}
	l.move(e, ForOutput)
	l.wheel.Cancel(e.id)
	e.conn.setAside = true
	return true
}

// putBack returns the pops of c that were set aside to their lines, oldest first.
func (l *List[P]) putBack(c *Conn[P]) {
	if !c.setAside {
		return
	}
	c.setAside = false
	pops := slices.DeleteFunc(slices.Clone(c.pops), func(p P) bool { return p.entry().place != ForOutput })
	slices.SortStableFunc(pops, func(a, b P) int { return cmp.Compare(a.entry().terms.Began, b.entry().terms.Began) })
	for _, p := range pops {
		e := p.entry()
		l.move(e, InLine)
		l.wheel.Schedule(e.id, e.terms.DueMs)
	}
}
