package attempt

import (
	"context"
	"errors"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/errtree"
)

type contextKey struct{}

// FromContext returns the attempt of a handler that Handle has called, or nil.
func FromContext(ctx context.Context) *Attempt {
	a, _ := ctx.Value(contextKey{}).(*Attempt)
	return a
}

var errNotReturned = errors.New("the handler has not returned")

// Handle runs a Go handler between Begin and Finish.
//
// A step that pauses the attempt returns at once, and Handle waits for the running functions. Go cannot tell whether one of
// them has started the goroutine of that step and waits for it, so a step that waited for them could hang.
func Handle(ctx context.Context, d *client.Delivery, h client.Handler, decline func(why error) error, o Options) (err error) {
	a, err := Begin(ctx, d, decline)
	if err != nil {
		return err
	}
	a.Options, a.waitsAtEnd, err = o, true, errNotReturned
	defer func() {
		a.mu.Lock()
		a.returned = true
		if a.pausing != nil || err != nil && !errtree.IsOnly(err, client.ErrDuplicate) { // no attempt follows an ack
			a.awaitIdle()
		}
		a.mu.Unlock()
		err = a.Finish(err)
	}()
	return h(context.WithValue(ctx, contextKey{}, a), d)
}

func (a *Attempt) isPaused() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.pausing != nil
}

// IsInterrupted reports whether the handler's context has ended.
func (a *Attempt) IsInterrupted() bool { return a.ctx.Err() != nil }

// Delivery returns the delivery that the attempt works on.
func (a *Attempt) Delivery() *client.Delivery { return a.d }

// RunContext returns the context for the function of a step. It ends with ctx, except that it ignores a cancellation after
// a pause, such as that of an errgroup. The function can then finish and be saved, unless it stalls.
func (a *Attempt) RunContext(ctx context.Context) (_ context.Context, release func()) {
	run, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	follow := func() {
		if errors.Is(ctx.Err(), context.Canceled) && !a.isPaused() {
			cancel(context.Cause(ctx))
		}
	}
	follow()
	stopFollowing := context.AfterFunc(ctx, follow)
	stopLimiting := context.AfterFunc(a.patience, func() { cancel(client.ErrStalled) })
	stopWatching := context.AfterFunc(a.ctx, func() { cancel(context.Cause(a.ctx)) })
	stopTimer := func() {}
	if deadline, ok := ctx.Deadline(); ok {
		run, stopTimer = context.WithDeadline(run, deadline)
	}
	return run, func() {
		stopFollowing()
		stopLimiting()
		stopWatching()
		stopTimer()
		cancel(nil)
	}
}
