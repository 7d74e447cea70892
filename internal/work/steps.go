package work

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/work/attempt"
)

// This file connects the step lines of a job to package attempt, which holds the rules. steplines.go has their JSON.

// stepTags says which jobs of a subscription have steps: true for all, or a list of tags.
type stepTags struct {
	all         bool
	tags        []string
	hasRecovery bool // the ready line has step_recovery
	namesOutput bool // the ready line has step_output
}

// UnmarshalJSON ignores any other value, for the reason given at anyText.
func (s *stepTags) UnmarshalJSON(value []byte) error {
	s.all = string(value) == "true"
	_ = json.Unmarshal(value, &s.tags)
	return nil
}

func (s stepTags) has(tag string) bool { return s.all || slices.Contains(s.tags, tag) }

// withSteps gives the declared jobs their steps. It declines any other job that has steps, because a process that knows
// nothing of them would repeat their work.
func (r *runner) withSteps(h handler, declared stepTags) handler {
	return func(ctx context.Context, l *lease) error {
		if !declared.has(l.Tag()) {
			if l.HasSteps {
				return r.decline(l, attempt.ErrUndeclared)
			}
			return h(ctx, l)
		}
		if clienthook.Of(l.Delivery).StepSupport().NeedsRecovery && !declared.hasRecovery {
			return r.decline(l, errors.New("the job has steps that this worker's library is too old for"))
		}
		a, err := attempt.Begin(ctx, l.Delivery, func(why error) error { return r.decline(l, why) })
		if err != nil {
			r.warnOfPostponement(l, err)
			return err
		}
		a.Options = attempt.Options{OnWarning: r.stepWarnings.For(r.Logger, l.Delivery), ReportsFailures: declared.hasRecovery}
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		l.steps = newJobSteps(a, l.Delivery)
		l.steps.namesOutput = declared.namesOutput
		l.steps.lastErrorType = func(step string) (string, error) { return r.lastErrorType(ctx, l, step) }
		l.steps.timers.ctx, l.steps.timers.cancel = ctx, cancel
		l.steps.timers.shouldStopWaiting = func(began time.Time, late *stepLine) bool {
			return a.ShouldStopWaiting(began, a.IsLastTry(late.Name, late.Retries))
		}
		return l.steps.finish(h(ctx, l))
	}
}

// lastErrorType returns the type of a step's latest failure that is not saved, or "". The broker shows such a failure only to
// a request without the job's receipt.
func (r *runner) lastErrorType(ctx context.Context, l *lease, step string) (string, error) {
	list, err := r.client.ListSteps(ctx, client.StepsOptions{
		Group: l.Group(), Topic: l.Topic, Queue: l.Queue, Offset: l.Offset, Name: step, MaxValueBytes: 1,
	})
	if err != nil {
		return "", l.steps.attempt.StopForRequest(fmt.Errorf("cannot read step %q: %w", step, err))
	}
	for _, s := range list.Steps {
		if s.Kind == client.StepRun && s.State == client.StepFailed {
			return s.Key, nil
		}
	}
	return "", nil
}

// decline returns the error for a job that this worker cannot run, but that a worker of another version perhaps can.
func (r *runner) decline(l *lease, why error) error {
	delay, ok := attempt.PostponeDeclined(l.Delivery)
	if !ok {
		return why
	}
	r.warnOfPostponement(l, why)
	return &declined{why, delay}
}

type declined struct {
	error
	delay time.Duration
}

func (e *declined) Unwrap() error { return client.ErrPostpone(e.delay) }

// warnOfPostponement logs at most once a minute.
func (r *runner) warnOfPostponement(l *lease, why error) {
	if minute := time.Now().Unix() / 60; r.postponementMinute.Swap(minute) != minute {
		r.Logger.Warn("postponed a job with steps that this worker cannot run", "message", l.ID, "tag", l.Tag(), "error", why)
	}
}

// jobSteps serves the step lines of one job. Each line has a goroutine, because a suspension waits for later lines.
type jobSteps struct {
	attempt  *attempt.Attempt
	delivery *client.Delivery
	timers   stepTimers

	lastErrorType func(step string) (string, error)
	namesOutput   bool // the process says which step its output belongs to
	// yields says that the process has reported postpone without a delay, which lets the suspension of a branch apply.
	yields bool

	storing  sync.WaitGroup // the lines that the job's outcome must not overtake
	replying sync.Mutex     // keeps an older value of NextIsNew from following a newer one

	// Only the goroutine that reads the lines uses these fields.
	turn     chan struct{}              // closed when the next line may start
	children map[uint64][]attempt.Child // of unfinished requests
	begun    map[string]bool            // the names of begin lines that no save, fail or abandon has followed
}

func newJobSteps(a *attempt.Attempt, d *client.Delivery) *jobSteps {
	s := &jobSteps{
		attempt: a, delivery: d, turn: make(chan struct{}), children: map[uint64][]attempt.Child{},
		begun: map[string]bool{},
	}
	close(s.turn)
	return s
}

// serve starts to handle a line, and passes the reply to send if the line asks for one.
func (s *jobSteps) serve(line *stepLine, send func(*stepReply)) error {
	op, ok := stepOps[line.Op]
	if !ok {
		return errors.New("the op of the step is unknown")
	}
	children := append(s.children[line.Request], line.children(s.attempt.ReportsFailures)...)
	if delete(s.children, line.Request); line.More {
		s.children[line.Request] = children
		return nil
	}
	lacksBegin, branch := s.noteRun(line), s.attempt.Root
	if line.InBranch { // the process keeps track of its branches
		branch = branch.NewBranch()
	}
	turn, next := s.turn, make(chan struct{})
	if s.turn = next; !op.suspends {
		s.storing.Add(1)
	}
	go func() {
		<-turn
		reply := line.newReply()
		var err error
		if lacksBegin { // a later line must not suspend the job before this step has begun
			err = beginRun(branch, line, nil, reply)
		}
		if s.timers.end(line); !op.inOrder {
			close(next)
		}
		if err == nil && !reply.Saved {
			err = op.run(branch, line, children, reply)
		}
		if line.Op == "begin" && line.WithLastError && err == nil && !reply.Saved {
			reply.LastErrorType, err = s.lastErrorType(line.Name)
		}
		isDelayed := line.Op == "begin" && err == nil && !reply.Saved && !s.timers.begin(line)
		if !op.suspends {
			s.storing.Done()
		}
		if err == attempt.ErrPausing { // it waits for later lines
			if op.inOrder {
				close(next)
			}
			err = s.attempt.AwaitPause()
		} else if isDelayed {
			close(next)
			err = s.timers.awaitOverdue(line)
		} else if op.inOrder {
			defer close(next)
		}
		if line.Op == "begin" && err == nil && !reply.Saved {
			s.attempt.NoteRunning(line.Name, line.duration())
		}
		if line.Request != 0 {
			reply.setError(err)
			reply.OnlyBranch = branch.IsPausedAlone()
			reply.LastAttempt, reply.Rewinds = s.delivery.IsLastAttempt(), s.attempt.Rewinds()
			if s.attempt.ReportsFailures {
				name := ""
				if line.Op == "begin" {
					name = line.Name
				}
				reply.Failures, reply.AtGroupLimit = s.attempt.Tries(name)
				reply.LastTry = s.attempt.IsLastTry(name, nil)
			}
			s.replying.Lock()
			defer s.replying.Unlock()
			reply.NextIsNew = s.attempt.NextIsNew() && reply.Failures == 0
			send(reply)
		}
	}()
	return nil
}

// noteRun follows the lines of steps that run a function, and reports whether line ends one without a begin line.
func (s *jobSteps) noteRun(line *stepLine) (lacksBegin bool) {
	switch line.Op {
	case "begin":
		s.begun[line.Name] = true
	case "save", "fail", "abandon":
		lacksBegin = line.Op != "abandon" && !s.begun[line.Name]
		delete(s.begun, line.Name)
	}
	return lacksBegin
}

// finish returns the job's outcome, given the one that the process has reported.
func (s *jobSteps) finish(reported error) error {
	s.storing.Wait()
	outcome := s.timers.finish(s.attempt.Root, reported)
	if errors.As(outcome, new(client.ErrPostpone)) && !s.yields {
		s.attempt.Postpone(outcome)
	}
	outcome = s.attempt.Finish(outcome)
	if traced, ok := errors.AsType[*client.TracedError](reported); ok && !errors.Is(outcome, traced) {
		return &client.TracedError{Err: outcome, File: traced.File, Line: traced.Line, Traceback: traced.Traceback}
	}
	return outcome
}
