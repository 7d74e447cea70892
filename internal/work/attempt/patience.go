package attempt

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// This file limits how long a failure waits for the functions of parallel steps. Such a function may depend on the one
// that has failed, and then never ends.

const (
	// WaitCheckInterval is the time between two calls of ShouldStopWaiting.
	WaitCheckInterval = time.Second
	warnOfWaitAfter   = time.Minute
)

// ShouldStopWaiting reports whether the job has stalled during a wait for its running functions. It logs a long wait.
// mayCompensate says that the job's code will get a saved failure after the wait. A stall does not end such a wait, because
// the code could not undo a function that is still running.
func (a *Attempt) ShouldStopWaiting(began time.Time, mayCompensate bool) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if mayCompensate {
		a.warnOfLongWait(began)
		return false
	}
	return a.shouldStopWaiting(began)
}

// warnOfLongWait needs a.mu.
func (a *Attempt) warnOfLongWait(began time.Time) {
	if time.Since(began) >= warnOfWaitAfter && a.mayLimitWait() {
		a.Warn("an attempt has waited for parallel steps for a minute", "running", a.listRunning(),
			"hint", "if steps depend on each other, merge them into one step")
	}
}

// mayLimitWait needs a.mu. A suspension lets the running functions finish, however long they take.
func (a *Attempt) mayLimitWait() bool {
	return !a.finished && !errors.Is(a.pausing, client.ErrSuspended)
}

// shouldStopWaiting needs a.mu.
func (a *Attempt) shouldStopWaiting(began time.Time) bool {
	if !a.mayLimitWait() {
		return false
	}
	if a.patience.Err() != nil {
		return true
	}
	a.warnOfLongWait(began)
	if a.pausing != nil && !IsFailure(a.pausing) { // a shutdown or a postponement must not cut healthy steps short
		return false
	}
	if at := clienthook.Of(a.d).StallsAt(began); at.IsZero() || time.Now().Before(at) {
		return false
	}
	a.Warn("an attempt no longer waits for parallel steps that have made no progress for --stalled-after", "running", a.listRunning())
	return true
}

// listRunning needs a.mu.
func (a *Attempt) listRunning() string {
	var names []string
	for name, isRunning := range a.used {
		if isRunning {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return listSteps(names)
}

// awaitIdle waits until no function is running, and no waiting step is being stored. If the job stalls meanwhile,
// awaitIdle cancels the functions instead. The caller holds a.mu.
func (a *Attempt) awaitIdle() {
	isBusy := func() bool {
		return (a.running > 0 || len(a.waiting) > a.numSuspending) && !a.finished && a.ctx.Err() == nil
	}
	if !isBusy() {
		return
	}
	defer context.AfterFunc(a.ctx, a.wake)()
	for began := time.Now(); isBusy(); a.awaitChange(WaitCheckInterval) {
		if a.shouldStopWaiting(began) {
			a.endPatience()
			return
		}
	}
}

// limitPause cancels the functions of a paused Go handler if they stall. The handler may be waiting for them, and would
// then never return to Handle.
func (a *Attempt) limitPause() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.awaitIdle()
}

// awaitChange waits for a.changed, but at most for limit. The caller holds a.mu.
func (a *Attempt) awaitChange(limit time.Duration) {
	timer := time.AfterFunc(limit, a.wake)
	defer timer.Stop()
	a.changed.Wait()
}
