package broker

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/timingwheel"
)

// waiter is one POP: its terms, and, while nothing can be given to it, its place among the parked ones.
// It is answered exactly once. The section owns it until it is answered, its loop afterwards.
type waiter struct {
	call
	conn       *connState
	session    uint64
	sessSlot   uint32
	group      uint32
	sub        uint32 // slot
	subID      uint32
	topic      uint32
	max        int
	askedBytes int
	maxBytes   int // of those, what its connection has room for
	leaseMs    int64
	awaitMs    int64
	slot       uint8
	lost       bool
	sequence   uint64
	repeats    uint64 // token of the answer that it asks for again; 0: it is a new pop
	wholly     bool   // its answer depends on everything, whatever it is given
	starting   bool   // it waits for the start of its subscription: see startsearch.go
	singly     bool   // its messages are read one by one: something could not be read
	// lengthOpen: it names no invisible time, so messages may have their own.
	lengthOpen bool

	pull pullTerms // of a PULL

	id         uint32 // in the table while parked; 0: not parked
	prev, next *waiter
	list       waiterPlace
	inSession  int // place in its session's list, while parked
	inConn     int // place in its connection's
	dueMs      int64

	// The outcome.
	status  protocol.Status
	refusal protocol.ErrorBody
	gate    uint64
	result  popResult
	output  int // bytes of the answer that output.granted counts
	kept    int // bytes of the answer that the front counts while a worker makes it
}

// waiterPlace is one of the lists of a subscription's parked pops. Only the first is looked at for each message: so pops
// that can have none cost the others nothing.
type waiterPlace uint8

const (
	inLine      waiterPlace = iota
	setAside                // its client may not read: see section.setAside
	sessionFull             // its session holds as many leases as it may
	waiterPlaces
)

// waiterList is the parked pops of one subscription, in the order in which they came.
type waiterList struct{ head, tail *waiter }

func (l *waiterList) push(w *waiter) {
	w.prev, w.next = l.tail, nil
	if l.tail != nil {
		l.tail.next = w
	} else {
		l.head = w
	}
	l.tail = w
}

func (l *waiterList) unlink(w *waiter) {
	if w.prev != nil {
		w.prev.next = w.next
	} else {
		l.head = w.next
	}
	if w.next != nil {
		w.next.prev = w.prev
	} else {
		l.tail = w.prev
	}
	w.prev, w.next = nil, nil
}

// waiterTable numbers the parked pops for the wheel of their await times. The section owns it.
type waiterTable struct {
	byID  []*waiter // index 0 is unused
	freed []uint32
	wheel *timingwheel.Wheel
	count int
}

// park keeps w until something can be given to it or its time is over.
func (e *section) park(w *waiter) {
	t := &e.waiters
	if n := len(t.freed); n > 0 {
		w.id = t.freed[n-1]
		t.freed = t.freed[:n-1]
	} else {
		if len(t.byID) == 0 {
			t.byID = append(t.byID, nil)
		}
		w.id = uint32(len(t.byID))
		t.byID = append(t.byID, nil)
	}
	t.byID[w.id] = w
	t.count++
	e.waiting.Store(int64(t.count)) // before committed is read again: see Loop.Flush
	t.wheel.Schedule(w.id, w.dueMs)
	e.subRun[w.sub].waiters[inLine].push(w)
	run := &e.sessRun[w.sessSlot]
	w.inSession, w.inConn = len(run.waiters), len(w.conn.waiters)
	run.waiters = append(run.waiters, w)
	w.conn.waiters = append(w.conn.waiters, w)
	if len(w.conn.waiters) > roomyWaiters {
		w.result.rows, w.result.terms = nil, nil
	}
}

// unpark takes w out of every list.
func (e *section) unpark(w *waiter) {
	t := &e.waiters
	t.wheel.Cancel(w.id)
	t.byID[w.id] = nil
	t.freed = append(t.freed, w.id)
	t.count--
	w.id = 0
	if run := &e.subRun[w.sub]; run.id == w.subID {
		run.waiters[w.list].unlink(w)
	}
	w.list = inLine
	run := &e.sessRun[w.sessSlot]
	last := len(run.waiters) - 1
	run.waiters[w.inSession] = run.waiters[last]
	run.waiters[w.inSession].inSession = w.inSession
	run.waiters[last] = nil
	run.waiters = run.waiters[:last]
	c := w.conn
	last = len(c.waiters) - 1
	c.waiters[w.inConn] = c.waiters[last]
	c.waiters[w.inConn].inConn = w.inConn
	c.waiters[last] = nil
	c.waiters = c.waiters[:last]
}

// moveWaiter puts a parked pop at the end of another list of its subscription.
func (e *section) moveWaiter(w *waiter, to waiterPlace) {
	lists := &e.subRun[w.sub].waiters
	lists[w.list].unlink(w)
	lists[to].push(w)
	w.list = to
}

// hand gives an answered pop to its loop.
func (e *section) hand(w *waiter) {
	l := w.conn.loop
	l.put(inboxItem{waiter: w})
	e.wakeSoon(l)
}

// refuseWaiters answers parked pops with a status. Their list is taken apart while it is walked.
func (e *section) refuseWaiters(list []*waiter, s protocol.Status, why protocol.ErrorBody) {
	for _, w := range append([]*waiter(nil), list...) {
		e.unpark(w)
		w.status, w.refusal, w.gate = s, why, e.log.Appended()
		e.hand(w)
	}
}

// waitersOf lists the parked pops of a subscription.
func (e *section) waitersOf(slot uint32) (list []*waiter) {
	for _, l := range e.subRun[slot].waiters {
		for w := l.head; w != nil; w = w.next {
			list = append(list, w)
		}
	}
	return list
}

// serve grants messages to waiting pops. After every hold of the section, and whenever the log has committed more, no
// pop may wait while there is a message for it. The oldest pop is served first, but for the time after a loss (see
// noteLoss). It grants at most limit messages and tells whether it left work.
func (e *section) serve(limit int) (more bool) {
	nowMs := e.lease.Fine(e.clock.Mono())
	for len(e.dirty) > 0 {
		slot := e.dirty[len(e.dirty)-1]
		e.dirty = e.dirty[:len(e.dirty)-1]
		run := &e.subRun[slot]
		run.dirty = false
		if run.id == 0 {
			continue
		}
		w, newestFirst := run.waiters[inLine].head, nowMs < run.doubtMs
		if newestFirst {
			w = run.waiters[inLine].tail
		}
		for w != nil {
			next := w.next
			if newestFirst {
				next = w.prev
			}
			if limit <= 0 {
				e.markDirty(slot)
				return true
			}
			if w.pull.on && !run.active.has(w.pull.queue) {
				w = next
				continue
			}
			if e.mayHaveDied(w, nowMs) {
				limit -= sessionWeight
				e.endWait(w)
				w = next
				continue
			}
			switch e.give(w, nowMs) {
			case popGranted:
				limit -= w.serveWeight()
				e.unpark(w)
				e.hand(w)
			case popNothing:
				if w.pull.on && w.dueMs <= nowMs { // it has waited for the index only
					e.endWait(w)
				}
				if w.repeats == 0 && !w.pull.on { // the others would get nothing, either
					next = nil
				}
			case popMore:
				e.markDirty(slot)
				return true
			case popLoading:
				if !w.pull.on {
					next = nil
				}
			case popHeldBack:
				if e.setAside(w); w.list == setAside {
					limit--
				}
			case popSessionFull:
				e.moveWaiter(w, sessionFull)
				limit--
			case popGone:
			case popNoRoom:
				e.markDirty(slot) // the next section looks again
				return false
			}
			w = next
		}
	}
	return false
}

// serveWeight is what a pop that was granted counts in a hold of the section. Holds are shorter while much is unread:
// thousands of pops may be due then, and each request of others ends with such a hold.
func (w *waiter) serveWeight() int {
	if w.conn.congested() {
		return (len(w.result.rows) + popWeight) * congestedWeight
	}
	return len(w.result.rows)
}

// tickWaiters answers pops whose await time is over, and tells whether more are due. Each is tried once more:
// EMPTY says that there was nothing, not that nobody had looked, or that the index was being loaded.
func (e *section) tickWaiters(nowMs int64, limit int) (more bool) {
	return e.waiters.wheel.Advance(nowMs, limit, func(id uint32) {
		w := e.waiters.byID[id]
		if e.mayHaveDied(w, nowMs) {
			e.endWait(w)
			return
		}
		outcome := e.give(w, nowMs)
		if outcome == popMore { // what it has passed over may have been all
			outcome = e.give(w, nowMs)
		}
		switch {
		case outcome == popMore || outcome == popLoading || outcome == popHeldBack, outcome == popNoRoom && e.diskFor(worstPop, grantReserve):
			e.waiters.wheel.Schedule(id, nowMs+tickFineMs)
			if outcome == popHeldBack {
				e.setAside(w)
			}
			return
		case outcome == popNoRoom:
			w.status, w.refusal = protocol.StoreFull, e.noSpace("leases", worstPop, grantReserve)
			w.gate = e.log.Appended()
		case outcome != popGranted:
			e.answerEmpty(w)
		}
		e.unpark(w)
		e.hand(w)
	})
}

// endWait answers a parked pop without messages.
func (e *section) endWait(w *waiter) {
	e.answerEmpty(w)
	e.unpark(w)
	e.hand(w)
}

// answerEmpty makes EMPTY the outcome of w; or what holds it back, if that is a limit.
func (e *section) answerEmpty(w *waiter) {
	if why, full := e.heldBack(w); full {
		w.status, w.refusal, w.gate = protocol.LimitExceeded, why, e.log.Appended()
		return
	}
	sub := e.State.Leases.At(w.sub)
	w.status = protocol.Empty
	w.result.leased, w.result.waiting = sub.Leased, sub.Waiting
	w.gate = e.log.Appended()
}

// endReason is the wire's word for why a session ended.
func endReason(c codec.EndCause) protocol.Reason { return protocol.Reason(c) }
