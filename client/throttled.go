package client

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// The broker answers a request that exceeds a user's limit with THROTTLED, and does not perform it. The link waits for
// the time in the answer, and then sends the same request again. Meanwhile it sends only urgent calls, which are never
// throttled, because all others would get the same answer.
//
// After throttling one SEND, the broker throttles every SEND on the connection until one has FlagResume. The link sets
// that flag on the first SEND after the wait, once all earlier ones have been answered. SENDs thus keep their order.

// creditAfterThrottle is how many request bytes may be unanswered right after a wait. The limit grows with each answer.
// This slow start avoids sending a large backlog repeatedly, only to have it throttled again.
const creditAfterThrottle = 64 << 10

// throttleLogGap is how long there must have been no throttling before it is logged again.
const throttleLogGap = time.Minute

// deferThrottled defers x and returns true if the broker answered it with THROTTLED.
func (l *link) deferThrottled(x *call) bool {
	refusal, ok := x.err.(*StatusError)
	if !ok || x.status != protocol.Throttled {
		return false
	}
	l.mu.Lock()
	if x.abandoned || x.ownerGone || l.closed {
		l.mu.Unlock()
		return false
	}
	if x.err = nil; !x.doubt {
		x.lastErr, x.sent = refusal, false // so RetryFor does not run during the wait
	}
	l.deferCall(x)
	shouldLog := time.Since(l.throttledUntil) > throttleLogGap
	wait := time.Duration(min(max(refusal.Detail, minThrottleMs), maxThrottleMs)) * time.Millisecond
	if until := time.Now().Add(wait); l.throttled == nil || until.After(l.throttledUntil) {
		l.throttledUntil = until
		time.AfterFunc(wait, l.resumeAfterThrottle)
	}
	l.throttled, l.reducedCredit = refusal, creditAfterThrottle
	l.isThrottled.Store(true)
	l.mu.Unlock()
	if shouldLog {
		l.log.Warn("calls are delayed because the user is above a limit", "broker", l.addr, "error", refusal)
	}
	return true
}

// The bounds on the wait that the broker requests.
const (
	minThrottleMs = 10
	maxThrottleMs = 24 * 60 * 60 * 1000
)

// resumeAfterThrottle sends the deferred calls, if the wait is over and no SEND is unanswered.
func (l *link) resumeAfterThrottle() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.throttled == nil || l.conn == nil || time.Now().Before(l.throttledUntil) {
		return // without a connection, attach ends the throttling
	}
	for _, x := range l.pending {
		if x.op() == protocol.OpSend {
			return
		}
	}
	l.resumes = true
	l.endThrottle()
	if !l.holding { // otherwise they still wait for a new connection or a login
		l.requeueDeferred()
	}
	l.conn.wakeWriter()
}

// endThrottle allows all calls to be sent again. The caller holds mu.
func (l *link) endThrottle() {
	l.throttled = nil
	l.isThrottled.Store(false)
}

// requestFlags returns the flags for sending c. It adds FlagResume to the first SEND after throttling. The caller holds
// mu.
func (l *link) requestFlags(c *call) protocol.Flags {
	if l.resumes && c.op() == protocol.OpSend {
		l.resumes = false
		return c.header.Flags | protocol.FlagResume
	}
	return c.header.Flags
}
