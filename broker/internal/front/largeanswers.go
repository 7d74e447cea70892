package front

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/protocol"
)

// Thousands of large answers can become ready at once, when the log commits or messages arrive for waiting pops. Their
// connections take turns, so that small answers to other clients are not delayed. Clients that are known to read their
// answers get half of the output.

const (
	// wakeBytes bounds the small answers of one wake-up, and separately the large ones. Requests are read before the
	// next wake-up sends more.
	wakeBytes = 1 << 20
	// congestedWakeBytes replaces wakeBytes for large answers while the output is congested.
	congestedWakeBytes = 64 << 10
)

const (
	classReader = iota
	classUnknown
)

// readyAnswer waits for the turn of its connection: a pop that is to be encoded, or a frame.
type readyAnswer struct {
	pop *leader.Pop
	gatedAnswer
}

// outputBudgetSpent reports whether small answers must wait for the next wake-up, and if so requests one.
func (l *Loop) outputBudgetSpent() bool {
	if l.made < wakeBytes {
		return false
	}
	l.wake()
	return true
}

// popReady answers a pop that has waited.
func (l *Loop) popReady(c *conn, w *leader.Pop) {
	if c.closed || w.Output < ownBytes {
		l.finishPop(c, w)
		return
	}
	l.front.unencoded.Add(int64(w.Output))
	l.addReady(c, readyAnswer{pop: w})
}

// frameReady sends or queues an answer whose frame was counted by conn.keep.
func (l *Loop) frameReady(a gatedAnswer) {
	if c := a.conn; !c.closed && (len(a.frame) >= ownBytes || a.push && len(c.ready) > 0) {
		l.addReady(a.conn, readyAnswer{gatedAnswer: a})
	} else {
		l.sendKept(&a)
	}
}

// addReady queues an answer for the turn of c. An answer that waited for its gate stays ahead of newer pushes.
func (l *Loop) addReady(c *conn, a readyAnswer) {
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

// Reading implements leader.Receiver.
func (c *conn) Reading() bool {
	return c.output.taken.Load() >= protocol.MaxPopBytes && !c.output.still.Load()
}

func (c *conn) class() int {
	if c.Reading() {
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
		if c.Congested() {
			most = congestedWakeBytes
		}
		n := l.takeTurn(c)
		l.turns.Charge(class, n)
		made += n
	}
}

// takeTurn sends one large answer and the pushes that follow it, and returns their approximate size.
func (l *Loop) takeTurn(c *conn) (n int) {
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

// sendReady sends the oldest answer that waits for the turn of c, and returns its approximate size.
func (l *Loop) sendReady(c *conn) (n int) {
	a := c.ready[0]
	c.ready[0] = readyAnswer{}
	if len(c.ready) == 1 {
		c.ready = c.ready[:0] // keep the array for the next answer
	} else {
		c.ready = c.ready[1:]
	}
	l.ready--
	if a.pop == nil {
		l.sendKept(&a.gatedAnswer)
		return len(a.frame)
	}
	n = a.pop.Output
	l.front.unencoded.Add(-int64(n))
	l.finishPop(c, a.pop)
	return n
}

// dropReady ends the answers that wait for a connection that was closed.
func (l *Loop) dropReady(c *conn) {
	for len(c.ready) > 0 {
		l.sendReady(c)
	}
}
