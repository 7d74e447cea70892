package attempt

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"
)

// This file orders the steps of a Go handler's goroutines around a failure. Python's _worker/branches.py does the same
// for asyncio tasks.
//
// A saved failure reaches the job's code only when the other branches are between steps. A branch that the code can cancel,
// as in an errgroup, then starts no new step until the code has reacted. The same holds in a replay, where that branch
// could otherwise overtake the failure, and run a step after its compensation.

const (
	// reactionTime is how long the code between two steps may take. Go cannot tell whether a goroutine has ended.
	reactionTime = 100 * time.Millisecond
	// replayPatience limits the wait for stored steps, which a deployment may have removed from the code.
	replayPatience = 3 * time.Second
	// siblingPatience limits the wait for a step that may depend on the one that waits for it.
	siblingPatience = time.Minute
)

// noCall is above every number in branches.calls.
const noCall = math.MaxInt

// branches is guarded by Attempt.mu.
type branches struct {
	exist     bool            // a step was called outside the handler's goroutine
	calls     map[string]int  // for each step, how many others were called before it
	unreached map[string]bool // the rest of failures.replayFirst
	numPassed int             // the first steps of failures.order, for which no failure has to wait anymore

	numBusy, numCancellable int       // the steps in progress, and those of them that the job's code can cancel
	numInBranches           int       // those of them outside the handler's goroutine
	busyAt                  time.Time // when a step last ended
	progressAt              time.Time // the same, but without replays that no failure has waited for
	handlerBusyAt           time.Time // when a step last ended in the handler's goroutine

	failed, starting barrier // for the steps that have failed, and for new ones
	numReplaying     int     // the failures in awaitEarlierSteps
	isReacting       bool    // the code has got a failure since starting last opened
	raisedAt         time.Time
}

func (b *branches) noteCall(name string) {
	if !b.wasCalled(name) {
		b.calls[name] = len(b.calls)
	}
}

func (b *branches) wasCalled(name string) bool {
	_, ok := b.calls[name]
	return ok
}

// mayCancel reports whether the code may be about to cancel branches because of a failure.
func (b *branches) mayCancel() bool {
	return b.failed.numWaiting > 0 || b.numReplaying > 0 || b.isReacting || len(b.unreached) > 0
}

// barrier lets all of its waiting goroutines go on together.
type barrier struct{ numWaiting, openings int }

// Call is one call of a step by a Go handler.
type Call struct {
	*Attempt
	stepCtx                      context.Context
	name                         string
	goroutine                    string // empty for the handler's
	isNew, isCancellable, isBusy bool
}

// BeginCall waits until a step may begin. ctx is the step's context, and inBranch says that the goroutine is not the
// handler's. Unless BeginCall returns an error, the caller must call End.
func (a *Attempt) BeginCall(ctx context.Context, name string, inBranch bool) (*Call, error) {
	c, b := &Call{Attempt: a, stepCtx: ctx, name: name, isCancellable: inBranch && ctx.Done() != a.ctx.Done()}, &a.branches
	if inBranch {
		c.goroutine = goroutineID()
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	b.noteCall(name)
	a.plain.noteCall(name, c.goroutine)
	if b.numReplaying > 0 {
		a.changed.Broadcast()
	}
	for _, f := range a.failures.unhandled {
		f.seen = f.seen || f.err != nil
	}
	b.exist = b.exist || inBranch
	if c.setBusy(true); !a.loaded && !a.isOver() {
		a.mu.Unlock()
		a.entering.Lock()
		_ = a.load() // an error stops the attempt, and with it the step
		a.entering.Unlock()
		a.mu.Lock()
		b.busyAt, b.progressAt = time.Now(), time.Now()
	}
	if c.isNew = a.saved[name] == nil; c.isNew && c.isCancellable {
		c.setBusy(false)
		if err := c.awaitReaction(ctx); err != nil {
			return nil, err
		}
		c.setBusy(true)
	}
	return c, nil
}

// awaitReaction delays a new step while a failure may still cancel it. The caller holds c.mu.
func (c *Call) awaitReaction(ctx context.Context) error {
	b, patience := &c.branches, replayPatience
	if deadline, ok := ctx.Deadline(); ok {
		patience = min(patience, time.Until(deadline)/2)
	}
	if b.mayCancel() {
		began := time.Now()
		hasOpened := c.awaitBarrier(ctx, &b.starting, func() time.Duration {
			switch {
			case !b.mayCancel():
				return 0
			case b.failed.numWaiting > 0, b.numReplaying > 0:
				return siblingPatience
			case b.numBusy > 0:
				return siblingPatience - min(time.Since(began), time.Since(b.raisedAt))
			case len(b.unreached) > 0:
				return patience - time.Since(b.busyAt)
			}
			return reactionTime - time.Since(b.busyAt)
		})
		if hasOpened {
			b.isReacting, b.unreached = false, nil
		}
	} else if b.raisedAt.IsZero() {
		return nil
	}
	switch {
	case c.IsInterrupted(): // the code must not compensate for that
		return c.pause(fmt.Errorf("step %q has not begun: %w", c.name, c.ctx.Err()))
	case ctx.Err() == context.Canceled:
		return cmp.Or(c.stopped, fmt.Errorf("step %q has not begun: %w", c.name, ctx.Err()))
	}
	return nil
}

// Raise returns err, which the job's code gets for the final failure of the step, once the other branches are between
// steps. If one of them has stopped the attempt, Raise returns that reason instead.
func (c *Call) Raise(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	b := &c.branches
	c.setBusy(false)
	// A branch is unknown until its first step, so the failure of a function waits even if none is known.
	if c.failures.find(c.name).kind == finalRun || b.exist && (c.StepRetries != nil || c.failures.hasSavedRun) {
		c.awaitEarlierSteps()
	}
	if b.exist {
		began := time.Now()
		c.awaitBarrier(c.ctx, &b.failed, func() time.Duration {
			if b.numBusy > 0 {
				c.warnOfLongWait(began)
			}
			switch left := siblingPatience - time.Since(began); {
			case b.numCancellable > 0:
				return WaitCheckInterval
			case b.numBusy > 0:
				return min(left, WaitCheckInterval)
			default:
				return min(left, reactionTime-time.Since(b.progressAt))
			}
		})
		if b.isReacting = true; c.stopped != nil {
			return c.stopped
		}
	}
	f := c.failures.find(c.name)
	f.err, f.numEarlierCalls = err, len(b.calls)
	b.raisedAt, b.busyAt = time.Now(), time.Now()
	c.changed.Broadcast()
	return err
}

// awaitEarlierSteps delays a failure until the other branches have reached the steps that were stored before it. Otherwise
// the code would not know that it has to undo them. The caller holds c.mu.
func (c *Call) awaitEarlierSteps() {
	b, earlier := &c.branches, c.failures.order
	if i := slices.Index(earlier, c.name); i >= 0 {
		earlier = earlier[:i]
	}
	numPassed, passedAt := b.numPassed, time.Now()
	b.numReplaying++
	c.awaitBarrier(c.ctx, new(barrier), func() time.Duration {
		for b.numPassed < len(earlier) && b.wasCalled(earlier[b.numPassed]) {
			b.numPassed++
		}
		if b.numPassed >= len(earlier) {
			return 0
		}
		if b.numPassed > numPassed {
			numPassed, passedAt = b.numPassed, time.Now()
		}
		return replayPatience - time.Since(passedAt)
	})
	b.numReplaying--
	if b.numPassed < len(earlier) { // each later failure could wait as long, for example if they share a lock with those steps
		b.numPassed = len(c.failures.order)
	}
}

// Save is Attempt.Save for this step.
func (c *Call) Save(name string, value []byte, ran time.Duration) ([]byte, error) {
	stored, err := c.Attempt.Save(name, value, ran)
	if err == nil && c.isCancellable && c.stepCtx.Err() == context.Canceled {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.firstNewCall = 0 // a cancelled branch is not reacting to a failure, however late its goroutine has started
	}
	return stored, err
}

// Fail is Attempt.Fail for this step. A function that the job's code has cancelled, as an errgroup does, has no failure to save.
func (c *Call) Fail(name string, try FailedTry) error {
	try.goroutine, try.wasCancelled = c.goroutine, c.stepCtx.Err() == context.Canceled
	if c.goroutine != "" && c.canSavePlainFailure(&try) {
		c.awaitIdleHandler(try.Ran)
	}
	return c.Attempt.Fail(name, try)
}

// End notes that the step returns to the job's code.
func (c *Call) End() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.setBusy(false); c.branches.unreached[c.name] {
		delete(c.branches.unreached, c.name)
		c.changed.Broadcast()
	}
}

// setBusy needs c.mu.
func (c *Call) setBusy(isBusy bool) {
	if c.isBusy == isBusy {
		return
	}
	b, change := &c.branches, 1
	if c.isBusy = isBusy; !isBusy {
		change, b.busyAt = -1, time.Now()
		if c.isNew || b.failed.numWaiting > 0 {
			b.progressAt = b.busyAt
		}
	}
	if b.numBusy += change; c.isCancellable {
		b.numCancellable += change
	}
	if c.goroutine != "" {
		b.numInBranches += change
	} else if !isBusy {
		b.handlerBusyAt = b.busyAt
		c.changed.Broadcast()
	}
	if b.numBusy == 0 {
		c.changed.Broadcast()
	}
}

// awaitBarrier waits until timeLeft is not positive, and then opens the barrier and returns true. It also ends if
// another goroutine opens the barrier, ctx is cancelled, or the attempt is over. The caller holds a.mu.
func (a *Attempt) awaitBarrier(ctx context.Context, b *barrier, timeLeft func() time.Duration) bool {
	b.numWaiting++
	defer func() { b.numWaiting-- }()
	defer context.AfterFunc(ctx, a.wake)()
	for n := b.openings; n == b.openings && ctx.Err() != context.Canceled && !a.IsInterrupted() && !a.isOver(); {
		left := timeLeft()
		if left <= 0 {
			b.openings++
			a.changed.Broadcast()
			return true
		}
		a.awaitChange(left)
	}
	return false
}

// isOver needs a.mu.
func (a *Attempt) isOver() bool { return a.stopped != nil || a.returned }
