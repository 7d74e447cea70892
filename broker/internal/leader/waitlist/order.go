package waitlist

import "slices"

// This file has the exceptions to the order in which Serve tries pops.

// NoteLoss notes that a session with leases of a subscription has expired.
//
// Workers often die together and leave their connections open, for example when a rack loses power. If their pops got the
// jobs of the first session that expires, the jobs would be lost again, and finally become dead letters although only one
// worker ever started them. A dead worker looks alive for up to half a session timeout, but sends no new pops. So for that
// time the newest pop is served first, and afterwards the pops of silent sessions get nothing.
func (l *List[P]) NoteLoss(sub uint32, nowMs, timeoutMs int64) {
	s := &l.bySub[sub]
	s.lostMs, s.doubtMs = nowMs, nowMs+timeoutMs/2
}

// LastLossMs returns the time of the latest call of NoteLoss for a subscription, or 0.
func (l *List[P]) LastLossMs(sub uint32) int64 { return l.bySub[sub].lostMs }

// mayHaveDied reports whether the session of a pop has been silent since the last loss. Such a pop is answered as empty,
// and a live consumer pops again.
func (l *List[P]) mayHaveDied(e *Entry[P], nowMs int64) bool {
	t := &e.terms
	lostMs, arrivedMs := l.bySub[t.Sub].lostMs, t.DueMs-t.AwaitMs
	return arrivedMs < lostMs && t.isOrdinary() && l.env.IsSilent(t.Session, lostMs, nowMs)
}

// HasRivals reports whether waiting pops compete with a new pop of a subscription for the starts of a rate. The topics of a
// group take turns, so that the topic whose pops happen to be served first cannot use up the rate.
func (l *List[P]) HasRivals(sub uint32, nowMs int64) bool { return len(l.rivals(sub, nowMs)) > 0 }

// rivals lists, in turn, the subscriptions under the rate of sub whose lines may get a job now.
func (l *List[P]) rivals(sub uint32, nowMs int64) []uint32 {
	return slices.DeleteFunc(l.env.RateTurns(sub, nowMs), func(other uint32) bool { return !l.mayServe(other) })
}

func (l *List[P]) mayServe(sub uint32) bool {
	return l.HasLine(sub) && l.env.MayHaveJobs(sub, AnyQueue)
}

// lineUpRivals has Serve try the rivals of a subscription in turn. It reports whether they include the subscription.
func (l *List[P]) lineUpRivals(sub uint32, nowMs int64) bool {
	if l.bySub[sub].linedUp {
		l.bySub[sub].linedUp = false
		return false
	}
	if !l.mayServe(sub) { // each start wakes all topics, so idle ones must not each list the rivals
		return false
	}
	rivals := l.rivals(sub, nowMs)
	for _, rival := range slices.Backward(rivals) {
		l.bySub[rival].linedUp, l.bySub[rival].woken = true, true
		l.woken = append(l.woken, rival)
	}
	return len(rivals) > 0
}
