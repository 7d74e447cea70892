package attempt

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// This file has the steps that run a function.

// RunError is the failure of a function as it is stored. As the error of a method, it is the final failure of a step, and
// has not stopped the attempt.
type RunError struct {
	Type string // the name of the error's type, or TimeoutType
	Text string
}

func (e *RunError) Error() string { return e.Text }

// TimeoutType is the RunError.Type of a function that has exceeded its time-out.
const TimeoutType = "timeout"

// maxErrorBytes limits RunError.Text.
const maxErrorBytes = 1024

// TimeoutError describes a function that has exceeded a time-out.
func TimeoutError(timeout time.Duration) RunError {
	return RunError{TimeoutType, fmt.Sprintf("its function exceeded the timeout of %v", timeout)}
}

// BeginRun begins a step that runs a function. If the step is saved, it returns the value or a *RunError. Otherwise the
// caller runs the function, and must then call Save, Fail or AbandonRun.
//
// During a graceful shutdown, BeginRun pauses the attempt instead, because the function might have to be cut short.
func (a *Attempt) BeginRun(name string) (value []byte, saved bool, err error) {
	return a.beginRun(name, false)
}

// AnnounceRun is BeginRun for a function that the caller has already started, because of NextIsNew.
func (a *Attempt) AnnounceRun(name string) (value []byte, saved bool, err error) {
	return a.beginRun(name, true)
}

func (a *Attempt) beginRun(name string, hasStarted bool) (value []byte, saved bool, err error) {
	s, err := a.enter(name, protocol.StepRun, hasStarted)
	if err != nil {
		return nil, false, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case s != nil:
		a.replayed[name] = s
		value, err = a.resultOf(s)
		return value, true, err
	case hasStarted:
	case a.stopped != nil: // a concurrent step has paused the attempt, and does not wait for this one
		return nil, false, a.stopped
	case clienthook.Of(a.d).IsShuttingDown() && !a.failures.hasUnsaved(): // another worker would repeat the step that has failed
		return nil, false, a.pause(&postponedError{client.ErrShutdown, 0})
	}
	a.used[name] = true
	a.running++
	return nil, false, nil
}

// resultOf returns the value or the failure of a stored run. The caller holds a.mu.
func (a *Attempt) resultOf(s *savedStep) ([]byte, error) {
	if s.State != client.StepClosed {
		return s.Value, nil
	}
	a.failures.add(&failure{step: s.Name, kind: finalRun, isSaved: true, numEarlierCalls: len(a.branches.calls)})
	return nil, &RunError{s.Key, string(s.Value)}
}

// Save saves the value of a function that has run for the given time. It returns what is stored, which differs only if
// the step was saved before. After NextIsNew, the call of BeginRun may be omitted.
func (a *Attempt) Save(name string, value []byte, ran time.Duration) ([]byte, error) {
	a.mu.Lock()
	isRunning, finished := a.used[name], a.finished
	a.mu.Unlock()
	if finished {
		return nil, errFinished
	}
	if !isRunning {
		if stored, saved, err := a.AnnounceRun(name); err != nil || saved {
			return stored, err
		}
	}
	defer func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.endRun(name, true)
	}()
	results, err := a.change(plumbing.StepChange{Op: protocol.SaveValue, Name: name, Value: value, Duration: ran})
	if err != nil || results[0].Added {
		return value, err
	}
	s, err := a.reload(name)
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.resultOf(s)
}

// FailedTry is one call of a step's function that has failed.
type FailedTry struct {
	RunError
	Err error // may ask for a delay, or reject or postpone the job, as a handler's error does
	Ran time.Duration
	// SavesFailure says that the step has tries of its own, and that its last failure is saved. Retries then replaces the
	// job's limit, unless it is nil.
	SavesFailure bool
	Retries      *int
	HadNoTime    bool // its deadline had passed before it began, so it was not a try

	goroutine    string
	wasCancelled bool
}

// ErrRetrying is matched by the outcome of an attempt in which a step with SavesFailure has failed, and has a retry left.
var ErrRetrying = errors.New("the step will be retried")

type retryingError struct{ error }

func (e *retryingError) Unwrap() []error { return []error{e.error, ErrRetrying} }

// Fail ends a step whose function has failed. Without SavesFailure, it returns nil, and a later step may save the failure.
// Otherwise it returns a *RunError after the last try, and pauses the attempt after any other.
func (a *Attempt) Fail(name string, try FailedTry) error {
	f := &failure{step: name, kind: unsavedRun, err: try.Err, wasLastTry: isRejection(try.Err) || a.IsLastTry(try.Retries)}
	stored := RunError{clip(try.Type, protocol.MaxFieldBytes), clip(try.Text, maxErrorBytes)}
	f.changes = []plumbing.StepChange{{Op: protocol.NoteFailure, Name: name, Key: stored.Type, Value: []byte(stored.Text), Duration: try.Ran}}

	a.mu.Lock()
	defer a.mu.Unlock()
	if a.endRun(name, try.SavesFailure); a.returned { // the job's code has chosen its outcome without this step
		return cmp.Or(a.stopped, errFinished)
	}
	if try.SavesFailure && (try.HadNoTime || a.ctx.Err() != nil || !IsFailure(try.Err)) { // the code must not compensate for it
		return a.pause(fmt.Errorf("step %q: %w", name, try.Err))
	}
	if f.numEarlierCalls = len(a.branches.calls); a.ReportsFailures {
		f.numEarlierCalls = noCall // until Proceed
	}
	switch a.failures.add(f); {
	case !try.SavesFailure:
		if a.canSavePlainFailure(&try) {
			a.notePlainFailure(f, try.goroutine)
		}
		return nil
	case f.wasLastTry:
		f.kind, f.err, f.changes[0].Op = finalRun, nil, protocol.SaveFailure
		return &stored
	}
	f.err = &retryingError{fmt.Errorf("step %q: %w", name, try.Err)}
	if a.stopped == nil {
		a.d.LimitRetries(math.MaxInt)
		a.pausing = f.err // it overrides a suspension, which would delay the retry and not count the try
	}
	return a.pause(f.err)
}

// IsLastTry reports whether a failure now is the last one of a step. retries is nil if the step has those of its task.
func (a *Attempt) IsLastTry(retries *int) bool {
	if retries == nil {
		return a.d.IsLastAttempt()
	}
	return clienthook.Of(a.d).IsLastAttemptWith(*retries)
}

// Tries returns what decides whether a try of a step is its last: the job's failures that still count, and whether one
// more reaches the group's limit.
func (a *Attempt) Tries() (failures int, isAtGroupLimit bool) {
	isAtGroupLimit = clienthook.Of(a.d).IsLastAttemptWith(math.MaxInt)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.firstNewCall != noCall {
		return 0, isAtGroupLimit
	}
	return a.d.Failures, isAtGroupLimit
}

// SetRetries makes client.Delivery.IsLastAttempt follow the limit of a running function.
func (a *Attempt) SetRetries(name string, retries int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.returned {
		return
	}
	if a.ownRetries == nil {
		a.ownRetries = map[string]int{}
		clienthook.Of(a.d).FollowStepRetries(a.runningRetries)
	}
	a.ownRetries[name] = retries
}

// runningRetries returns the highest limit of the running functions, if each has one. A Delivery cannot tell which of
// them is asking.
func (a *Attempt) runningRetries() (highest int, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, n := range a.ownRetries {
		highest = max(highest, n)
	}
	return highest, a.running > 0 && len(a.ownRetries) == a.running && !a.returned
}

// AbandonRun ends a step whose function was interrupted, or whose saved value the caller has stopped waiting for. Its name
// can be used again.
func (a *Attempt) AbandonRun(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.endRun(name, false)
}

// endRun needs a.mu.
func (a *Attempt) endRun(name string, keepName bool) {
	if a.replayed[name] != nil {
		delete(a.used, name)
	}
	if !a.used[name] {
		return
	}
	if a.used[name] = false; !keepName {
		delete(a.used, name)
	}
	delete(a.ownRetries, name)
	a.running--
	a.changed.Broadcast()
}
