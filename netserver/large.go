package netserver

import "github.com/leasemq/leasemq/protocol"

// Requests that may get large answers take turns. A loop makes the output of one pass, and then looks at all its
// sockets again. Connections that want more wait in classes, which get equal shares of the output. So however many
// clients ask for much, and whether they read it or not, a client of another class waits for one or two of them.

const (
	// passBytes is the output of a pass.
	passBytes = 1 << 20
	// congestedPassBytes is that while much is unread. Such output needs new memory, and takes several times as long.
	congestedPassBytes = 64 << 10
	// smallBytes is below what an answer is small.
	smallBytes = 16 << 10
	// readerBytes is more than the systems on both sides take for a client that does not read.
	readerBytes = 1 << 20
	// turnBytes is what a turn is charged beside its output.
	turnBytes = 1 << 10
)

const (
	classSmall   = iota // its last answers were small
	classReader         // it has read large answers
	classNew            // this is its first such request
	classUnknown        // it has not read much yet, or is behind
)

func (p *peer) class() int {
	held := p.wire.buffered()
	switch {
	case !p.askedLarge:
		return classNew
	case held == 0 && p.kept < smallBytes && p.lastBytes < smallBytes:
		return classSmall
	case p.wire.written()-uint64(held) >= readerBytes && !p.still:
		return classReader
	}
	return classUnknown
}

// pass is how many bytes of output are made before the sockets are looked at again.
func (l *loop) pass() int {
	if l.server.budget.congested(0) {
		return congestedPassBytes
	}
	return passBytes
}

// mustReadFirst tells whether a request for a large answer waits until the client has read what it has: while much is
// unread, unless it is known to read. The Handler holds back pops itself, without stopping the acks behind them.
func (l *loop) mustReadFirst(p *peer, op protocol.Opcode) bool {
	return !op.Waits() && l.server.budget.congested(0) &&
		p.wire.buffered()+p.kept >= smallBytes && p.class() != classReader
}

// mayAnswer tells whether a request may be taken up whose answer has up to n bytes. If not, the loop is going to be
// woken when there is room.
func (l *loop) mayAnswer(n int) bool {
	switch {
	case l.server.budget.lacks(n):
		l.needed = max(l.needed, n)
		return false
	case l.made < l.turnsEnd, l.made < l.pass() && l.waiting.Len() == 0:
		return true
	}
	l.wakeUp()
	return false
}

// enoughLarge tells whether a batch with so many requests for large answers has to end, so that their size is seen.
func (l *loop) enoughLarge(p *peer, large int) bool {
	return large > 0 && (!p.askedLarge || large*p.largeBytes > l.pass()/2)
}

// flush ends a batch with so many requests for large answers, and notes how large these have become.
func (l *loop) flush(p *peer, large int) {
	before := len(p.out) + p.kept
	l.handler.Flush(p)
	if large > 0 {
		p.askedLarge, p.lastBytes = true, (len(p.out)+p.kept-before)/large
		p.largeBytes = max(p.lastBytes, p.largeBytes-p.largeBytes/16)
	}
}

// waitForTurn stops the parsing of p until giveTurns comes to it.
func (l *loop) waitForTurn(p *peer) {
	p.stalled = true
	l.waiting.Push(p.class(), p)
}

// giveTurns parses peers that wait for their turn, for the output of a pass. What the Handler has made in this wake-up
// does not count: it could use up every pass.
func (l *loop) giveTurns() {
	l.turnsEnd = l.made + l.pass()
	for n := l.waiting.Len(); n > 0 && l.made < l.turnsEnd; n-- {
		p, class := l.waiting.Pop()
		before := l.made
		l.resume(p)
		l.made += turnBytes
		l.waiting.Charge(class, l.made-before)
		if l.needed > 0 {
			break // settleBudget has the loop woken
		}
	}
	l.turnsEnd = 0
	if l.waiting.Len() > 0 && l.needed == 0 {
		l.wakeUp()
	}
}
