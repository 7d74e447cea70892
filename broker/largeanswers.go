package broker

import (
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// Thousands of large answers can become ready at once: when the log commits, or messages come for pops that wait. Their
// connections take turns, and small answers to others leave meanwhile. Clients that are known to read have half of the
// output to themselves.

const (
	// wakeBytes is how many bytes of small answers leave in one wake-up, and how many of large ones. The rest leaves in
	// the next ones, and requests are read in between.
	wakeBytes = 1 << 20
	// congestedWakeBytes is that of large ones while much is unread.
	congestedWakeBytes = 64 << 10
)

const (
	classReader = iota
	classUnknown
)

// readyAnswer waits for the turn of its connection: a pop that is to be encoded, or a frame.
type readyAnswer struct {
	pop *waiter
	parkedAnswer
}

// madeEnough tells whether small answers have to wait for the next wake-up, which comes.
func (l *Loop) madeEnough() bool {
	if l.made < wakeBytes {
		return false
	}
	l.wake()
	return true
}

// popReady answers a pop that has waited.
func (l *Loop) popReady(w *waiter) {
	if w.conn.closed || w.output < ownBytes {
		l.finishPop(w)
		return
	}
	l.e.unencoded.Add(int64(w.output))
	l.addReady(w.conn, readyAnswer{pop: w})
}

// frameReady sends an answer whose frame is counted as kept, or parks it until its gate is reached.
func (l *Loop) frameReady(a parkedAnswer) {
	if c := a.conn; !c.closed && (len(a.frame) >= ownBytes || a.push && len(c.ready) > 0) {
		l.addReady(a.conn, readyAnswer{parkedAnswer: a})
	} else {
		l.sendKept(&a)
	}
}

// addReady has an answer wait for the turn of c. One that was parked meanwhile stays before the pushes that came after it.
func (l *Loop) addReady(c *connState, a readyAnswer) {
	at := len(c.ready)
	if a.released {
		if i := slices.IndexFunc(c.ready, func(x readyAnswer) bool { return x.push && !x.released }); i >= 0 {
			at = i
		}
	}
	if c.ready = slices.Insert(c.ready, at, a); len(c.ready) == 1 {
		l.turns.Push(c.class(), c)
	}
	l.ready++
}

func (c *connState) class() int {
	if c.output.taken.Load() >= protocol.MaxPopBytes && !c.output.still.Load() {
		return classReader
	}
	return classUnknown
}

// giveTurns sends the large answers of one wake-up.
func (l *Loop) giveTurns() {
	for made, most := 0, wakeBytes; l.turns.Len() > 0; {
		if made >= most {
			l.wake()
			return
		}
		c, class := l.turns.Pop()
		if c.closed {
			continue
		}
		if c.congested() {
			most = congestedWakeBytes
		}
		n := l.takeTurn(c)
		l.turns.Charge(class, n)
		made += n
	}
}

// takeTurn sends one large answer to c, and the pushes behind it. It tells about how many bytes they have.
func (l *Loop) takeTurn(c *connState) (n int) {
	defer func() { // also after a panic, which the loop survives
		if len(c.ready) > 0 {
			l.turns.Push(c.class(), c)
		}
	}()
	for n = l.sendReady(c); len(c.ready) > 0 && c.ready[0].push; {
		n += l.sendReady(c)
	}
	return n
}

// sendReady sends the oldest answer that waits for the turn of c, and tells about how many bytes it has.
func (l *Loop) sendReady(c *connState) (n int) {
	a := c.ready[0]
	c.ready[0] = readyAnswer{}
	if len(c.ready) == 1 {
		c.ready = c.ready[:0] // the next one needs no new array
	} else {
		c.ready = c.ready[1:]
	}
	l.ready--
	if a.pop == nil {
		l.sendKept(&a.parkedAnswer)
		return len(a.frame)
	}
	n = a.pop.output
	l.e.unencoded.Add(-int64(n))
	l.finishPop(a.pop)
	return n
}

// dropReady ends the answers that wait for a connection that was closed.
func (l *Loop) dropReady(c *connState) {
	for len(c.ready) > 0 {
		l.sendReady(c)
	}
}
