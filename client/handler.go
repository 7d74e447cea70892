package client

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"time"
)

// Handler processes one message. Its return value decides the outcome:
//
//	nil                    the message is done
//	ErrDuplicate           the message is done, and is counted as a duplicate
//	ErrPostpone(d)         the message is delivered again after d; no failure is counted
//	ErrReject(reason)      the message is a dead letter at once
//	ErrSuspended           the job waits for one of its steps; see package step
//	RetryAfter(err, d)     the attempt has failed, and the message is retried after d
//	another error, panic   the attempt has failed, and the message is retried after the group's back-off
//
// These errors may be wrapped. If errors are joined, the message is acked only if each of them is ErrDuplicate. A
// suspension, a postponement or a rejection, in that order, overrides the errors beside it.
//
// The broker stores the error text with the message. A panic is recovered, and is logged and stored with its stack.
// WithStack has the stack of an ordinary error stored too. If the group limits failures (GroupOptions.MaxFailures, or a
// profile), the failure that reaches the limit makes the message a dead letter. Delivery.Attempts returns the earlier
// errors, and Delivery.SaveCheckpoint saves progress for the next attempt.
//
// The handler's context inherits the values of the context passed to Run, but is not cancelled with it. It is cancelled
// when the handler has to stop, and context.Cause then matches ErrLeaseLost, ErrSessionLost, ErrStalled or ErrShutdown.
//
// After a cancellation, returning nil still tries to ack the message, and returning an error releases it. That error
// counts as a failure only if the cause matches ErrStalled or ErrRenewLimit. A panic always counts as a failure.
type Handler func(ctx context.Context, d *Delivery) error

// BatchHandler processes several messages. Its return value applies to all of them, as for a Handler, unless it is a
// *BatchError. An ordinary error outside a BatchError fails all of them, whatever is joined with it. The context is
// cancelled when the lease of any of the messages is lost, or when all of them were cancelled. Until then, a cancellation
// only sets Delivery.IsCancelled, and makes Emit and SaveCheckpoint of that message do nothing.
type BatchHandler func(ctx context.Context, batch []*Delivery) error

// ErrDuplicate is returned by a handler that finds its work already done. The message is acked and counted as a
// duplicate, unless another error is joined with it, as by errors.Join or a second %w.
var ErrDuplicate = errors.New("leasemq: the work was done already")

// These errors explain why a handler's context was cancelled. Test for them with errors.Is, in the result of
// context.Cause or in the error passed to OnSettled.
var (
	// ErrLeaseLost means that the lease has ended, according to the local clock or the broker. Another worker may have
	// the message. If the error also matches ErrRenewLimit, the lease cannot be extended and ends within half a second.
	ErrLeaseLost = errors.New("leasemq: lease lost")
	// ErrSessionLost means that the session has ended, or may have ended because no heartbeat was answered in time.
	ErrSessionLost = errors.New("leasemq: session lost")
	// ErrStalled means that the handler reported no progress for ConsumerOptions.ProgressTimeout.
	ErrStalled = errors.New("leasemq: no progress")
	// ErrShutdown means that Run is shutting down and ConsumerOptions.FinishWithin has passed.
	ErrShutdown = errors.New("leasemq: shutting down")
)

// ErrPostpone is returned by a handler that cannot do the work now, as in ErrPostpone(time.Minute). The message is
// delivered again after that time, and no failure is counted. The time is capped at the group's MaxInvisible (6 h by
// default), and the client logs when that happens. For a longer wait, send a new message with Message.Delay and return
// nil.
//
// An error that wraps it gives the reason, which operators and waiters see: fmt.Errorf("rate limited: %w", ErrPostpone(d)).
type ErrPostpone time.Duration

func (e ErrPostpone) Error() string { return "leasemq: postponed by " + time.Duration(e).String() }

// RetryAfter wraps the error of a handler, so that the message is retried after d instead of the group's back-off. The
// attempt counts as a failure, unlike with ErrPostpone, so the group's limit on failures ends the retries. The time is
// capped like that of ErrPostpone. The result may be wrapped again. RetryAfter returns nil if err is nil, and does not
// change the outcome of ErrReject, ErrPostpone or ErrDuplicate.
func RetryAfter(err error, d time.Duration) error {
	if err == nil {
		return nil
	}
	return &retryAfterError{err, max(d, time.Millisecond)} // the broker takes 0 for the group's back-off
}

type retryAfterError struct {
	error
	delay time.Duration
}

func (e *retryAfterError) Unwrap() error { return e.error }

// ErrReject is returned by a handler when a retry cannot succeed, as in ErrReject("no such account"). The message
// becomes a dead letter at once, with the error as its reason. A wrapped ErrReject has the same effect.
type ErrReject string

func (e ErrReject) Error() string {
	if e == "" {
		return "rejected"
	}
	return string(e)
}

// HungHandler identifies a message whose handler did not return.
type HungHandler struct {
	Topic   string
	Queue   int
	Offset  uint64
	ID      MessageID
	Token   uint64
	Running time.Duration
}

// HungError lists the handlers that were still running when Run returned. Their goroutines continue, but the consumer
// has stopped.
type HungError struct {
	Handlers []HungHandler
}

func (e *HungError) Error() string {
	const most = 8
	var b strings.Builder
	fmt.Fprintf(&b, "leasemq: the handlers of %d messages did not return:", len(e.Handlers))
	for i := range e.Handlers[:min(len(e.Handlers), most)] {
		h := &e.Handlers[i]
		fmt.Fprintf(&b, " %s/%d/%d (%s, token %d, for %v)", h.Topic, h.Queue, h.Offset, h.ID, h.Token, h.Running.Round(time.Millisecond))
	}
	if len(e.Handlers) > most {
		b.WriteString(" ...")
	}
	return b.String()
}

// panicError is the error of a handler that panicked. It counts as a failure even if the handler's context was
// cancelled, because a panic indicates a bug in the handler.
type panicError struct {
	value  any
	stack  string       // for the log
	traced *TracedError // for the broker
}

// newPanicError returns the error for the value v of recover. It must run in the deferred call that recovered.
func newPanicError(v any) *panicError {
	e := &panicError{value: v, stack: string(debug.Stack())}
	e.traced = tracePanic(e)
	return e
}

func (e *panicError) Error() string { return fmt.Sprintf("panic: %v", e.value) }

var errGoexit = errors.New("the handler called runtime.Goexit")

// lostBecause returns an error that wraps both sentinel and why, or just sentinel if why is nil.
func lostBecause(sentinel, why error) error {
	if why == nil {
		return sentinel
	}
	return fmt.Errorf("%w: %w", sentinel, why)
}
