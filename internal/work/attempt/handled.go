package attempt

import (
	"bytes"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// This file saves the failure of a plain step, which has no tries of its own, when the job's code goes on to another step.
// That step may be a compensation, so the failed function must not run again.
//
// A step saves only the failures that its caller can know of, because any other is still on its way to a retry of the job.
// Go does not show whether the handler has read a branch's error, so that error stays in its step until the handler waits.

// plainFailures is guarded by Attempt.mu.
type plainFailures struct {
	pending []*pendingFailure
	spent   map[string]bool // the steps whose failure is pending or saved
	callers map[string]bool // the branches that have called a step
}

// pendingFailure is a failure that the next step of its branch will save.
type pendingFailure struct {
	*failure
	save       plumbing.StepChange
	followedBy []string

	goroutine      string // empty for the handler's
	isBesideBranch bool   // a step was in progress in a branch
}

func (p *plainFailures) spend(step string) {
	if p.spent == nil {
		p.spent = map[string]bool{}
	}
	p.spent[step] = true
}

// awaitIdleHandler delays the failure of a branch until the handler has been outside steps for reactionTime. The steps
// that the handler begins meanwhile cannot be reactions to that failure, and any later one counts as such.
func (c *Call) awaitIdleHandler(ran time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	b, failedAt := &c.branches, time.Now()
	c.awaitBarrier(c.ctx, new(barrier), func() time.Duration {
		switch {
		case c.shouldStopWaiting(failedAt):
			return 0
		case b.numBusy > b.numInBranches:
			return WaitCheckInterval
		}
		return reactionTime - min(time.Since(b.handlerBusyAt), ran+time.Since(failedAt))
	})
}

// canSavePlainFailure reports whether a later step may save the try.
func (a *Attempt) canSavePlainFailure(try *FailedTry) bool {
	return !try.SavesFailure && !try.wasCancelled && a.ctx.Err() == nil
}

// notePlainFailure needs a.mu.
func (a *Attempt) notePlainFailure(f *failure, goroutine string) {
	p := &pendingFailure{failure: f, save: f.changes[0], goroutine: goroutine, isBesideBranch: a.branches.numInBranches > 0}
	p.save.Op = protocol.SaveFailure
	a.plain.pending = slices.DeleteFunc(a.plain.pending, func(old *pendingFailure) bool { return old.step == f.step })
	a.plain.pending = append(a.plain.pending, p)
	a.plain.spend(f.step)
}

// noteCall finds the failures that a goroutine can know of. The handler knows of all. A branch knows of its own, and of
// those of the handler if it is new and was not started beside other branches.
func (p *plainFailures) noteCall(step, goroutine string) {
	for _, f := range p.pending {
		if goroutine == "" || f.goroutine == goroutine || f.goroutine == "" && !f.isBesideBranch && !p.callers[goroutine] {
			f.followedBy = append(f.followedBy, step)
		}
	}
	if goroutine != "" {
		if p.callers == nil {
			p.callers = map[string]bool{}
		}
		p.callers[goroutine] = true
	}
}

func (p *plainFailures) follow(failed, next string) {
	for _, f := range p.pending {
		if f.step == failed {
			f.followedBy = append(f.followedBy, next)
		}
	}
}

// goroutineID reads the first line of a stack trace, because the steps of different goroutines can share one context.
func goroutineID() string {
	var trace [40]byte
	id, _, _ := bytes.Cut(trace[:runtime.Stack(trace[:], false)], []byte(" ["))
	return string(id)
}

// NameOfCall returns the name under which the next call of a plain step is stored. After a failure, the code may call the
// step again. That call is a step of its own, so that a replay repeats the same sequence.
func (a *Attempt) NameOfCall(name string) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	previous, next := "", name
	for n := 2; a.plain.spent[next]; n++ {
		previous, next = next, fmt.Sprintf("%s (call %d)", name, n)
	}
	a.plain.follow(previous, next)
	return next
}

// NotePlainReplay tells NameOfCall that a plain step has returned its saved failure.
func (a *Attempt) NotePlainReplay(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.plain.spend(name)
}

// NoteInspection notes that the job's code has looked for a type in the replayed failure of a plain step, which has lost it.
func (a *Attempt) NoteInspection(name string) { a.inspected.Store(&name) }

// checkSamePath rejects a job that follows an inspection with a new step, although it has saved steps left to replay. It has
// then chosen another path than the attempt that got the original error.
func (a *Attempt) checkSamePath(next string, isNew bool) error {
	failed := a.inspected.Swap(nil)
	if failed == nil || !isNew {
		return nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, s := range a.saved {
		if s.Kind != client.StepSignal && s.Kind != client.StepRewind { // the job's code does not save these
			return a.stopLocked(mistake("the replayed failure of step %q has led to the new step %q instead of the saved ones: "+
				"errors.As does not find the original error in a replay, so inspect it inside the step's function", *failed, next))
		}
	}
	return nil
}

// saveFollowed saves the failures that the step next follows. If that step is not new, an earlier attempt has got past them
// without a saved failure. The job then continues as it has begun, and saveFollowed returns their names. The caller holds
// a.entering.
func (a *Attempt) saveFollowed(next string, isNew bool) (unsaved []string, err error) {
	var changes []plumbing.StepChange
	a.mu.Lock()
	a.plain.pending = slices.DeleteFunc(a.plain.pending, func(f *pendingFailure) bool {
		switch {
		case a.stopped != nil || !slices.Contains(f.followedBy, next):
			return false
		case isNew:
			changes, f.changes, f.isSaved = append(changes, f.save), nil, true
		default:
			unsaved = append(unsaved, f.step)
			delete(a.plain.spent, f.step)
		}
		return true
	})
	a.mu.Unlock()
	if len(changes) > 0 {
		_, err = a.change(changes...)
	}
	return unsaved, err
}
