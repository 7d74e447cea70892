package tasktest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
)

// Signal stores a signal as client.Client.Signal does, without running the job. Tests usually call it through
// task.Job.Signal.
func (q *Queue) Signal(ctx context.Context, ref client.JobRef, name string, value []byte) (duplicate bool, err error) {
	return q.SignalWithKey(ctx, ref, name, "", value)
}

// SignalWithKey is like Signal, for client.Client.SignalWithKey.
func (q *Queue) SignalWithKey(ctx context.Context, ref client.JobRef, name, key string, value []byte) (duplicate bool, err error) {
	e, err := q.find(ref)
	if err = cmp.Or(ctx.Err(), err); err != nil {
		return false, err
	}
	switch q.snapshot(e).State {
	case delayed:
		return false, client.ErrSignalTooEarly
	case done, cancelled:
		return false, client.ErrJobEnded
	}
	return e.steps.Signal(name, key, value)
}

// CancelJob is like client.Client.CancelJob, but does not cancel the context of a running function, and returns no states.
// Tests usually call it through task.Job.Cancel.
func (q *Queue) CancelJob(ctx context.Context, ref client.JobRef) ([]client.CancelledJob, error) {
	e, err := q.find(ref)
	if err = cmp.Or(ctx.Err(), err); err != nil {
		return nil, err
	}
	if !q.cancel(e) {
		return nil, client.ErrJobEnded
	}
	return nil, nil
}

// StepsOfJob is like client.Client.ListSteps, but omits times, and failures that are not final. Tests usually call it
// through task.Job.Steps.
func (q *Queue) StepsOfJob(ctx context.Context, ref client.JobRef) (client.JobSteps, error) {
	e, err := q.find(ref)
	if err = cmp.Or(ctx.Err(), err); err != nil {
		return client.JobSteps{}, err
	}
	list, state := e.steps.List(""), q.snapshot(e).State
	list.Finished = state == done || state == cancelled
	return list, nil
}

func (q *Queue) suspendedJobs() []*entry {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(q.pending), func(e *entry) bool { return e.State != suspended })
}

// resumeAll makes the suspended jobs ready whose steps can continue.
func (q *Queue) resumeAll() {
	for _, e := range q.suspendedJobs() {
		if e.steps.Waiting().IsOver {
			q.mu.Lock()
			if e.State == suspended {
				e.State = ready
			}
			q.mu.Unlock()
		}
	}
}

// deadlines returns the earliest and the latest deadline of the suspended jobs, or zeros.
func (q *Queue) deadlines() (first, last time.Duration) {
	for _, e := range q.suspendedJobs() {
		waiting := e.steps.Waiting()
		first, last = earlier(first, waiting.Deadline), max(last, waiting.LastDeadline)
	}
	return first, last
}

// earlier returns the earlier of two deadlines, where 0 means none.
func earlier(a, b time.Duration) time.Duration { return min(cmp.Or(a, b), cmp.Or(b, a)) }

func (w *waiter) advanceSuspended(e *entry) (ran bool) {
	w.t.Helper()
	step := e.steps.Waiting()
	if step.IsOver {
		w.attempt(e, suspended)
		return true
	}
	w.deadline = earlier(w.deadline, step.Deadline)
	if len(step.Children) == 0 {
		w.obstacle = fmt.Errorf("tasktest: job %s cannot end, because it waits for the signal %q: send the signal first", e.ID, step.Name)
	}
	for _, id := range step.Children {
		ran = w.advance(children{w.Queue}.entry(id)) || ran
	}
	return ran
}

// children is a Queue as the steps of its jobs see it.
type children struct{ q *Queue }

func (c children) entry(id client.MessageID) *entry {
	e, _ := c.q.find(client.JobRef{ID: id})
	return e
}

func (c children) Send(m *client.Message) (client.MessageID, error) {
	sent, err := c.q.store(m)
	return sent.ID, err
}

func (c children) End(id client.MessageID) (client.JobEnd, error) {
	if job := c.q.snapshot(c.entry(id)); job.hasEnded() {
		return endOf(&job, "")
	}
	return client.JobEnd{}, nil
}

func (c children) Cancel(id client.MessageID) { c.q.cancel(c.entry(id)) }

// cancel cancels a job and its children. It returns false if the job is done.
func (q *Queue) cancel(e *entry) bool {
	q.mu.Lock()
	isOpen := e.State != done
	if isOpen {
		e.State = cancelled
	}
	q.mu.Unlock()
	e.steps.CancelChildren()
	return isOpen
}
