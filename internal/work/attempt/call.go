package attempt

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/worktime"
	"github.com/leasemq/leasemq/internal/text/repair"
)

// Call is one call of a step by a Go handler.
type Call struct {
	*Branch
	name        string
	stepCtx     context.Context
	inGoroutine bool
	isBusy      bool
	retries     *int // of its function
}

// BeginCall begins a step, unless the job's code has made it unsafe. ctx is the step's context, and inGoroutine says that the
// job's code has started the calling goroutine by itself. Unless BeginCall returns an error, the caller must call End.
func (b *Branch) BeginCall(ctx context.Context, name string, inGoroutine bool) (*Call, error) {
	c := &Call{Branch: b, name: name, stepCtx: ctx, inGoroutine: inGoroutine}
	b.mu.Lock()
	b.noteCall(name)
	for _, f := range b.failures.unhandled {
		f.seen = f.seen || f.raisedIn != nil && b.isWithin(f.raisedIn.owner())
	}
	if !inGoroutine {
		b.failures.passRaised()
	}
	c.setBusy(true)
	mustLoad := !b.loaded && !b.isOver()
	b.mu.Unlock()
	if mustLoad {
		b.entering.Lock()
		_ = b.load() // an error stops the attempt, and with it the step
		b.entering.Unlock()
	}
	if err := c.checkRepeatable(); err != nil {
		c.End()
		return nil, err
	}
	return c, nil
}

// checkRepeatable refuses a step if the attempts of the job would differ in what has led to it.
func (c *Call) checkRepeatable() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isOver() || c.pauseOfBranch() != nil {
		return nil
	}
	for running := range c.functions {
		running.noteCancellation()
	}
	isNew, isCancelled := c.saved[c.name] == nil, c.stepCtx.Err() == context.Canceled
	switch {
	case c.cancelled != "" && !isCancelled:
		return c.stopLocked(mistake("step %q cannot begin, because the job has cancelled step %q, which a replay would run again: "+
			"use step.Parallel, or the step's Timeout", clip(c.name, maxNameBytes), clip(c.cancelled, maxNameBytes)))
	case !isNew:
		return nil
	case c.cancelled != "": // it is cancelled too, and compensates for nothing
		return fmt.Errorf("step %q has not begun: %w", c.name, c.stepCtx.Err())
	case !c.inGoroutine:
		return c.checkNothingOvertaken()
	case c.parent == nil && c.stepCtx.Done() != c.ctx.Done() && c.hasUnreachedReaction():
		return c.stopLocked(mistake("step %q cannot begin, because 0.11 may have cancelled its branch after a failure: "+
			"finish the job by hand, or use %s", clip(c.name, maxNameBytes), repair.FromStepCommand))
	}
	return nil
}

// checkNothingOvertaken rejects a job that goes on after a failure has cancelled its goroutines, if they have not replayed all
// steps that were saved before that failure. Its compensation would miss those. The caller holds a.mu.
func (a *Attempt) checkNothingOvertaken() error {
	for _, failed := range a.failedInGoroutines {
		if failed.stepCtx.Err() != context.Canceled || a.IsInterrupted() {
			continue
		}
		for _, name := range a.failures.order {
			if name == failed.name {
				break
			}
			if a.saved[name] != nil {
				return a.stopLocked(mistake("the failure of step %q has cancelled the job's goroutines before they replayed step %q, "+
					"so a compensation would miss it: use step.Parallel", clip(failed.name, maxNameBytes), clip(name, maxNameBytes)))
			}
		}
	}
	return nil
}

// noteCancellation checks whether the job's code has cancelled the running function. The caller holds c.mu.
func (c *Call) noteCancellation() {
	if c.functions[c] && c.stepCtx.Err() == context.Canceled && !c.IsInterrupted() && !c.isPaused() {
		c.cancelled = cmp.Or(c.cancelled, c.name)
	}
}

// isPaused needs c.mu.
func (c *Call) isPaused() bool { return c.Root.paused != nil || c.pauseOfBranch() != nil }

// RunFunction calls the function of the step, whose limit client.Delivery.IsLastAttempt then follows. retries is as in
// FailedTry. wasCancelled says that the job's code, or a stall, has cancelled the function, so its error is no failed try.
func (c *Call) RunFunction(retries *int, f func(context.Context)) (wasCancelled bool) {
	ctx, release := c.functionContext()
	defer release()
	c.mu.Lock()
	if c.functions == nil && !c.returned {
		c.functions = map[*Call]bool{}
		clienthook.Of(c.d).FollowLastTries(c.areLastTries)
	}
	c.noteRunning(c.name, 0)
	if c.retries = retries; c.functions != nil {
		c.functions[c] = c.stepCtx.Err() == nil
	}
	c.mu.Unlock()

	hasReturned := false
	defer func() {
		if !hasReturned {
			c.NotePanic(fmt.Sprintf("the function of step %q", c.name))
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.inGoroutine { // otherwise the job's function gets the value, as it will in a replay
			c.noteCancellation()
		}
		delete(c.functions, c)
	}()
	f(ctx)
	hasReturned = true
	return ctx.Err() == context.Canceled && !c.IsInterrupted()
}

// NoteCancelledFailure notes that the function has failed although RunFunction has reported a cancellation.
func (c *Call) NoteCancelledFailure() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.isPaused() {
		c.cancelled = cmp.Or(c.cancelled, c.name)
	}
}

// functionContext returns a context that ends with that of the step, except that it ignores a cancellation after a pause, such
// as that of an errgroup. The function can then finish and be saved, unless it stalls.
func (c *Call) functionContext() (_ context.Context, release func()) {
	ctx := c.stepCtx
	run, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	follow := func() {
		c.mu.Lock()
		isCancelled := ctx.Err() == context.Canceled && !c.isPaused()
		c.mu.Unlock()
		if isCancelled {
			cancel(context.Cause(ctx))
		}
	}
	follow()
	stopFollowing := context.AfterFunc(ctx, follow)
	stopLimiting := context.AfterFunc(c.patience, func() { cancel(client.ErrStalled) })
	stopWatching := context.AfterFunc(c.ctx, func() { cancel(context.Cause(c.ctx)) })
	run, stopTimer := worktime.WithDeadlineOf(run, ctx)
	return run, func() {
		stopFollowing()
		stopLimiting()
		stopWatching()
		stopTimer()
		cancel(nil)
	}
}

// areLastTries reports whether no running function has a retry left, because a Delivery cannot tell which of them is asking.
// ok is false if none is running.
func (a *Attempt) areLastTries() (areLast, ok bool) {
	a.mu.Lock()
	running := slices.Collect(maps.Keys(a.functions))
	ok = len(running) > 0 && !a.returned
	a.mu.Unlock()
	return !slices.ContainsFunc(running, func(c *Call) bool { return !a.IsLastTry(c.name, c.retries) }), ok
}

// Raise returns err, which the job's code gets for the final failure of the step, once no other step of the branch is in
// progress. A compensation could otherwise miss that step. If the branch has been stopped, Raise returns that reason instead.
func (c *Call) Raise(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.setBusy(false)
	defer context.AfterFunc(c.ctx, c.wake)()
	for began := time.Now(); c.numCalls > 0 && !c.isOver(); c.awaitChange(WaitCheckInterval) {
		if c.IsInterrupted() {
			return c.pause(fmt.Errorf("step %q: %w", c.name, c.ctx.Err()))
		}
		c.warnOfLongWait(began)
	}
	if why := cmp.Or(c.stopped, c.pauseOfBranch()); why != nil {
		return why
	}
	f := c.failures.find(c.name)
	f.err, f.raisedIn, f.numEarlierCalls = err, c.Branch, len(c.calls)
	if c.inGoroutine {
		c.failedInGoroutines = append(c.failedInGoroutines, c)
	} else {
		c.failures.passRaised()
	}
	return err
}

// End notes that the step returns to the job's code.
func (c *Call) End() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.setBusy(false)
}

// setBusy needs c.mu.
func (c *Call) setBusy(isBusy bool) {
	if c.isBusy == isBusy {
		return
	}
	change := 1
	if c.isBusy = isBusy; !isBusy {
		change = -1
	}
	for b := c.Branch; b != nil; b = b.parent {
		if b.numCalls += change; b.numCalls == 0 {
			c.changed.Broadcast()
		}
	}
}
