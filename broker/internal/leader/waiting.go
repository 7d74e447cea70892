package leader

import (
	"slices"
	"sync/atomic"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/timingwheel"
)

// Workers often die together and leave their connections open, for example when a rack loses power. Their pops keep
// waiting. If those pops received the messages of the first session that expires, the messages would be lost again,
// back off, and finally become dead letters although only one worker ever started them. noteLoss and mayHaveDied
// prevent that. For assigned queues, see silentSessions.shares.

// noteLoss notes that a session with leases of a subscription has expired. A dead worker looks alive for up to half a
// session timeout, but sends no new pops. So for that time the newest pop is served first.
func (wp *waitingPops) noteLoss(slot uint32, nowMs, timeoutMs int64) {
	sub := &wp.bySub[slot]
	sub.lostMs, sub.doubtMs = nowMs, nowMs+timeoutMs/2
}

// lastLossMs returns the lease clock of the latest call of noteLoss for a subscription, or 0.
func (wp *waitingPops) lastLossMs(slot uint32) int64 { return wp.bySub[slot].lostMs }

// mayHaveDied reports whether the session of a waiting pop has been silent since the last loss and for half its
// timeout. Such a pop is answered with EMPTY, and a live consumer pops again.
func (wp *waitingPops) mayHaveDied(w *Pop, nowMs int64) bool {
	lostMs := wp.bySub[w.sub].lostMs
	if lostMs <= w.dueMs-w.awaitMs || w.repeats != 0 || w.pull.on { // a pop sent after the loss shows life
		return false
	}
	live := wp.State.Sessions.LiveAt(w.sessSlot)
	return live != nil && live.LastSeen() < lostMs && live.Missed(nowMs)
}

// Pop is one POP or PULL: its terms, its place among the waiting pops, and its outcome. It is answered exactly once.
// The journal lock guards it until it is decided, and then it belongs to the goroutine that encodes the answer.
type Pop struct {
	request.Call
	conn       *Conn
	login      request.Login
	session    uint64
	sessSlot   uint32
	group      uint32
	sub        uint32 // slot
	subID      uint32
	topic      uint32
	max        int
	askedBytes int
	maxBytes   int // askedBytes, limited by the connection's room for output
	leaseMs    int64
	awaitMs    int64
	slot       uint8
	lost       bool
	sequence   uint64
	repeats    uint64        // token of the answer that it asks for again; 0 for a new pop
	fullGate   bool          // its answer must wait for the whole log, whatever it is granted
	starting   bool          // it waits for the start of its subscription: see startsearch.go
	readSingly bool          // a read has failed, so its messages are read one by one
	unsent     *unsentAnswer // set while its leases are protected
	// lengthOpen is set if the pop names no invisible time, so that messages may specify their own.
	lengthOpen bool

	pull pullTerms // only for a PULL

	waitID     uint32 // index in waitingPops.byID; 0 if it is not waiting
	prev, next *Pop
	list       popListKind
	inSession  int // index in waitingPops.bySession while it waits
	inConn     int // index in Conn.waiters while it waits
	dueMs      int64

	// The outcome.
	Status  protocol.Status
	refusal protocol.ErrorBody
	Gate    uint64
	result  popResult
	Output  int // bytes of the answer that were reported to Receiver.Granted
}

// popListKind selects one of the lists of a subscription's waiting pops. A new message retries only the pops in line,
// so pops that cannot take a message cost nothing.
type popListKind uint8

const (
	inLine      popListKind = iota
	setAside                // its client may not be reading: see waitingPops.setAside
	sessionFull             // its session is at its lease limit or runs a suspect
	popListKinds
)

// popList is a list of waiting pops, oldest first.
type popList struct{ head, tail *Pop }

func (l *popList) push(w *Pop) {
	w.prev, w.next = l.tail, nil
	if l.tail != nil {
		l.tail.next = w
	} else {
		l.head = w
	}
	l.tail = w
}

func (l *popList) unlink(w *Pop) {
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

// waitingPops holds the pops that wait for messages, and their timers.
type waitingPops struct {
	*Leader
	heldBackConns  int    // connections with pops that are held back
	byID           []*Pop // index 0 is unused
	freed          []uint32
	wheel          *timingwheel.Wheel
	count          int
	publishedCount atomic.Int64 // count, for readers without the lock

	bySub     []subWaiters // by subscription slot
	bySession [][]*Pop     // by session slot
	dirty     []uint32     // subscriptions whose pops Serve must retry
	loading   []uint32     // subscriptions that wait for the queue index to be loaded
}

// subWaiters holds the waiting pops of one subscription.
type subWaiters struct {
	waiters [popListKinds]popList
	overdue int   // waiters without an await time, which wait only until they can be decided
	lostMs  int64 // lease clock when a session with leases of the subscription last expired
	doubtMs int64 // until then the newest pop is served first: see noteLoss
	dirty   bool  // it is listed in waitingPops.dirty
	loading bool  // it is listed in waitingPops.loading
	linedUp bool  // serve reaches it in its turn: see rate.go
}

func (wp *waitingPops) subscriptionAdded(slot uint32) { resetSlot(&wp.bySub, slot, subWaiters{}) }

func (wp *waitingPops) sessionStarted(slot uint32) { resetSlot(&wp.bySession, slot, nil) }

// publishCount shows the number of waiting pops to readers without the lock.
func (wp *waitingPops) publishCount() { wp.publishedCount.Store(int64(wp.count)) }

// add keeps w until it is granted messages or its await time is over.
func (wp *waitingPops) add(w *Pop) {
	if n := len(wp.freed); n > 0 {
		w.waitID = wp.freed[n-1]
		wp.freed = wp.freed[:n-1]
	} else {
		if len(wp.byID) == 0 {
			wp.byID = append(wp.byID, nil)
		}
		w.waitID = uint32(len(wp.byID))
		wp.byID = append(wp.byID, nil)
	}
	wp.byID[w.waitID] = w
	wp.count++
	wp.publishCount() // must precede the next read of the stable position, or Advance could miss w
	wp.wheel.Schedule(w.waitID, w.dueMs)
	sub := &wp.bySub[w.sub]
	if sub.waiters[inLine].push(w); w.awaitMs == 0 {
		sub.overdue++
	}
	ofSession := wp.bySession[w.sessSlot]
	w.inSession, w.inConn = len(ofSession), len(w.conn.waiters)
	wp.bySession[w.sessSlot] = append(ofSession, w)
	w.conn.waiters = append(w.conn.waiters, w)
	if len(w.conn.waiters) > maxPopsWithBuffers {
		w.result.rows, w.result.terms = nil, nil
	}
}

// remove takes w out of every list.
func (wp *waitingPops) remove(w *Pop) {
	wp.wheel.Cancel(w.waitID)
	wp.byID[w.waitID] = nil
	wp.freed = append(wp.freed, w.waitID)
	wp.count--
	w.waitID = 0
	if sub := &wp.bySub[w.sub]; wp.subs.bySlot[w.sub].id == w.subID {
		if sub.waiters[w.list].unlink(w); w.awaitMs == 0 {
			sub.overdue--
		}
	}
	w.list = inLine
	ofSession := wp.bySession[w.sessSlot]
	last := len(ofSession) - 1
	ofSession[w.inSession] = ofSession[last]
	ofSession[w.inSession].inSession = w.inSession
	ofSession[last] = nil
	wp.bySession[w.sessSlot] = ofSession[:last]
	c := w.conn
	last = len(c.waiters) - 1
	c.waiters[w.inConn] = c.waiters[last]
	c.waiters[w.inConn].inConn = w.inConn
	c.waiters[last] = nil
	c.waiters = c.waiters[:last]
}

// move puts a waiting pop at the end of another list of its subscription.
func (wp *waitingPops) move(w *Pop, to popListKind) {
	lists := &wp.bySub[w.sub].waiters
	lists[w.list].unlink(w)
	lists[to].push(w)
	w.list = to
}

// IsWaiting reports whether w is among the waiting pops.
func (w *Pop) IsWaiting() bool { return w.waitID != 0 }

// finish sets the outcome of w to a refusal, which waits for everything appended so far.
func (wp *waitingPops) finish(w *Pop, err error) {
	w.Status, w.refusal = protocol.Refusal(err)
	w.Gate = wp.Log.Appended()
}

// refuse answers waiting pops with a status. It copies list, because remove may modify it.
func (wp *waitingPops) refuse(list []*Pop, s protocol.Status, why protocol.ErrorBody) {
	for _, w := range append([]*Pop(nil), list...) {
		wp.remove(w)
		w.Status, w.refusal, w.Gate = s, why, wp.Log.Appended()
		w.conn.Answer(w)
	}
}

// refuseWith is refuse for a refusal that is an error.
func (wp *waitingPops) refuseWith(list []*Pop, err error) {
	status, why := protocol.Refusal(err)
	wp.refuse(list, status, why)
}

// ofSubscription lists the waiting pops of a subscription.
func (wp *waitingPops) ofSubscription(slot uint32) (list []*Pop) {
	for _, l := range wp.bySub[slot].waiters {
		for w := l.head; w != nil; w = w.next {
			list = append(list, w)
		}
	}
	return list
}

// withdraw removes waiting pops, gives them an empty outcome, and returns them. The caller appends the record that is
// the reason, and then passes the pops to answerWithdrawn.
func (wp *waitingPops) withdraw(list []*Pop) []*Pop {
	for _, w := range list {
		wp.remove(w)
		wp.setEmpty(w)
	}
	return list
}

// answerWithdrawn answers withdrawn pops when everything appended so far is stable.
func (wp *waitingPops) answerWithdrawn(list []*Pop) {
	for _, w := range list {
		w.Gate = wp.Log.Appended()
		w.conn.Answer(w)
	}
}

// serve grants about limit messages at most to waiting pops, and reports whether it has left work. Otherwise no pop
// waits afterwards while there is a message for it. The oldest pop is served first, except after a loss (see noteLoss).
func (wp *waitingPops) serve(limit int) (more bool) {
	nowMs := wp.NowMs()
	for wp.planner.retryHeldPops(nowMs); len(wp.dirty) > 0; wp.planner.retryHeldPops(nowMs) {
		slot := wp.dirty[len(wp.dirty)-1]
		wp.dirty = wp.dirty[:len(wp.dirty)-1]
		sub, queues := &wp.bySub[slot], &wp.subs.bySlot[slot]
		sub.dirty = false
		if queues.id == 0 || wp.lineUpRivals(slot, nowMs) {
			continue
		}
		w, newestFirst := sub.waiters[inLine].head, nowMs < sub.doubtMs
		if newestFirst {
			w = sub.waiters[inLine].tail
		}
		for exhausted := false; w != nil && (!exhausted || sub.overdue > 0); {
			next := w.next
			if newestFirst {
				next = w.prev
			}
			if limit <= 0 {
				wp.markDirty(slot)
				return true
			}
			if w.pull.on && !queues.active.has(w.pull.queue) || exhausted && w.awaitMs > 0 {
				w = next
				continue
			}
			if wp.mayHaveDied(w, nowMs) {
				limit -= sessionWeight
				wp.endEmpty(w)
				w = next
				continue
			}
			switch wp.pops.offer(w, nowMs) {
			case popGranted:
				limit -= w.serveWeight()
				wp.remove(w)
				w.conn.Answer(w)
			case popRefused:
				limit--
				wp.remove(w)
				w.conn.Answer(w)
			case popNothing:
				if w.awaitMs == 0 || w.pull.on && w.dueMs <= nowMs { // it waited only for the index
					wp.endEmpty(w)
				}
				if w.repeats == 0 && !w.pull.on { // the other pops would get nothing either
					exhausted = true
				}
			case popMore:
				wp.markDirty(slot)
				if i := slices.Index(wp.dirty, slot); i > 0 && wp.planner.bySub[slot].sorting.unfinished { // other groups go first
					wp.dirty[0], wp.dirty[i] = slot, wp.dirty[0]
				}
				return true
			case popLoading:
				if !w.pull.on {
					next = nil
				}
			case popHeldBack:
				if wp.setAside(w); w.list == setAside {
					limit--
				}
			case popSessionFull:
				wp.move(w, sessionFull)
				limit--
			case popSuspect:
				if w.awaitMs == 0 {
					wp.endEmpty(w)
				} else if wp.State.Leases.RunsAlone(w.sessSlot) {
					wp.move(w, sessionFull)
				}
			case popGone:
			case popNoRoom:
				wp.markDirty(slot) // the next Serve retries
				return false
			}
			w = next
		}
	}
	return false
}

// serveWeight returns the cost of a granted pop against the limit of serve. The cost is higher while clients have much
// unread output, because thousands of pops may then be due and every other request ends with a call of serve.
func (w *Pop) serveWeight() int {
	if w.conn.Congested() {
		return (len(w.result.rows) + popWeight) * congestedWeight
	}
	return len(w.result.rows)
}

// expire answers pops whose await time is over, and reports whether more are due. It tries each pop once more, because
// EMPTY must mean that no message was ready, not that the search was unfinished.
func (wp *waitingPops) expire(nowMs int64, limit int) (more bool) {
	return wp.wheel.Advance(nowMs, limit, func(id uint32) {
		w := wp.byID[id]
		if wp.mayHaveDied(w, nowMs) {
			wp.endEmpty(w)
			return
		}
		outcome := wp.pops.offer(w, nowMs)
		if outcome == popMore { // the skipped messages may have been the last ones
			outcome = wp.pops.offer(w, nowMs)
		}
		switch {
		case outcome == popMore || outcome == popLoading || outcome == popHeldBack,
			outcome == popNoRoom && wp.Tx.Admit(grantNeed) == nil:
			wp.wheel.Schedule(id, nowMs+tickFineMs)
			if outcome == popHeldBack {
				wp.setAside(w)
			} else if outcome == popMore {
				wp.makeOverdue(w)
			}
			return
		case outcome == popNoRoom:
			wp.finish(w, wp.Tx.Admit(grantNeed))
		case outcome != popGranted && outcome != popRefused:
			wp.setEmpty(w)
		}
		wp.remove(w)
		w.conn.Answer(w)
	})
}

// makeOverdue has serve continue the search of a pop whose await time is over, and answer it when the search ends.
func (wp *waitingPops) makeOverdue(w *Pop) {
	if w.awaitMs > 0 {
		w.dueMs, w.awaitMs = w.dueMs-w.awaitMs, 0 // the difference is when the pop arrived
		wp.bySub[w.sub].overdue++
	}
	wp.markDirty(w.sub)
}

// endEmpty answers a waiting pop without messages.
func (wp *waitingPops) endEmpty(w *Pop) {
	wp.setEmpty(w)
	wp.remove(w)
	w.conn.Answer(w)
}

// setEmpty sets the outcome of w to EMPTY, or to LIMIT_EXCEEDED if a limit withholds its messages.
func (wp *waitingPops) setEmpty(w *Pop) {
	if err := wp.planner.limitRefusal(w); err != nil {
		wp.finish(w, err)
		return
	}
	sub := wp.State.Leases.At(w.sub)
	w.Status = protocol.Empty
	w.result.leased, w.result.waiting = sub.Leased, sub.Waiting
	w.Gate = wp.Log.Appended()
}

func (wp *waitingPops) failAll() {
	for _, w := range wp.byID {
		if w != nil {
			wp.remove(w)
			wp.finish(w, journal.ErrFailed)
			w.conn.Answer(w)
		}
	}
}

// waitOrRefuse makes a new pop wait, or refuses it if too many are waiting. If again is set, Serve retries it.
func (wp *waitingPops) waitOrRefuse(w *Pop, again bool) (done bool) {
	if err := wp.checkWaitingLimits(w); err != nil {
		wp.finish(w, err)
		return true
	}
	wp.add(w)
	if again {
		wp.markDirty(w.sub)
	}
	return false
}

// checkWaitingLimits returns a refusal if the session or the connection has reached its limit on waiting pops. The
// session's limit does not apply to pulls, of which it may have one for each queue that it owns.
func (wp *waitingPops) checkWaitingLimits(w *Pop) error {
	switch {
	case !w.pull.on && len(wp.bySession[w.sessSlot]) >= protocol.MaxSessionWaitingPops:
		return request.Refusal(protocol.LimitExceeded, protocol.MaxSessionWaitingPops,
			"the session has too many waiting pops")
	case len(w.conn.waiters) >= protocol.MaxWaitingPops:
		return request.Refusal(protocol.LimitExceeded, protocol.MaxWaitingPops,
			"the connection has too many waiting pops")
	}
	return nil
}
