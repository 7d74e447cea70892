package attempt

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"strings"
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
	// MayBePlain says that 0.11 or a plain step has saved the failure, so the job's code may have got the function's own error.
	MayBePlain bool
}

func (e *RunError) Error() string { return e.Text }

// TimeoutType is the RunError.Type of a function that has exceeded its time-out.
const TimeoutType = "timeout"

// maxErrorBytes limits RunError.Text.
const maxErrorBytes = 1024

// TimeoutError describes a function that has exceeded a time-out.
func TimeoutError(timeout time.Duration) RunError {
	return RunError{Type: TimeoutType, Text: fmt.Sprintf("its function exceeded the timeout of %v", timeout)}
}

// BeginRun begins a step that runs a function. If the step is saved, it returns the value or a *RunError. Otherwise the
// caller runs the function, and must then call Save, Fail or AbandonRun.
//
// BeginRun pauses the branch instead if the step's next try is not due. It also does during a graceful shutdown, because the
// function might have to be cut short.
func (b *Branch) BeginRun(name string) (value []byte, saved bool, err error) {
	return b.beginRun(name, false)
}

// AnnounceRun is BeginRun for a function that the caller has already started, because of NextIsNew.
func (b *Branch) AnnounceRun(name string) (value []byte, saved bool, err error) {
	return b.beginRun(name, true)
}

func (b *Branch) beginRun(name string, hasStarted bool) (value []byte, saved bool, err error) {
	s, err := b.enter(name, protocol.StepRun, hasStarted)
	if err != nil {
		return nil, false, err
	}
	if s != nil {
		clienthook.Of(b.d).StepOutput().Replay(name)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	switch isDue := b.tries.reach(name); {
	case s != nil:
		b.replayed[name] = s
		value, err = b.resultOf(s)
		return value, true, err
	case hasStarted:
	case b.stopped != nil: // a concurrent step has paused the attempt, and does not wait for this one
		return nil, false, b.stopped
	case !isDue:
		b.noteAwaited(name, awaitedStep{kind: protocol.StepRun})
		return nil, false, b.pause(client.ErrSuspended)
	case clienthook.Of(b.d).IsShuttingDown() && !b.failures.hasUnsaved(): // another worker would repeat the step that has failed
		return nil, false, b.pause(&postponedError{client.ErrShutdown, 0})
	}
	b.used[name] = true
	b.running++
	return nil, false, nil
}

// resultOf returns the value or the failure of a stored run. The caller holds a.mu.
func (a *Attempt) resultOf(s *savedStep) ([]byte, error) {
	if s.State != client.StepClosed {
		return s.Value, nil
	}
	a.failures.add(&failure{step: s.Name, kind: finalRun, isSaved: true, numEarlierCalls: len(a.calls)})
	return nil, &RunError{s.Key, strings.TrimSuffix(string(s.Value), finalMark), mayBePlain(&s.Step)}
}

// Save saves the value of a function that has run for the given time. It returns what is stored, which differs only if
// the step was saved before. After NextIsNew, the call of BeginRun may be omitted.
func (b *Branch) Save(name string, value []byte, ran time.Duration) ([]byte, error) {
	b.mu.Lock()
	isRunning, finished := b.used[name], b.finished
	b.mu.Unlock()
	if finished {
		return nil, errFinished
	}
	if !isRunning {
		if stored, saved, err := b.AnnounceRun(name); err != nil || saved {
			return stored, err
		}
	}
	defer func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.endRun(name, true)
	}()
	results, err := b.change(plumbing.StepChange{Op: protocol.SaveValue, Name: name, Value: value, Duration: ran})
	if err != nil || results[0].Added {
		return value, err
	}
	s, err := b.reload(name)
	if err != nil {
		return nil, err
	}
	clienthook.Of(b.d).StepOutput().Replay(name)
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.resultOf(s)
}

// FailedTry is one call of a step's function that has failed.
type FailedTry struct {
	RunError
	Err error // may ask for a delay, or reject or postpone the job, as a handler's error does
	Ran time.Duration
	// SavesFailure says that the step has tries of its own, and that its last failure is saved. It is false for a plain step.
	// Retries then replaces the job's limit, unless it is nil.
	SavesFailure bool
	Retries      *int
	HadNoTime    bool // its deadline had passed before it began, so it was not a try
}

// ErrRetrying is matched by the outcome of an attempt in which a step with SavesFailure has failed, and has a retry left.
var ErrRetrying = errors.New("the step will be retried")

type retryingError struct{ error }

func (e *retryingError) Unwrap() []error { return []error{e.error, ErrRetrying} }

// Fail ends a step whose function has failed. It returns a *RunError after the last try, and pauses the branch after any
// other. For a plain step it returns nil, and Proceed may save the failure.
func (b *Branch) Fail(name string, try FailedTry) error {
	clienthook.Of(b.d).StepOutput().Drop(name)
	a, jobsRetries := b.Attempt, b.retriesOrDefault(nil)
	f := &failure{step: name, kind: unsavedRun, err: try.Err, endedAt: time.Now()}
	f.wasLastTry = isRejection(try.Err) || try.SavesFailure && a.IsLastTry(name, try.Retries) || !try.SavesFailure && a.d.IsLastAttempt()
	stored := RunError{Type: clip(try.Type, protocol.MaxFieldBytes), Text: clip(try.Text, maxErrorBytes)}
	f.changes = []plumbing.StepChange{{Op: protocol.NoteFailure, Name: name, Key: stored.Type, Value: []byte(stored.Text), Duration: try.Ran}}

	isTry := try.SavesFailure && !try.HadNoTime && a.ctx.Err() == nil && IsFailure(try.Err)
	var isScheduled bool
	var err error
	if isTry && !f.wasLastTry && !a.isFinished() { // at once, because the other branches may take long
		isScheduled, err = a.scheduleRetry(f.changes[0], try.Err)
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	if a.endRun(name, try.SavesFailure); a.returned || err != nil { // the outcome was chosen without this step
		return cmp.Or(a.stopped, errFinished)
	}
	if try.SavesFailure && !isTry { // the code must not compensate for it
		return b.pause(fmt.Errorf("step %q: %w", name, try.Err))
	}
	if f.numEarlierCalls = len(a.calls); a.ReportsFailures {
		f.numEarlierCalls = noCall // until Proceed
	}
	if !isScheduled {
		a.failures.add(f)
	}
	switch {
	case !try.SavesFailure:
		if a.ctx.Err() == nil {
			f.plainSave = &f.changes[0]
		}
		return nil
	case f.wasLastTry:
		a.noteLastFailure()
		f.kind, f.err = finalRun, nil
		f.changes[0].Op, f.changes[0].Value = protocol.SaveFailure, []byte(stored.Text+finalMark)
		return &stored
	}
	f.err = &retryingError{fmt.Errorf("step %q: %w%s", name, try.Err, a.retryHint(try.Retries))}
	if a.stopped == nil {
		a.jobsRetries.CompareAndSwap(nil, &jobsRetries)
		a.d.LimitRetries(math.MaxInt)
	}
	return b.pause(f.err)
}

func (a *Attempt) isFinished() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.finished
}

// retryHint explains a retry to a program that has not asked for one, and may expect to catch the function's error.
func (a *Attempt) retryHint(retries *int) string {
	switch {
	case retries != nil:
		return ""
	case a.waitsAtEnd:
		return " (the job sees only the last try, as a step.FailedError)"
	}
	return " (the job sees only the last try, as step.Failed)"
}

// AbandonRun ends a step whose function was interrupted, or whose saved value the caller has stopped waiting for. Its name
// can be used again.
func (a *Attempt) AbandonRun(name string) {
	clienthook.Of(a.d).StepOutput().Drop(name)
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
	a.running--
	a.noteEnded(name)
	a.changed.Broadcast()
}
