package attempt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/repair"
	"github.com/leasemq/leasemq/protocol"
)

// This file makes the requests of an attempt, and decides what their errors mean for the job.

const (
	// grace is how long requests continue after the handler's context has ended, so that a worker that shuts down still
	// saves the value of a function that has run.
	grace = 5 * time.Second
	// saveRetryEvery is the longest pause between two tries to save a value.
	saveRetryEvery = time.Second
)

// requestContext returns the context for a request.
func (a *Attempt) requestContext() (ctx context.Context, release func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(a.ctx))
	stop := context.AfterFunc(a.ctx, func() { time.AfterFunc(grace, cancel) })
	return ctx, func() {
		stop()
		cancel()
	}
}

// load reads the stored steps, unless that is done or there are none. The caller holds a.entering.
func (a *Attempt) load() error {
	if a.loaded {
		return nil
	}
	saved, err := a.list("")
	if err == nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.saved, a.loaded = saved, true
	}
	return err
}

// reload reads one step, which the broker has just reported.
func (a *Attempt) reload(name string) (*savedStep, error) {
	saved, err := a.list(name)
	if err == nil && saved[name] == nil {
		err = a.Stop(postponed(fmt.Errorf("the broker has lost step %q", name)))
	}
	return saved[name], cmp.Or(err, a.checkNotLost(saved[name]))
}

// list reads the steps with a name, or all steps.
func (a *Attempt) list(name string) (map[string]*savedStep, error) {
	ctx, release := a.requestContext()
	defer release()
	list, tries, err := clienthook.Of(a.d).ListSteps(ctx, name)
	if err != nil {
		return nil, a.StopForRequest(fmt.Errorf("cannot read the saved steps: %w", err))
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.full, a.rewinds = a.full || list.Full, max(a.rewinds, list.Rewinds)
	if name == "" {
		a.tries.areShared, a.tries.listedAt = !tries.AreCounted, time.Now()
	}
	list.Steps = slices.DeleteFunc(list.Steps, func(s client.Step) bool {
		mayRunAgain := s.Kind == client.StepRun && s.State == client.StepFailed
		if mayRunAgain && name == "" {
			a.tries.add(&s, a.d.Failures)
		}
		return mayRunAgain
	})
	saved := map[string]*savedStep{}
	for i := range list.Steps {
		switch s := &list.Steps[i]; {
		case s.Kind == client.StepRewind:
		case s.State == client.StepLost && s.Name == "":
			return nil, a.stopLocked(lost("a saved step", s))
		case s.Kind == client.StepSignal: // its wait has the value
		case s.Kind != client.StepChild:
			saved[s.Name] = &savedStep{Step: *s}
			if s.Kind == client.StepWait {
				a.failures.answered[s.SignalName()] = s.State == client.StepDone
			}
		case saved[s.Name] != nil:
			if saved[s.Name].children == nil {
				saved[s.Name].children = map[string]*client.Step{}
			}
			saved[s.Name].children[s.Key] = s
		}
	}
	if name == "" {
		a.failures.noteStored(list.Steps)
	}
	return saved, nil
}

// checkNotLost rejects the job if the step s, which may be nil, has lost a value. Its work has happened, so it must neither
// run again nor count as failed.
func (a *Attempt) checkNotLost(s *savedStep) error {
	if s == nil {
		return nil
	}
	if s.State == client.StepLost {
		return a.Stop(lost(fmt.Sprintf("the value of step %q", s.Name), &s.Step))
	}
	for _, c := range s.children {
		if c.State == client.StepLost {
			return a.Stop(lost(fmt.Sprintf("the result of child %s of step %q", c.ID, s.Name), c))
		}
	}
	return nil
}

func lost(what string, s *client.Step) error {
	return mistake("%s is lost: %s; %s", what, clip(string(s.Value), minReasonBytes), repair.FromStep)
}

// tryChange applies changes without which the job is still safe.
func (a *Attempt) tryChange(changes []plumbing.StepChange) {
	if len(changes) > 0 {
		ctx, release := a.requestContext()
		defer release()
		_, _, _ = clienthook.Of(a.d).ChangeSteps(ctx, changes)
	}
}

// change applies changes to steps. An error has stopped the attempt, unless a retry needsUpgrade. The saving of a value or a
// failure is repeated for as long as that can help, because otherwise its function would run again.
func (a *Attempt) change(changes ...plumbing.StepChange) ([]protocol.StepResult, error) {
	ctx, release := a.requestContext()
	defer release()
	for pause := 10 * time.Millisecond; ; pause = min(2*pause, saveRetryEvery) {
		results, full, err := clienthook.Of(a.d).ChangeSteps(ctx, changes)
		if err == nil {
			a.mu.Lock()
			defer a.mu.Unlock()
			a.full = a.full || full
			if changes[0].Op.AddsStep() {
				a.firstNewCall = min(a.firstNewCall, a.calls[changes[0].Name])
			}
			return results, nil
		}
		op := changes[len(changes)-1].Op
		if op == protocol.ScheduleRetry && needsUpgrade(err) {
			return nil, err
		}
		endsFunction := op == protocol.ScheduleRetry || changes[0].Op == protocol.SaveValue || changes[0].Op == protocol.SaveFailure
		if endsFunction && isTemporary(err) && a.ctx.Err() == nil {
			select {
			case <-time.After(pause):
			case <-a.ctx.Done():
			}
			continue
		}
		return nil, a.StopForRequest(fmt.Errorf("step %q: %w", changes[0].Name, err))
	}
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

func isMistake(err error) bool {
	return isAny(err, client.ErrInvalid, client.ErrTooLarge, client.ErrNotLeased)
}

// needsOperator reports whether a request fails until the broker's users or topics are changed.
func needsOperator(err error) bool { return isAny(err, client.ErrNotAllowed, client.ErrTopicNotFound) }

// isLeaseLost reports whether the job is no longer this worker's. After a lost session it may be, because a consumer
// reclaims its leases.
func isLeaseLost(err error) bool {
	return isAny(err, client.ErrStale, client.ErrAlreadySettled, client.ErrInvalidReceipt, client.ErrSessionFenced,
		client.ErrGroupNotFound, client.ErrClosed)
}

func isTemporary(err error) bool { return !isMistake(err) && !needsOperator(err) && !isLeaseLost(err) }

// StopForRequest stops the attempt because a request about its steps has failed.
func (a *Attempt) StopForRequest(err error) error { return a.Stop(outcomeOf(err)) }

// outcomeOf returns the handler's error for a request that has failed.
func outcomeOf(err error) error {
	switch {
	case isMistake(err):
		return mistake("%v", err)
	case needsOperator(err):
		return err
	case isLeaseLost(err), errors.Is(err, context.Canceled):
		return &postponedError{err, 0}
	}
	return postponed(err)
}
