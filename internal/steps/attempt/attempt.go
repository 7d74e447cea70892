// Package attempt holds the rules by which one attempt at a job uses its steps: which steps are replayed, when the job is
// suspended, when the failure of a child becomes final, and which mistakes reject the job. Values are opaque bytes. The
// Go package step and "leasemq work" both build on it, so the rules are the same in every language.
//
// An attempt can be stopped: by a suspension, a mistake, or a request that has failed. The reason then decides the
// outcome of the attempt, whatever the handler returns, and every later step returns it without doing anything.
package attempt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// Attempt is one run of a handler that has declared steps. It is safe for concurrent use.
type Attempt struct {
	d       *client.Delivery
	ctx     context.Context // the handler's
	decline func(why error) error
	// waitsAtEnd says that Handle waits for the running functions after a suspension, so the step does not.
	waitsAtEnd bool

	// entering is held while a step begins, which may need requests. It is taken before mu.
	entering sync.Mutex

	mu         sync.Mutex
	changed    sync.Cond // running or finished has changed, or ctx has ended
	loaded     bool
	saved      map[string]*savedStep // the stored steps that this attempt has not reached
	replayed   map[string]*savedStep // those that BeginRun or ListSaved has returned
	signals    map[string][]byte
	used       map[string]bool // the names of this attempt; true while the function of that step runs
	running    int
	suspending string // the step that may suspend the job and has not returned
	failures   []client.StepChange
	full       bool
	stopped    error
	finished   bool
	// mustSuspend says that a step waits for the running functions, and will then suspend the job.
	mustSuspend bool
}

// savedStep is a stored step, with the children that it awaits by their keys.
type savedStep struct {
	client.Step
	children map[string]*client.Step
}

// postponement is how long a job waits while the broker cannot store its steps.
const postponement = 5 * time.Second

// Begin starts an attempt. ctx is the handler's context. decline returns the handler's error for a job that this worker
// cannot run, but a worker of another version perhaps can.
//
// If Begin returns an error, the handler must return it without running the job's code. That postpones the job.
func Begin(ctx context.Context, d *client.Delivery, decline func(why error) error) (*Attempt, error) {
	if !d.MayHaveSteps {
		return nil, postponed(errors.New("the broker admits no new jobs with steps: it or a node of its cluster is older " +
			"than version 0.6, its disk is nearly full, or it has used half of --limit steps"))
	}
	a := &Attempt{d: d, ctx: ctx, decline: decline, loaded: !d.HasSteps, used: map[string]bool{}, replayed: map[string]*savedStep{}}
	a.changed.L = &a.mu
	return a, nil
}

// ErrUndeclared is why a handler without steps must decline a job that has client.Delivery.HasSteps.
var ErrUndeclared = errors.New("the job has saved steps, but this worker's version of its task declares none")

// Finish returns the error that decides the outcome of the attempt, given the one that the job's code has returned. If
// the code has succeeded, it has handled the failures of its children, which therefore become final.
func (a *Attempt) Finish(err error) error {
	a.entering.Lock()
	defer a.entering.Unlock()
	a.mu.Lock()
	if a.mustSuspend {
		_ = a.stopLocked(client.ErrSuspended)
	}
	a.mu.Unlock()
	if err == nil || errors.Is(err, client.ErrDuplicate) {
		_ = a.closeFailures() // an error stops the attempt
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.suspending != "" && err == nil { // an ack would cancel what that step waits for
		err = a.stopLocked(mistake("the job returned while step %q was still in progress: wait for it", a.suspending))
	}
	a.finished = true
	a.changed.Broadcast()
	return cmp.Or(a.stopped, err)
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
		a.d.ForceOutcome(err)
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

// enter begins the step with a name, and returns what is stored of it, or nil. suspends says whether it may suspend the
// job, in which case the caller must call leave.
func (a *Attempt) enter(name string, kind protocol.StepKind, suspends bool) (*savedStep, error) {
	a.entering.Lock()
	defer a.entering.Unlock()
	if err := a.claim(name, suspends); err != nil {
		return nil, err
	}
	if err := a.load(); err != nil {
		return nil, err
	}
	a.mu.Lock()
	s, full := cmp.Or(a.saved[name], a.replayed[name]), a.full
	delete(a.saved, name)
	a.mu.Unlock()
	switch {
	case s != nil && s.Kind != kind:
		return nil, a.Decline(fmt.Errorf("step %q was saved as a %s, but is now a %s", name, s.Kind, kind))
	case s == nil && full:
		return nil, a.Reject("step %q: %s", name, protocol.JobIsFull)
	}
	return s, a.closeFailures()
}

// claim checks that a step may begin, and notes its name.
func (a *Attempt) claim(name string, suspends bool) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	_, used := a.used[name]
	switch err := protocol.CheckStepName(name); {
	case a.stopped != nil:
		return a.stopped
	case a.finished:
		return errFinished
	case err != nil:
		return a.stopLocked(mistake("%.40q: %v", name, err))
	case used:
		return a.stopLocked(mistake("the step name %q is used twice: give each step its own name, and number them in a loop", name))
	case suspends && a.suspending != "":
		return a.stopLocked(mistake("steps %q and %q wait at the same time: wait for one after the other, or gather the children in one step",
			a.suspending, name))
	}
	if a.used[name] = false; suspends {
		a.suspending = name
	}
	return nil
}

// leave ends a step that may suspend the job.
func (a *Attempt) leave() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.suspending = ""
}

// suspend stops the attempt. Unless Handle waits for the running functions, it first waits until they have been saved.
// Other steps can begin meanwhile, because their error would end the job's code, and with it those functions.
func (a *Attempt) suspend() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mustSuspend = true; !a.waitsAtEnd {
		a.awaitRunning()
	}
	return a.stopLocked(client.ErrSuspended)
}

// awaitRunning waits until no function is running. The caller holds a.mu.
func (a *Attempt) awaitRunning() {
	defer context.AfterFunc(a.ctx, func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.changed.Broadcast()
	})()
	for a.running > 0 && !a.finished && a.ctx.Err() == nil {
		a.changed.Wait()
	}
}

// closeFailures makes the failures of children final, because the job's code has gone on. If an operator has retried one
// of them meanwhile, the job starts again instead. The caller holds a.entering.
func (a *Attempt) closeFailures() error {
	a.mu.Lock()
	failures, stopped := a.failures, a.stopped
	a.failures = nil
	a.mu.Unlock()
	if len(failures) == 0 || stopped != nil {
		return stopped
	}
	results, err := a.change(failures...)
	if slices.ContainsFunc(results, func(r protocol.StepResult) bool { return r.State != protocol.StepClosed }) {
		return a.Stop(client.ErrSuspended)
	}
	return err
}

// NextIsNew reports whether BeginRun would now do nothing but note the name of its step. A caller for whom the call is
// expensive may then run the function at once, if it checks itself that the name is unused, was never abandoned,
// and was not in ListSaved.
func (a *Attempt) NextIsNew() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.loaded && len(a.saved) == 0 && len(a.failures) == 0 && !a.full && a.stopped == nil && !a.mustSuspend
}
