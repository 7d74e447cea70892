package client

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A user may have limits. What is above one is answered with THROTTLED, and nothing of it was done. The link waits for
// as long as the answer says, and sends it again, as it was. Meanwhile it sends only urgent calls, which are never
// throttled: all others would get the same answer.
//
// The broker then throttles every SEND of the connection, until one has FlagResume. That is the first one after the
// wait, when no SEND from before is unanswered. So SENDs keep their order.

// mostAfterWait is how many request bytes may be unanswered at once after a wait. It grows with each answer, so that
// what is above the limit is not sent again and again.
const mostAfterWait = 64 << 10

// throttledAnew is for how long nothing must have been throttled for the log to have another line.
const throttledAnew = time.Minute

// parkThrottled parks x if it was refused for a limit of the user.
func (l *link) parkThrottled(x *call) bool {
	refusal, ok := x.err.(*StatusError)
	if !ok || x.status != protocol.Throttled {
		return false
	}
	l.mu.Lock()
	if x.abandoned || x.left || l.closed {
		l.mu.Unlock()
		return false
	}
	if x.err = nil; !x.doubt {
		x.setback, x.sent = refusal, false // so its time does not run
	}
	l.park(x)
	anew := time.Since(l.throttledUntil) > throttledAnew
	wait := time.Duration(min(max(refusal.Detail, leastThrottleMs), mostThrottleMs)) * time.Millisecond
	if until := time.Now().Add(wait); l.throttled == nil || until.After(l.throttledUntil) {
		l.throttledUntil = until
		time.AfterFunc(wait, l.goOnThrottled)
	}
	l.throttled, l.mostUnanswered = refusal, mostAfterWait
	l.isThrottled.Store(true)
	l.mu.Unlock()
	if anew {
		l.log.Warn("calls are delayed because the user is above a limit", "broker", l.addr, "error", refusal)
	}
	return true
}

// What a wait is at least and at most, whatever the broker says.
const (
	leastThrottleMs = 10
	mostThrottleMs  = 24 * 60 * 60 * 1000
)

// goOnThrottled sends what has waited, as soon as it may go.
func (l *link) goOnThrottled() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.throttled == nil || l.conn == nil || time.Now().Before(l.throttledUntil) {
		return // attach ends it where there is no connection
	}
	for _, x := range l.pending {
		if x.op() == protocol.OpSend {
			return
		}
	}
	l.resumes = true
	l.endThrottle()
	if !l.holding { // else they wait for another connection, or for a log-in
		l.unpark()
	}
	l.conn.wakeWriter()
}

// endThrottle has calls go again. The caller holds mu.
func (l *link) endThrottle() {
	l.throttled = nil
	l.isThrottled.Store(false)
}

// requestFlags are the flags with which c is sent. The caller holds mu.
func (l *link) requestFlags(c *call) protocol.Flags {
	if l.resumes && c.op() == protocol.OpSend {
		l.resumes = false
		return c.header.Flags | protocol.FlagResume
	}
	return c.header.Flags
}
