package attempt

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/errtree"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/repair"
	"github.com/leasemq/leasemq/protocol"
)

// This file follows what the job's code does with the failures of its steps.
//
// The code has handled a failure if it begins a new step or succeeds. The failure then becomes final, so that every replay
// takes the same branch. If the failure escapes instead, a retry of the dead job may repeat the step.

type failureKind uint8

const (
	unsavedRun   failureKind = iota // the function runs again in the next attempt, unless it isSaved
	finalRun                        // the last try of a step that saves its failure
	deadChildren                    // a retry of the job retries them
	goneChildren                    // a child is cancelled or dropped, or is done without a result
	timedOutStep
	misfitSignal
)

// failure is the failure of one step in this attempt, whether it is new or replayed.
type failure struct {
	step     string
	kind     failureKind
	changes  []plumbing.StepChange // to be stored when the failure is handled
	err      error                 // what a Go function has got from the step
	raisedIn *Branch               // where it has got that
	escaped  bool                  // see Attempt.Escape
	seen     bool                  // the code has begun a step since, perhaps only to replay it in another branch
	handled  bool
	isSaved  bool             // the failure of a function is replayed, or a later step has saved it
	nextAt   int              // if handled: the index in failures.begun of the step that followed
	child    client.MessageID // a dead child that a mere retry cannot resume
	signal   string           // of a wait that has timed out

	plainSave *plumbing.StepChange // saves the failure of a plain step

	endedAt time.Time // of a function that has failed in this attempt

	numEarlierCalls int  // the steps that the job's code had called when it saw the failure
	wasLastTry      bool // at the moment at which the function failed
}

// failures holds the failures of one attempt.
type failures struct {
	all       []*failure // oldest first, at most one per step
	unhandled []*failure
	begun     []string     // the steps since the first failure
	stored    []storedSpan // the steps of earlier attempts, in their order
	// replayFirst has the stored steps that may cancel a branch, or show that the code has reacted: those from the first
	// failure on. It omits answered waits, and open steps, which would suspend the job before another branch has had its turn.
	replayFirst []string
	// order has the stored steps that are not open. Each failure follows the steps that were stored before it ended.
	order       []string
	hasSavedRun bool            // the failure of a function is stored
	mayBePlain  bool            // the function mayBePlain accepts one of those
	afterPlain  []string        // the steps that were stored after it, and have not failed
	plainAhead  []string        // the failures that it accepts, until passRaised removes them
	answered    map[string]bool // the signals whose latest wait has got one
}

type storedSpan struct {
	name         string
	added, ended time.Time
}

// noteStored takes in the steps of earlier attempts.
func (fs *failures) noteStored(steps []client.Step) {
	hasFailed := map[string]bool{} // a child has the name of its step
	for i := range steps {
		if s := &steps[i]; s.State != client.StepDone && s.State != client.StepOpen {
			hasFailed[s.Name] = true
		}
	}
	followsFailure, placedAt := false, make(map[string]time.Time, len(steps))
	for i := range steps {
		s := &steps[i]
		if s.Kind == client.StepChild || s.Kind == client.StepSignal || s.Kind == client.StepRewind {
			continue
		}
		fs.stored = append(fs.stored, storedSpan{s.Name, s.AddedAt, s.EndedAt})
		if fs.mayBePlain && !hasFailed[s.Name] {
			fs.afterPlain = append(fs.afterPlain, s.Name)
		}
		if mayBePlain(s) {
			fs.mayBePlain, fs.plainAhead = true, append(fs.plainAhead, s.Name)
		}
		followsFailure = followsFailure || hasFailed[s.Name]
		if s.State == client.StepOpen {
			continue
		}
		if followsFailure && (s.Kind != client.StepWait || hasFailed[s.Name]) {
			fs.replayFirst = append(fs.replayFirst, s.Name)
		}
		fs.hasSavedRun = fs.hasSavedRun || s.Kind == client.StepRun && hasFailed[s.Name]
		fs.order, placedAt[s.Name] = append(fs.order, s.Name), s.AddedAt
		if hasFailed[s.Name] && s.EndedAt.After(s.AddedAt) {
			placedAt[s.Name] = s.EndedAt
		}
	}
	if followsFailure {
		slices.SortStableFunc(fs.order, func(a, b string) int { return placedAt[a].Compare(placedAt[b]) })
	}
}

// followers returns the first steps that have followed a failure, in this attempt or an earlier one. A replay may skip a
// compensation that has happened, so the stored steps count too. A step is in another branch if it was stored before
// the failure, or if the code has called it without knowing of the failure. The caller holds a.mu.
func (a *Attempt) followers(f *failure) (names []string) {
	fs := &a.failures
	if i := slices.IndexFunc(fs.stored, func(s storedSpan) bool { return s.name == f.step }); i >= 0 && f.kind != deadChildren {
		for _, s := range fs.stored[i+1:] {
			call, wasCalled := a.calls[s.name]
			isParallel := s.added.Before(fs.stored[i].ended) || wasCalled && call < f.numEarlierCalls
			if f.kind == finalRun || !isParallel { // the broker keeps a saved failure that any step follows
				names = append(names, s.name)
			}
			if len(names) > maxNamedSteps {
				break
			}
		}
	}
	if names == nil && f.handled {
		return fs.begun[f.nextAt:]
	}
	return names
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
	return slices.ContainsFunc(fs.all, func(f *failure) bool { return f.kind == unsavedRun && !f.isSaved })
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

// Escape reports that the error with which the job's code has ended comes from the failure of a step.
func (a *Attempt) Escape(name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.failures.find(name).escaped = true
}

// Proceed reports that the job's code begins the step next after it has seen the failures of the given steps; see
// Options.ReportsFailures. It saves the failures of the plain steps in save, except for those that it returns.
func (a *Attempt) Proceed(next string, failed, save []string) (unsaved []string, err error) {
	a.entering.Lock()
	defer a.entering.Unlock()
	if err := a.load(); err != nil {
		return nil, err
	}
	a.mu.Lock()
	for _, name := range failed {
		f := a.failures.find(name)
		f.seen, f.numEarlierCalls = true, min(f.numEarlierCalls, len(a.calls))
	}
	isNew := a.saved[next] == nil && a.replayed[next] == nil
	a.mu.Unlock()
	if unsaved, err = a.savePlainFailures(save, isNew); err != nil {
		return nil, err
	}
	return unsaved, a.handleFailures(next, isNew)
}

// handleFailures makes failures final, because the job's code begins the step next, or has succeeded if that is empty. If an
// operator has retried a child meanwhile, the job starts again instead. The caller holds a.entering.
func (a *Attempt) handleFailures(next string, isNew bool) error {
	a.mu.Lock()
	fs, stopped := &a.failures, a.stopped
	var handled []failure
	fs.noteBegun(next)
	fs.unhandled = slices.DeleteFunc(fs.unhandled, func(f *failure) bool {
		if f.handled = stopped == nil && (next == "" || f.seen && (isNew || f.kind == unsavedRun)); f.handled {
			handled, f.changes, f.nextAt = append(handled, *f), nil, len(fs.begun)-1
		}
		return f.handled
	})
	a.mu.Unlock()

	var changes []plumbing.StepChange
	for _, f := range handled {
		if f.kind != unsavedRun {
			changes = append(changes, f.changes...)
		} else if next != "" && !f.isSaved {
			a.Warn("a job has continued after the failure of a step that is not saved, so that step can run again",
				"failed_step", f.step, "next_step", next, "hint", "give the step its own retries and timeout, "+
					"as with step.options(...).run or step_retries in Python")
			a.tryChange(f.changes)
		}
	}
	if len(changes) == 0 {
		return stopped
	}
	results, err := a.change(changes...)
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, r := range results {
		if r.State != protocol.StepClosed {
			err = a.stopLocked(client.ErrSuspended)
			if changes[i].Op == protocol.CloseChild {
				a.noteAwaited(changes[i].Name, awaitedStep{kind: protocol.StepGather})
			}
		}
	}
	return err
}

// causes reports whether the outcome of an attempt comes from the failure.
func (f *failure) causes(outcome error, isStopped bool) bool {
	return f.err != nil && errors.Is(outcome, f.err) || !isStopped && f.escaped
}

// conclude stores what the failures mean for later attempts, and returns the outcome with advice for the operator.
func (a *Attempt) conclude(outcome error, isStopped bool) error {
	isDead := !isStopped && isRejection(outcome)
	a.mu.Lock()
	var cause failure
	for _, f := range a.failures.all {
		if f.escaped = f.causes(outcome, isStopped); f.escaped || !cause.escaped && !f.handled && f.kind != unsavedRun {
			cause = *f
		}
	}
	followers := a.followers(&cause)
	hasAdvanced := a.firstNewCall < cause.numEarlierCalls
	timeOut := a.failures.lastUnansweredWait()
	changes := a.lastChanges(isDead, isDead && cause.escaped && followers == nil)
	a.mu.Unlock()

	// The steps that react to a failure give it no new retries. An earlier or a parallel step does, because the job's
	// failures may have been those of that step.
	if cause.escaped && cause.usesJobsRetries() && !isDead && !hasAdvanced {
		if cause.wasLastTry {
			a.d.LimitRetries(0)
		} else if a.d.Failures > 0 {
			changes = append(changes, plumbing.StepChange{Op: protocol.RestoreFailures, Name: cause.step})
		}
	}
	a.tryChange(changes)
	switch {
	case isStopped || !IsFailure(outcome):
	case cause.step == "", !cause.escaped && followers != nil:
		if isDead && timeOut != "" { // the job has gone on, so only the operator can tell whether that is the cause
			return &advisedError{outcome, fmt.Sprintf(keptTimeOutAdvice, outcome, clip(timeOut, maxNameBytes))}
		}
	case isDead, a.d.IsLastAttempt():
		return cause.advise(outcome, followers, isDead)
	}
	return outcome
}

// lastUnansweredWait returns the latest wait that has timed out, unless a later one has got that signal.
func (fs *failures) lastUnansweredWait() string {
	for _, f := range slices.Backward(fs.all) {
		if f.signal != "" && !fs.answered[f.signal] {
			return f.step
		}
	}
	return ""
}

// lastChanges returns what an attempt that has not succeeded must still store. If the job dies of a failure that isUncaught,
// the failures of its other branches are uncaught too, so that one retry repeats them all. The caller holds a.mu.
func (a *Attempt) lastChanges(isDead, isUncaught bool) (changes []plumbing.StepChange) {
	for _, f := range a.failures.unhandled {
		switch {
		case f.isUnstored():
			if changes = append(changes, f.changes[0]); isDead { // a retry of the job gives the step new tries
				note := &changes[len(changes)-1]
				note.Op, note.Value = protocol.NoteFailure, bytes.TrimSuffix(note.Value, []byte(finalMark))
			}
		case f.kind == unsavedRun && f.escaped:
			changes = append(changes, f.changes...)
		case f.kind != unsavedRun && isUncaught && a.followers(f) == nil:
			changes = append(changes, plumbing.StepChange{Op: protocol.MarkUncaught, Name: f.step})
		}
	}
	return changes
}

func (f *failure) usesJobsRetries() bool { return f.kind == unsavedRun || f.isSaved }

func (f *failure) isUnstored() bool { return f.kind == finalRun && f.changes != nil }

const (
	keptTimeOutAdvice = "%v; dlq retry keeps the timeout of step %q: to wait again, add --from-step"

	// The broker keeps 255 bytes of an error, which include its place in the code.
	maxAdvisedBytes, minReasonBytes = 225, 80
	maxNameBytes, maxNamedSteps     = 30, 3
)

// advise adds the remedy to the error of a job that is dead after the failure.
func (f *failure) advise(outcome error, followers []string, isRejected bool) error {
	what := fmt.Sprintf("step %q failed", clip(f.step, maxNameBytes))
	if f.kind == timedOutStep {
		what = fmt.Sprintf("step %q timed out", clip(f.step, maxNameBytes))
	}
	fromThisStep := repair.FromStep
	if len(f.step) <= maxNameBytes {
		fromThisStep += " " + strconv.Quote(f.step)
	}
	reason, advice := outcome.Error(), repair.Retry
	switch {
	case followers != nil:
		advice = fmt.Sprintf("%s and %s followed: %s", what, listSteps(followers), repair.FromStep)
	case f.kind == unsavedRun:
		return outcome
	case f.kind == deadChildren && f.child != client.MessageID{}:
		reason, _, _ = strings.Cut(reason, "; ") // the child's own advice would be wrong for this job
		advice = fmt.Sprintf("%s%s first, and then %s", repair.ChildFirst, f.child, repair.Retry)
	case f.kind == deadChildren && repair.Read(reason).Retry:
		return outcome
	case f.kind == deadChildren, f.isUnstored() && isRejected:
	case !f.escaped || !isRejected:
		advice = what + ": " + fromThisStep
	case f.kind == goneChildren:
		advice = fromThisStep
	case f.kind == misfitSignal:
		advice = repair.SignalAgain
	}
	if f.escaped && advice != repair.Retry { // an operator would not guess this remedy
		reason = clip(reason, max(maxAdvisedBytes-len(advice), minReasonBytes))
	}
	return &advisedError{outcome, reason + "; " + advice}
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
	return err != nil && !errors.Is(err, client.ErrSuspended) && !errtree.IsOnly(err, client.ErrDuplicate) && !errors.As(err, new(client.ErrPostpone))
}

func isRejection(err error) bool { return IsFailure(err) && errors.As(err, new(client.ErrReject)) }
