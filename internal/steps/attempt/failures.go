package attempt

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// This file follows what the job's code does with the failures of its steps.
//
// The code has handled a failure if it begins another step or succeeds. The failure then becomes final, so that every replay
// takes the same branch. If the failure escapes instead, a retry of the dead job may repeat the step.

type failureKind uint8

const (
	unsavedRun   failureKind = iota // the function runs again in the next attempt
	finalRun                        // the last try of a step that saves its failure
	deadChildren                    // a retry of the job retries them
	goneChildren                    // a child is cancelled or dropped, or is done without a result
	timedOutStep
	misfitSignal
)

// failure is the failure of one step in this attempt, whether it is new or replayed.
type failure struct {
	step    string
	kind    failureKind
	changes []client.StepChange // to be stored when the failure is handled
	err     error               // what a Go function has got from the step
	escaped bool                // see Attempt.Escape
	handled bool
	nextAt  int // if handled: the index in failures.begun of the step that followed

	// These fields describe the moment at which a function failed.
	wasLastTry bool
	isRepeated bool // the job's earlier failures still counted
}

// failures holds the failures of one attempt.
type failures struct {
	all       []*failure // oldest first, at most one per step
	unhandled []*failure
	begun     []string // the steps since the first failure
}

func (fs *failures) add(f *failure) {
	fs.remove(f.step)
	fs.all, fs.unhandled = append(fs.all, f), append(fs.unhandled, f)
}

func (fs *failures) remove(step string) {
	ofStep := func(f *failure) bool { return f.step == step }
	fs.all, fs.unhandled = slices.DeleteFunc(fs.all, ofStep), slices.DeleteFunc(fs.unhandled, ofStep)
}

// find returns the failure of a step, or an unused one.
func (fs *failures) find(step string) *failure {
	for _, f := range slices.Backward(fs.all) {
		if f.step == step {
			return f
		}
	}
	return new(failure)
}

func (fs *failures) hasUnsaved() bool {
	return slices.ContainsFunc(fs.all, func(f *failure) bool { return f.kind == unsavedRun })
}

func (fs *failures) noteBegun(step string) {
	if n := len(fs.begun); len(fs.all) > 0 && (n == 0 || fs.begun[n-1] != step) {
		fs.begun = append(fs.begun, step)
	}
}

func (a *Attempt) addFailure(f *failure) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.failures.add(f)
}

// Misfit reports that a step which is done fails all the same: the signal of a wait has the wrong type, or a child of a
// gather has no result.
func (a *Attempt) Misfit(name string, isSignal bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f := &failure{step: name, kind: goneChildren, changes: a.failures.find(name).changes}
	if isSignal {
		f.kind = misfitSignal
	}
	a.failures.add(f)
}

// Raise returns err, which a Go function gets for the failure of a step. Finish looks for it in that function's error.
func (a *Attempt) Raise(name string, err error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.failures.find(name).err = err
	return err
}

// Escape reports that the error with which the job's code has ended comes from the failure of a step.
func (a *Attempt) Escape(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.failures.find(name).escaped = true
}

// Proceed reports that the job's code begins the step next after it has seen the failures of the given steps; see
// Options.ReportsFailures.
func (a *Attempt) Proceed(next string, failed []string) error {
	a.entering.Lock()
	defer a.entering.Unlock()
	return a.handleFailures(next, func(f *failure) bool { return slices.Contains(failed, f.step) })
}

// handleFailures makes failures final, because the job's code begins the step next, or has succeeded if that is empty. If an
// operator has retried a child meanwhile, the job starts again instead. The caller holds a.entering.
func (a *Attempt) handleFailures(next string, selects func(*failure) bool) error {
	a.mu.Lock()
	fs, stopped := &a.failures, a.stopped
	var handled []failure
	fs.noteBegun(next)
	fs.unhandled = slices.DeleteFunc(fs.unhandled, func(f *failure) bool {
		if f.handled = stopped == nil && selects(f); f.handled {
			handled, f.changes, f.nextAt = append(handled, *f), nil, len(fs.begun)-1
		}
		return f.handled
	})
	a.mu.Unlock()

	var changes []client.StepChange
	for _, f := range handled {
		if f.kind != unsavedRun {
			changes = append(changes, f.changes...)
		} else if next != "" {
			a.Warn("a job has continued after the failure of a step that is not saved, so that step can run again",
				"failed_step", f.step, "next_step", next, "hint", "give the step retries of its own: "+
					"step.options(retries=N).run or step_retries in Python, step.Try or task.StepRetries in Go")
			a.tryChange(f.changes)
		}
	}
	if len(changes) == 0 {
		return stopped
	}
	results, err := a.change(changes...)
	if slices.ContainsFunc(results, func(r protocol.StepResult) bool { return r.State != protocol.StepClosed }) {
		return a.Stop(client.ErrSuspended)
	}
	return err
}

func everyFailure(*failure) bool { return true }

// causes reports whether the outcome of an attempt comes from the failure.
func (f *failure) causes(outcome error, isStopped bool) bool {
	if f.err != nil && errors.Is(outcome, f.err) {
		return true
	}
	return !isStopped && (f.escaped || f.kind == unsavedRun && strings.HasSuffix(outcome.Error(), ": "+f.err.Error())) // wrapped with %v
}

// conclude stores what the failures mean for later attempts, and returns the outcome with advice for the operator.
func (a *Attempt) conclude(outcome error, isStopped bool) error {
	isDead := !isStopped && isRejection(outcome)
	var cause, latest failure
	var changes, marks []client.StepChange
	a.mu.Lock()
	for _, f := range a.failures.all {
		causes := f.causes(outcome, isStopped)
		isUnstored := f.kind == finalRun && f.changes != nil
		switch {
		case isUnstored && isDead: // a retry of the job gives the step new tries
			f.changes[0].Op = protocol.NoteFailure
			fallthrough
		case isUnstored, f.kind == unsavedRun && causes:
			changes = append(changes, f.changes...)
		case causes && isDead && !f.handled:
			marks = append(marks, client.StepChange{Op: protocol.MarkUncaught, Name: f.step})
		}
		if f.escaped = causes || isUnstored && isDead; causes {
			cause = *f
		} else if f.kind != unsavedRun {
			latest = *f
		}
	}
	begun := a.failures.begun
	a.mu.Unlock()

	if cause.step == "" {
		cause = latest
	} else if cause.kind == unsavedRun && !isDead { // the steps that were saved since do not give it new retries
		if cause.wasLastTry {
			a.d.LimitRetries(0)
		} else if cause.isRepeated {
			marks = append(marks, client.StepChange{Op: protocol.RestoreFailures, Name: cause.step})
		}
	}
	a.tryChange(append(changes, marks...)) // a new step would undo the marks
	switch {
	case cause.step == "" || isStopped || !IsFailure(outcome) || !a.d.HasStepRecovery:
	case isDead, (cause.escaped || !cause.handled) && a.d.IsLastAttempt():
		return cause.advise(outcome, begun)
	}
	return outcome
}

const (
	retryAdvice    = "resume the job with dlq retry"
	fromStepAdvice = retryAdvice + " --from-step"
	// The broker keeps 255 bytes of an error, which include its place in the code.
	maxAdvisedBytes, minReasonBytes = 225, 80
	maxNameBytes, maxNamedSteps     = 30, 3
)

// advise adds the remedy to the error of a job that is dead after the failure.
func (f *failure) advise(outcome error, begun []string) error {
	what := fmt.Sprintf("step %q failed", clip(f.step, maxNameBytes))
	if f.kind == timedOutStep {
		what = fmt.Sprintf("step %q timed out", clip(f.step, maxNameBytes))
	}
	var advice string
	switch {
	case f.handled:
		advice = fmt.Sprintf("%s and %s followed: %s", what, listSteps(begun[f.nextAt:]), fromStepAdvice)
	case f.kind == unsavedRun:
		return outcome
	case f.kind == deadChildren: // the error of the child matters more, and may have advice of its own
		if strings.Contains(outcome.Error(), retryAdvice) {
			return outcome
		}
		return &advisedError{outcome, outcome.Error() + "; " + retryAdvice}
	case !f.escaped:
		advice = what + ": " + fromStepAdvice
	case f.kind == goneChildren:
		advice = fromStepAdvice
	case f.kind == misfitSignal:
		advice = "send the signal again, and " + retryAdvice
	default:
		advice = retryAdvice
	}
	return &advisedError{outcome, clip(outcome.Error(), max(maxAdvisedBytes-len(advice), minReasonBytes)) + "; " + advice}
}

func listSteps(names []string) string {
	var list []string
	for _, name := range names[:min(len(names), maxNamedSteps)] {
		list = append(list, strconv.Quote(clip(name, maxNameBytes)))
	}
	if len(names) > maxNamedSteps {
		list = append(list, "...")
	}
	return strings.Join(list, ", ")
}

type advisedError struct {
	error
	text string
}

func (e *advisedError) Error() string { return e.text }
func (e *advisedError) Unwrap() error { return e.error }

// clip returns at most the first n bytes of text, as valid UTF-8.
func clip(text string, n int) string { return strings.ToValidUTF8(text[:min(len(text), n)], "") }

// IsFailure reports whether a handler's error fails or rejects its job.
func IsFailure(err error) bool {
	return err != nil && !isAny(err, client.ErrSuspended, client.ErrDuplicate) && !errors.As(err, new(client.ErrPostpone))
}

func isRejection(err error) bool { return IsFailure(err) && errors.As(err, new(client.ErrReject)) }
