package broker

import "github.com/leasemq/leasemq/protocol"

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

// takesTurn tells whether an answer of n bytes has to wait for the turn of c. None passes those that wait.
func (c *connState) takesTurn(n int) bool { return !c.closed && (n >= ownBytes || len(c.ready) > 0) }

// popReady answers a pop that has waited.
func (l *Loop) popReady(w *waiter) {
	if !w.conn.takesTurn(w.output) {
		l.finishPop(w)
		return
	}
	l.e.unencoded.Add(int64(w.output))
	l.addReady(w.conn, readyAnswer{pop: w})
}

// frameReady sends an answer whose frame is counted as kept, or parks it until its gate is reached.
func (l *Loop) frameReady(a parkedAnswer) {
	if a.conn.takesTurn(len(a.frame)) {
		l.addReady(a.conn, readyAnswer{parkedAnswer: a})
	} else {
		l.sendKept(&a)
	}
}

func (l *Loop) addReady(c *connState, a readyAnswer) {
	if c.ready = append(c.ready, a); len(c.ready) == 1 {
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
		if len(c.ready) > 1 {
			l.turns.Push(c.class(), c)
		}
		n := l.sendReady(c)
		l.turns.Charge(class, n)
		made += n
	}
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
	return max(n, protocol.HeaderBytes)
}

// dropReady ends the answers that wait for a connection that was closed.
func (l *Loop) dropReady(c *connState) {
	for len(c.ready) > 0 {
		l.sendReady(c)
	}
}
