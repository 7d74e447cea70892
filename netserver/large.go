package netserver

import "github.com/leasemq/leasemq/protocol"

// Requests that may have large answers take turns. A loop produces a limited amount of output, called a pass, and then
// polls its sockets again. Connections that need more wait in classes, which get equal shares of the output. However
// many clients of one class request large answers, and whether or not they read them, a client of another class waits
// for only one or two of them.

const (
	// passBytes is the output of one pass.
	passBytes = 1 << 20
	// congestedPassBytes replaces passBytes while the budget is congested. Output then needs newly allocated memory,
	// and takes several times as long to produce.
	congestedPassBytes = 64 << 10
	// smallBytes is the size below which an answer counts as small.
	smallBytes = 16 << 10
	// readerBytes is more than the kernels on both sides buffer, so a client that has accepted this much is reading.
	readerBytes = 1 << 20
	// turnBytes is the fixed cost of a turn, which is charged in addition to its output.
	turnBytes = 1 << 10
)

const (
	classSmall   = iota // the connection's last answers were small
	classReader         // it has read a lot, and is still reading
	classNew            // this is its first request that may have a large answer
	classUnknown        // it has not read much yet, or has stopped reading
)

func (p *peer) class() int {
	held := p.wire.buffered()
	switch {
	case !p.askedLarge:
		return classNew
	case held == 0 && p.kept < smallBytes && p.lastBytes < smallBytes:
		return classSmall
	case p.wire.written()-uint64(held) >= readerBytes && !p.notReading:
		return classReader
	}
	return classUnknown
}

// passLimit returns how many bytes of output the loop may produce before it polls its sockets again.
func (l *loop) passLimit() int {
	if l.server.budget.congested(0) {
		return congestedPassBytes
	}
	return passBytes
}

// mustReadFirst reports whether a request with a large answer must wait until the client has read its earlier answers.
// That is so while the budget is congested, unless the client is known to read. Pops are exempt: the Handler holds them
// back itself, so that the acks behind them are not delayed.
func (l *loop) mustReadFirst(p *peer, op protocol.Opcode) bool {
	return !op.Waits() && l.server.budget.congested(0) &&
		p.wire.buffered()+p.kept >= smallBytes && p.class() != classReader
}

// mayAnswer reports whether the loop may now accept a request whose answer has up to n bytes. If not, it arranges a
// wake for when there is room.
func (l *loop) mayAnswer(n int) bool {
	switch {
	case l.server.budget.lacks(n):
		l.needed = max(l.needed, n)
		return false
	case l.produced < l.turnsEnd, l.produced < l.passLimit() && l.waiting.Len() == 0:
		return true
	}
	l.wakeUp()
	return false
}

// mustMeasureLarge reports whether a batch with the given number of large requests must be flushed now, so that the
// loop learns the actual size of their answers.
func (l *loop) mustMeasureLarge(p *peer, large int) bool {
	return large > 0 && (!p.askedLarge || large*p.largeBytes > l.passLimit()/2)
}

// flush ends a batch that has the given number of large requests, and records the average size of their answers.
func (l *loop) flush(p *peer, large int) {
	before := len(p.out) + p.kept
	l.handler.Flush(p)
	if large > 0 {
		p.askedLarge, p.lastBytes = true, (len(p.out)+p.kept-before)/large
		p.largeBytes = max(p.lastBytes, p.largeBytes-p.largeBytes/16)
	}
}

// waitForTurn suspends the parsing of p until giveTurns selects it.
func (l *loop) waitForTurn(p *peer) {
	p.stalled = true
	l.waiting.Push(p.class(), p)
}

// giveTurns resumes the peers that wait for their turn, until they have produced one pass of output. The output of
// Handler.Wake does not count toward that pass, because it could otherwise use up every pass.
func (l *loop) giveTurns() {
	l.turnsEnd = l.produced + l.passLimit()
	for n := l.waiting.Len(); n > 0 && l.produced < l.turnsEnd; n-- {
		p, class := l.waiting.Pop()
		before := l.produced
		l.resume(p)
		l.produced += turnBytes
		l.waiting.Charge(class, l.produced-before)
		if l.needed > 0 {
			break // enforceBudget arranges the next wake
		}
	}
	l.turnsEnd = 0
	if l.waiting.Len() > 0 && l.needed == 0 {
		l.wakeUp()
	}
}
