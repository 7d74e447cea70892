package client

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"
)

// Outcome is what a message is to become, by what the handler of a Consumer returned for it.
type Outcome uint8

const (
	OutcomeNone      Outcome = iota // no handler has returned for it
	OutcomeAcked                    // settled
	OutcomeDuplicate                // settled, and counted as a duplicate
	OutcomeFailed                   // given back, and counted as a failure: an error or a panic
	OutcomePostponed                // given back for a time, counted nowhere
	OutcomeReturned                 // given back at once, counted nowhere: the context had ended for another reason
	OutcomeRejected                 // a dead letter: it is in vain to try again
)

var outcomeNames = [...]string{"none", "acked", "duplicate", "failed", "postponed", "returned", "rejected"}

func (o Outcome) String() string {
	if int(o) < len(outcomeNames) {
		return outcomeNames[o]
	}
	return fmt.Sprintf("outcome %d", uint8(o))
}

// Outcome tells what the handler of a Consumer has decided for the message, and the error that it returned. It is for
// OnSettled, whose own error tells only whether that was done. OutcomeNone: no handler has returned for it.
func (d *Delivery) Outcome() (Outcome, error) {
	if t := d.turn; t != nil {
		t.q.mu.Lock()
		defer t.q.mu.Unlock()
		return t.outcome.kind, t.outcome.err
	}
	j := d.job
	if j == nil {
		return OutcomeNone, nil
	}
	r := j.work.r
	r.mu.Lock()
	defer r.mu.Unlock()
	return j.outcome.kind, j.outcome.err
}

// OutcomesOf tells what a Consumer makes of err, which a handler has returned for n messages: one outcome for each.
// ctx is the handler's context: if it has ended, an error may count as OutcomeReturned. It is for code that calls a
// handler in place of the Consumer, to count or to time.
func OutcomesOf(ctx context.Context, err error, n int) []Outcome {
	decided := make([]outcome, n)
	outcomesOf(err, context.Cause(ctx), decided)
	kinds := make([]Outcome, n)
	for i := range decided {
		kinds[i] = decided[i].kind
	}
	return kinds
}

// outcome is an Outcome with all that it needs.
type outcome struct {
	kind   Outcome
	delay  time.Duration // of OutcomePostponed
	reason string        // told to the log and to the broker
	err    error         // what the handler returned
	unseen bool          // no handler has had it
}

// acks tells whether the message is settled by the outcome; else it is given back by a change of its lease.
func (o *outcome) acks() bool { return o.kind == OutcomeAcked || o.kind == OutcomeDuplicate }

// outcomeOf is what err asks for, returned by a handler whose context had ended because of cause (nil: it
// had not). Methods of the user's errors are called: they may panic, too.
func outcomeOf(err, cause error) (o outcome) {
	if err == nil {
		return outcome{kind: OutcomeAcked}
	}
	defer func() {
		if v := recover(); v != nil {
			panicked := &panicError{v, string(debug.Stack())}
			o = outcome{kind: OutcomeFailed, reason: panicked.Error(), err: panicked}
		}
	}()
	var panicked *panicError
	var postpone ErrPostpone
	var reject ErrReject
	var limit *limitError
	switch {
	case errors.As(err, &panicked):
		return outcome{kind: OutcomeFailed, reason: panicked.Error(), err: err}
	case errors.Is(err, ErrDuplicate):
		return outcome{kind: OutcomeDuplicate, err: err}
	case errors.As(err, &postpone):
		return outcome{kind: OutcomePostponed, delay: max(time.Duration(postpone), 0), err: err}
	case errors.As(err, &reject):
		return outcome{kind: OutcomeRejected, reason: err.Error(), err: err}
	case errors.As(cause, &limit):
		return outcome{kind: OutcomeFailed, reason: limit.withReason(err), err: err}
	case cause != nil && !errors.Is(cause, ErrStalled):
		return outcome{kind: OutcomeReturned, reason: err.Error(), err: err}
	}
	return outcome{kind: OutcomeFailed, reason: err.Error(), err: err}
}

// outcomesOf puts outcomeOf for each message of a batch into outcomes.
func outcomesOf(err, cause error, outcomes []outcome) {
	n := len(outcomes)
	each := batchErrors(err)
	if each != nil && len(each.Errs) != n {
		wrong := fmt.Errorf("leasemq: a BatchError of %d errors for %d messages", len(each.Errs), n)
		each, err, cause = nil, wrong, nil
	}
	for i := range outcomes {
		if each != nil {
			err = each.Errs[i]
		}
		outcomes[i] = outcomeOf(err, cause)
		outcomes[i].reason = shortened(outcomes[i].reason)
	}
}

func batchErrors(err error) (each *BatchError) {
	if err == nil {
		return nil
	}
	defer func() {
		if recover() != nil {
			each = nil // outcomeOf finds the same, and says so
		}
	}()
	errors.As(err, &each)
	return each
}
