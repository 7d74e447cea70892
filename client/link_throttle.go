package client

import (
	"sync/atomic"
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

// The bounds on the wait that the broker requests.
const (
	minThrottleMs = 10
	maxThrottleMs = 24 * 60 * 60 * 1000
)

// throttle says what a link may send during and after throttling. link.mu guards it.
type throttle struct {
	refusal *StatusError // the broker's refusal while only urgent calls are sent; otherwise nil
	isOn    atomic.Bool  // refusal != nil, for reading without the lock
	until   time.Time    // the end of the latest wait
	resumes bool         // the next SEND has FlagResume
	credit  int          // a lower credit for ordinary calls; 0 if there is none
}

// begin records a refusal. It returns the time to wait, or 0 if a running wait lasts as long, and whether to log it.
func (t *throttle) begin(refusal *StatusError, now time.Time) (wait time.Duration, shouldLog bool) {
	shouldLog = now.Sub(t.until) > throttleLogGap
	asked := time.Duration(min(max(refusal.Detail, minThrottleMs), maxThrottleMs)) * time.Millisecond
	if until := now.Add(asked); t.refusal == nil || until.After(t.until) {
		t.until, wait = until, asked
	}
	t.refusal, t.credit = refusal, creditAfterThrottle
	t.isOn.Store(true)
	return wait, shouldLog
}

// isDue reports whether throttling is on, although its wait is over.
func (t *throttle) isDue(now time.Time) bool { return t.refusal != nil && !now.Before(t.until) }

// end allows all calls to be sent again. resumes is false on a new connection, which the broker has not throttled.
func (t *throttle) end(resumes bool) {
	t.refusal, t.resumes = nil, resumes
	t.isOn.Store(false)
}

// raiseCredit counts a request that the broker has accepted, until the credit has reached the full one.
func (t *throttle) raiseCredit(bytes, full int) {
	if t.credit == 0 {
		return
	}
	if t.credit += bytes; t.credit >= full {
		t.credit = 0
	}
}

// takeFlags returns the flags to add to a request that is being sent.
func (t *throttle) takeFlags(op protocol.Opcode) protocol.Flags {
	if !t.resumes || op != protocol.OpSend {
		return 0
	}
	t.resumes = false
	return protocol.FlagResume
}
