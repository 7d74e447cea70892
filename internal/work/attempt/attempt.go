// Package attempt holds the rules by which one attempt at a job uses its steps: which steps are replayed, when the job is
// suspended, when the failure of a step becomes final, and which mistakes reject the job. Values are opaque bytes. The
// Go package step and "leasemq work" both build on it, so the rules are the same in every language.
//
// An attempt can be stopped: by a pause, a mistake, or a request that has failed. The reason then decides the
// outcome of the attempt, whatever the handler returns, and every later step returns it without doing anything.
//
// A pause is a suspension, the retry of a step, or a graceful shutdown. It lets the running functions finish and be saved.
// In a branch of a parallel, it stops the attempt only when the other branches have ended.
package attempt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/errtree"
	"github.com/leasemq/leasemq/protocol"
)

// Options are the optional settings of an attempt.
type Options struct {
	// OnWarning logs a likely bug in the job's code. args are as for slog.
	OnWarning func(message string, args ...any)
	// StepRetries, if not nil, replaces the job's limit on retries for its functions. The caller applies it.
	StepRetries *int
	// ReportsFailures says that the caller calls Proceed and Escape, so the mere beginning of a step handles no failure.
	// Only another process knows which steps it has replayed by itself, and which began before it saw a failure.
	ReportsFailures bool
}

// Attempt is one run of a handler that has declared steps. It is safe for concurrent use.
type Attempt struct {
	Options // set them before the first step
	// Root is the job's own function.
	Root *Branch

	d       *client.Delivery
	ctx     context.Context // the handler's
	decline func(why error) error
	// waitsAtEnd says that Handle waits for the running functions, so a step that pauses the attempt does not.
	waitsAtEnd bool
	// patience ends when the attempt has stopped waiting for its running functions.
	patience    context.Context
	endPatience context.CancelFunc

	// entering is held while a step begins, which may need requests. It is taken before mu.
	entering sync.Mutex
	// jobsRetries keeps the job's limit on retries once the retry of a step has lifted it.
	jobsRetries atomic.Pointer[int]

	followsOutput sync.Once

	mu       sync.Mutex
	changed  sync.Cond // running, waiting, Branch.numCalls or finished has changed, or ctx has ended
	loaded   bool
	rewinds  int
	saved    map[string]*savedStep // the stored steps that this attempt has not reached
	replayed map[string]*savedStep // those that BeginRun or ListSaved has returned
	used     map[string]bool       // the names of this attempt; true while the function of that step runs
	running  int
	calls    map[string]int // for each step, how many others were called before it
	// functions has the steps whose function is running under Handle, and whether their context was live at its start.
	functions          map[*Call]bool
	failedInGoroutines []*Call
	// waiting has the steps that may suspend the job and have not returned. numSuspending of them have nothing left to store.
	waiting       map[string]waitingStep
	numSuspending int
	awaited       map[string]awaitedStep // the steps that have paused their branches
	tries         tries
	failures      failures
	// firstNewCall is the lowest number in calls of a step that has reset the job's failures, or noCall.
	firstNewCall int
	full         bool
	pausing      error // stops the attempt when no step is busy
	stopped      error
	cancelled    string // a step whose function the job's code has cancelled
	panicked     error  // see NotePanic
	returned     bool   // the job's code has returned
	finished     bool
	reporter     reporter
}

// savedStep is a stored step, with the children that it awaits by their keys.
type savedStep struct {
	client.Step
	children map[string]*client.Step
}

// noCall is above every number in Attempt.calls.
const noCall = math.MaxInt

// postponement is how long a job waits while the broker cannot store its steps.
const postponement = 5 * time.Second

// Begin starts an attempt. ctx is the handler's context. decline returns the handler's error for a job that this worker
// cannot run, but a worker of another version perhaps can.
//
// If Begin returns an error, the handler must return it without running the job's code. That postpones the job.
func Begin(ctx context.Context, d *client.Delivery, decline func(why error) error) (*Attempt, error) {
	if !clienthook.Of(d).StepSupport().Admitted {
		return nil, postponed(errors.New("the broker admits no new jobs with steps: its disk is nearly full, " +
			"or it has used half of --limit steps"))
	}
	a := &Attempt{
		d: d, ctx: ctx, decline: decline, loaded: !d.HasSteps, firstNewCall: noCall,
		used: map[string]bool{}, replayed: map[string]*savedStep{}, waiting: map[string]waitingStep{},
	}
	a.Root = &Branch{Attempt: a}
	a.changed.L, a.calls, a.failures.answered = &a.mu, map[string]int{}, map[string]bool{}
	a.patience, a.endPatience = context.WithCancel(context.Background())
	if d.Failures > 0 { // only the steps tell how many of those count for the job, whose code may fail before its first step
		if err := a.load(); err != nil {
			return nil, err
		}
	}
	return a, nil
}

// ErrUndeclared is why a handler without steps must decline a job that has client.Delivery.HasSteps.
var ErrUndeclared = errors.New("the job has saved steps, but this worker lacks its task, or has a version without steps")

// Warn calls Options.OnWarning.
func (a *Attempt) Warn(message string, args ...any) {
	if a.OnWarning != nil {
		a.OnWarning(message, args...)
	}
}

// Finish returns the error that decides the outcome of the attempt, given the one that the job's code has returned. If
// the code has succeeded, it has handled the failures of its steps, which therefore become final.
func (a *Attempt) Finish(err error) (outcome error) {
	defer func() { a.finishOutput(outcome) }()
	a.entering.Lock()
	defer a.entering.Unlock()
	a.mu.Lock()
	a.returned = true
	if !IsFailure(err) && a.panicked != nil {
		err = a.panicked
	}
	isOverridden := a.Root.paused == nil && errors.Is(a.pausing, client.ErrSuspended) && IsFailure(err) // as in Branch.Join
	if a.pausing != nil && !isOverridden {
		_ = a.stopLocked(a.pausing)
	}
	if err == nil {
		_ = a.checkNothingOvertaken() // an error stops the attempt
	}
	a.mu.Unlock()
	if err == nil || errtree.IsOnly(err, client.ErrDuplicate) {
		_ = a.handleFailures("", true) // an error stops the attempt
	}
	a.mu.Lock()
	for name := range a.waiting {
		if err == nil { // an ack would cancel what that step waits for
			err = a.stopLocked(mistake("the job returned while step %q was still in progress: wait for it", name))
		}
	}
	a.finished = true
	a.reporter.stop()
	a.changed.Broadcast()
	stopped := a.stopped
	a.mu.Unlock()
	if err = cmp.Or(stopped, err); err == nil || !a.waitsAtEnd && !a.ReportsFailures { // it is unknown which failure has escaped
		return a.nameAwaited(err)
	}
	return a.nameAwaited(a.conclude(err, stopped != nil))
}

// Stop stops the attempt with an error for the handler, unless it is stopped already. It returns the first such error.
func (a *Attempt) Stop(err error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.stopLocked(err)
}

func (a *Attempt) stopLocked(err error) error {
	if a.finished && a.stopped == nil { // the outcome is decided
		return err
	}
	if a.stopped == nil {
		a.stopped = err
		clienthook.Of(a.d).ForceOutcome(err)
	}
	return a.stopped
}

// Reject stops the attempt because of a mistake in the job's code, which a retry would only repeat.
func (a *Attempt) Reject(format string, args ...any) error { return a.Stop(mistake(format, args...)) }

// Decline stops the attempt because a stored value does not fit this worker's code.
func (a *Attempt) Decline(why error) error { return a.Stop(a.decline(why)) }

func mistake(format string, args ...any) error { return client.ErrReject(fmt.Sprintf(format, args...)) }

// postponed returns an error with the text of why that postpones the job.
func postponed(why error) error { return &postponedError{why, postponement} }

type postponedError struct {
	error
	delay time.Duration
}

func (e *postponedError) Unwrap() []error { return []error{e.error, client.ErrPostpone(e.delay)} }

var errFinished = errors.New("a step was called after its job had returned")

// enter begins the step with a name, and returns what is stored of it, or nil. After a step that may suspend the job, the
// caller must call leave in any case. despitePause admits a step that another process began before it learned of a pause.
func (b *Branch) enter(name string, kind protocol.StepKind, despitePause bool) (*savedStep, error) {
	a := b.Attempt
	if err := b.claim(name, kind, despitePause); err != nil {
		return nil, err
	}
	a.entering.Lock()
	defer a.entering.Unlock()
	if err := a.load(); err != nil {
		return nil, err
	}
	a.mu.Lock()
	s, full := cmp.Or(a.saved[name], a.replayed[name]), a.full
	delete(a.saved, name)
	hasHandled := slices.ContainsFunc(a.failures.unhandled, func(f *failure) bool { return f.seen && (s == nil || f.kind == unsavedRun) })
	a.mu.Unlock()
	switch {
	case s != nil && protocol.StepKind(s.Kind) != kind:
		return nil, a.Decline(fmt.Errorf("step %q was saved as a %s, but is now a %s", name, s.Kind, kind))
	case s == nil && full:
		return nil, a.Reject("step %q: %s", name, protocol.JobIsFull)
	}
	if hasHandled {
		if err := a.handleFailures(name, s == nil); err != nil {
			return nil, err
		}
	}
	return s, a.checkNotLost(s)
}

// claim checks that a step may begin, and notes its name.
func (b *Branch) claim(name string, kind protocol.StepKind, despitePause bool) error {
	a := b.Attempt
	a.mu.Lock()
	defer a.mu.Unlock()
	_, used := a.used[name]
	switch err := protocol.CheckStepName(name); {
	case a.stopped != nil && !(despitePause && a.stopped == a.pausing):
		return a.stopped
	case a.returned:
		return cmp.Or(a.stopped, errFinished)
	case b.pauseOfBranch() != nil:
		return b.pauseOfBranch()
	case err != nil:
		return a.stopLocked(mistake("%.40q: %v", name, err))
	case used:
		return a.stopLocked(mistake("the step name %q is used twice: give each step its own name, and number them in a loop", name))
	}
	if kind != protocol.StepRun && kind != protocol.StepSend {
		if err := b.noteWaiting(name, kind); err != nil {
			return err
		}
	}
	a.used[name] = false
	a.noteCall(name)
	a.failures.remove(name) // the code tries the step again
	a.failures.noteBegun(name)
	for _, f := range a.failures.unhandled {
		f.seen = f.seen || !a.ReportsFailures && !a.waitsAtEnd // otherwise Proceed or BeginCall knows better
	}
	return nil
}

// noteCall needs a.mu.
func (a *Attempt) noteCall(name string) {
	if _, ok := a.calls[name]; !ok {
		a.calls[name] = len(a.calls)
	}
}

// isOver needs a.mu.
func (a *Attempt) isOver() bool { return a.stopped != nil || a.returned }

// ErrPausing is the error of BeginRun and Fail, outside Handle, if they pause the attempt. The caller must call AwaitPause.
var ErrPausing = errors.New("the attempt pauses when its running functions have ended")

// pause stops a branch of a parallel, or begins to stop the attempt. The caller holds b.mu.
func (b *Branch) pause(why error) error {
	if b.stopped != nil {
		return b.stopped
	}
	b = b.owner()
	b.paused, b.pausing = moreUrgent(b.paused, why), moreUrgent(b.pausing, why)
	switch {
	case b.parent != nil:
		return b.paused
	case !b.waitsAtEnd:
		return ErrPausing
	case b.running > 0:
		go b.limitPause()
	}
	return b.stopLocked(b.pausing)
}

// AwaitPause waits until the running functions have been saved, and then stops the attempt. Other steps can begin
// meanwhile, because their error would end the job's code, and with it those functions.
func (a *Attempt) AwaitPause() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.awaitIdle()
	return a.stopLocked(a.pausing)
}

func (a *Attempt) wake() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.changed.Broadcast()
}

// NextIsNew reports whether BeginRun would now do nothing but note the name of its step. A caller for whom the call is
// expensive may then run the function at once, if it checks itself that the name is unused, was never abandoned,
// and was not in ListSaved. The step then has no failed tries.
func (a *Attempt) NextIsNew() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.loaded && len(a.saved) == 0 && a.tries.numUnreached == 0 && !a.full && a.stopped == nil && a.pausing == nil && !clienthook.Of(a.d).IsShuttingDown() &&
		!slices.ContainsFunc(a.failures.unhandled, func(f *failure) bool { return f.changes != nil })
}
