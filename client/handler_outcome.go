package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/leasemq/leasemq/internal/system/errtree"
	"github.com/leasemq/leasemq/protocol"
)

// Outcome is the result of a handler's work on a message.
type Outcome uint8

const (
	OutcomeNone      Outcome = iota // no handler has returned yet
	OutcomeAcked                    // done
	OutcomeDuplicate                // done, and counted as a duplicate
	OutcomeFailed                   // released and counted as a failure, after an error or a panic
	OutcomePostponed                // released for a given time; no failure is counted
	OutcomeReturned                 // released at once after the context was cancelled; no failure is counted
	OutcomeRejected                 // made a dead letter
	OutcomeSuspended                // released until one of its steps can continue; the attempt is not counted
)

var outcomeNames = [...]string{"none", "acked", "duplicate", "failed", "postponed", "returned", "rejected", "suspended"}

func (o Outcome) String() string {
	if int(o) < len(outcomeNames) {
		return outcomeNames[o]
	}
	return fmt.Sprintf("outcome %d", uint8(o))
}

// Outcome returns the outcome that the handler chose, and the error that it returned. Use it in OnSettled, whose own
// error only reports whether the broker recorded the outcome. Before the handler returns, the result is OutcomeNone.
func (d *Delivery) Outcome() (Outcome, error) {
	if t := d.turn; t != nil {
		t.q.mu.Lock()
		defer t.q.mu.Unlock()
		return t.outcome.kind, t.outcome.err
	}
	if d.run == nil {
		return OutcomeNone, nil
	}
	d.run.mu.Lock()
	defer d.run.mu.Unlock()
	j := d.job
	if j == nil { // see consumerRun.recycle
		return OutcomeAcked, nil
	}
	return j.outcome.kind, j.outcome.err
}

// OutcomesOf returns the outcomes that a Consumer derives from err, which a handler returned for n messages. ctx is the
// handler's context; if it is cancelled, an error may become OutcomeReturned. Until the handler returns, the
// result also follows Delivery.LimitRetries. The function is for wrappers that count or time calls.
func OutcomesOf(ctx context.Context, err error, n int) []Outcome {
	decided := make([]outcome, n)
	var in handlerInput
	if deliveries, _ := ctx.Value(deliveriesKey{}).([]*Delivery); len(deliveries) == n {
		in.deliveries = deliveries
		in.batch, _ = ctx.Value(batchKey{}).([]*Delivery)
	}
	outcomesOf(err, context.Cause(ctx), in, decided)
	for i, d := range in.deliveries {
		decided[i].applyRetryLimit(d)
	}
	kinds := make([]Outcome, n)
	for i := range decided {
		kinds[i] = decided[i].kind
	}
	return kinds
}

// outcome is an Outcome together with its parameters.
type outcome struct {
	kind      Outcome
	delay     time.Duration // for OutcomePostponed; for OutcomeFailed, 0 selects the group's back-off
	reason    string        // the text for the log and the broker
	err       error         // what the handler returned
	traced    *TracedError  // where a failure or a rejection came from, or nil
	crashed   bool          // the lease is left to end with the session; see ErrCrashed
	exhausted bool          // a failure became a rejection; see Delivery.LimitRetries
	unseen    bool          // no handler has received the message
}

// acks reports whether the outcome is sent as an ack. All other outcomes are sent as changes of the lease.
func (o *outcome) acks() bool { return o.kind == OutcomeAcked || o.kind == OutcomeDuplicate }

// LimitRetries gives this message a lower limit on failures than its group has. If this attempt fails after n or more
// earlier failures, the message is rejected with the attempt's error instead of being retried. That includes a panic and
// RetryAfter. The limit is not stored, so a handler calls LimitRetries at the start of every attempt.
func (d *Delivery) LimitRetries(n int) { d.maxFailures.Store(int32(min(max(n, 0), math.MaxInt16)) + 1) }

// failures returns the number of earlier failures that still count.
func (d *Delivery) failures() int {
	if d.hasNewStep.Load() {
		return 0
	}
	if r := d.reply.Load(); r != nil && r.excusedFailures.Load() > 0 {
		return protocol.CountedFailures(uint8(d.Failures), uint8(r.excusedFailures.Load()))
	}
	return d.Failures
}

func (d *Delivery) noRetriesLeft() bool {
	limit := int(d.maxFailures.Load())
	return limit > 0 && d.failures()+1 >= limit
}

// applyRetryLimit turns a failure of d into a rejection if Delivery.LimitRetries allows no further attempt.
// Before that, it applies Delivery.forceOutcome.
func (o *outcome) applyRetryLimit(d *Delivery) {
	if forced := d.forcedOutcome(); forced != nil && !o.crashed && !errors.Is(o.err, forced) {
		*o = outcomeOf(forced, nil)
		o.reason = shortened(o.reason)
	}
	if o.kind == OutcomeFailed && d.noRetriesLeft() {
		o.kind, o.delay, o.exhausted = OutcomeRejected, 0, true
	}
}

// outcomeOf returns the outcome for a handler that returned err. cause is why its context was cancelled, or nil. It
// recovers from panics in the methods of the user's error.
func outcomeOf(err, cause error) outcome { return decide(err, cause, false) }

// decide is outcomeOf. With mustFail, it ignores the outcomes that err chooses.
func decide(err, cause error, mustFail bool) (o outcome) {
	if err == nil {
		return outcome{kind: OutcomeAcked}
	}
	defer func() {
		if v := recover(); v != nil {
			panicked := newPanicError(v)
			o = outcome{kind: OutcomeFailed, reason: panicked.Error(), err: panicked, traced: panicked.traced}
		}
	}()
	traced, _ := errors.AsType[*TracedError](err)
	var panicked *panicError
	var postpone ErrPostpone
	var reject ErrReject
	var limit *limitError
	var delay time.Duration
	if retry, ok := errors.AsType[*retryAfterError](err); ok {
		delay = retry.delay
	}
	switch {
	case errors.As(err, &panicked):
		return outcome{kind: OutcomeFailed, reason: panicked.Error(), err: err, traced: panicked.traced}
	case !mustFail && errors.Is(err, ErrSuspended):
		return outcome{kind: OutcomeSuspended, err: err}
	case !mustFail && errtree.IsOnly(err, ErrDuplicate):
		return outcome{kind: OutcomeDuplicate, err: err}
	case !mustFail && errors.As(err, &postpone):
		o = outcome{kind: OutcomePostponed, delay: max(time.Duration(postpone), 0), err: err}
		if _, bare := err.(ErrPostpone); !bare {
			o.reason = strings.TrimSuffix(err.Error(), ": "+postpone.Error())
		}
		return o
	case !mustFail && errors.As(err, &reject):
		return outcome{kind: OutcomeRejected, reason: err.Error(), err: err, traced: traced}
	case errors.Is(err, ErrCrashed):
		return outcome{kind: OutcomeReturned, err: err, crashed: true}
	case errors.As(cause, &limit):
		return outcome{kind: OutcomeFailed, delay: delay, reason: limit.withReason(err), err: err, traced: traced}
	case cause != nil && !errors.Is(cause, ErrStalled):
		return outcome{kind: OutcomeReturned, reason: err.Error(), err: err}
	}
	return outcome{kind: OutcomeFailed, delay: delay, reason: err.Error(), err: err, traced: traced}
}

// isOrdinary reports whether a branch of an error chooses no outcome.
func isOrdinary(branch error) bool {
	return !errors.Is(branch, ErrDuplicate) && !errors.Is(branch, ErrSuspended) &&
		!errors.As(branch, new(ErrPostpone)) && !errors.As(branch, new(ErrReject))
}
