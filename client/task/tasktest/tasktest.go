// Package tasktest runs tasks in a test, without a broker:
//
//	q := tasktest.New(t, &mux)
//	signUp(ctx, q, "ada@example.com") // code that takes a task.Sender
//	if got := tasktest.Sent(q, Welcome); len(got) != 1 {
//		t.Errorf("sent %v", got)
//	}
//	q.Drain()
//
// Jobs run on the test's goroutine, one at a time, in the order in which they were sent. Arguments and results pass
// through the real encoding, and middleware runs. Retries, rejections, results, output and checkpoints behave as on a
// broker whose groups [task.Mux.Work] has created with the default profile, but back-offs take no time.
//
// A job with steps is suspended and started again as on a broker. It also starts again after each of the first 100 values
// that its steps save, as a deployment could make it do. A test therefore reveals effects outside steps, and variables that
// the function of a step assigns. Sleeps and time-outs end only in [Queue.DrainDelayed] and [Queue.Wait].
//
// A Queue is not a broker. It ignores priorities, order keys, rates, start deadlines and schedules, its leases never end,
// and it remembers a unique key for the whole test, unless [task.UniqueUntil] frees it. A booking never waits, and the
// reports in [Job.Attempts] list it.
package tasktest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
	"github.com/leasemq/leasemq/client/internal/memsteps"
	"github.com/leasemq/leasemq/client/internal/sealed"
	"github.com/leasemq/leasemq/client/internal/taskinfo"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/work/attempt"
	"github.com/leasemq/leasemq/internal/work/declare"
	"github.com/leasemq/leasemq/protocol"
)

// maxAttempts is how often Wait may run a job. It is above any limit on failures, so it ends only a job that is
// postponed forever.
const maxAttempts = 1000

// senderMark lets a Queue implement task.Sender.
type senderMark = sealed.SenderMark

var _ task.Sender = (*Queue)(nil)

// Queue is a task.Sender that keeps its jobs in memory, and runs them when the test asks. Send is safe for concurrent use,
// and so is Wait. A task may call both.
type Queue struct {
	//lint:ignore U1000 The check misses the unexported method of another package.
	senderMark

	// AllowFailures lets jobs be retried after an ordinary error or a panic. By default these fail the test and make the
	// job dead, so that a bug is not retried out of sight. client.RetryAfter, client.ErrReject and the errors of
	// a step's function are always allowed.
	AllowFailures bool
	// Rules are the group rules that the worker states. They only decide whether a child inherits its parent's
	// order key, and whether a booking exceeds a whole budget. Set them before the first send.
	Rules client.GroupOptions

	// NoRestarts keeps a job from starting again after step.Run, step.Try or step.Do has saved a value. Such a restart uses no
	// try and is no new attempt, but middleware and all code outside steps run again. It is left out while another step is
	// in progress, or has a failure that the job has not handled.
	NoRestarts bool

	t       testing.TB
	mux     *task.Mux
	handler func() client.Handler // builds the middleware once, as Mux.Work does
	clock   memsteps.Clock

	mu      sync.Mutex
	jobs    []*entry // in the order of their sends
	byID    map[client.MessageID]*entry
	byKey   map[uniqueKey]*entry
	pending []*entry // the jobs that have not ended
}

type uniqueKey struct{ topic, key string }

// Job is the state of a job at the time of a call.
type Job struct {
	ID   client.MessageID
	Task string // the task's name
	Body []byte // the arguments as JSON
	// State is "delayed", "ready", "leased", "suspended", "retrying", "done", "cancelled" or "dead". A postponed job is
	// retrying. A job is cancelled by task.Job.Cancel, by its parent, or by a send that replaces it.
	State    string
	Attempts []clienttest.Report // oldest first
}

// entry is a job. Queue.mu guards Job and released. Only the goroutine that has leased the job uses restarts, and
// stored except for its Topic.
type entry struct {
	Job
	stored   *clienttest.Job
	steps    *memsteps.Store // never called while Queue.mu is held, because it calls the queue
	released chan struct{}   // closed when the current attempt ends
	restarts int
}

const (
	delayed   = "delayed"
	ready     = "ready"
	leased    = "leased"
	suspended = "suspended"
	retrying  = "retrying"
	cancelled = string(client.EndingCancelled)
	done      = string(client.EndingDone)
	dead      = string(client.EndingDead)
)

// New returns an empty queue whose jobs the tasks of mux run. Tasks and middleware may be added to mux until the first job
// runs, for example tasks that need the queue to send other tasks. mux may be nil in a test that only sends.
//
// If mux has no task of a topic, the jobs of that topic stay ready, because they belong to another program. In any other
// topic, an unknown task fails the test.
func New(t testing.TB, mux *task.Mux) *Queue {
	if mux == nil {
		mux = new(task.Mux)
	}
	return &Queue{
		t: t, mux: mux, handler: sync.OnceValue(mux.Handler),
		byID: map[client.MessageID]*entry{}, byKey: map[uniqueKey]*entry{},
	}
}

// Send stores a job without running it. It refuses the messages that a producer would refuse.
func (q *Queue) Send(ctx context.Context, m *client.Message) (client.SendResult, error) {
	if err := ctx.Err(); err != nil {
		return client.SendResult{Err: err}, err
	}
	sent := *m
	if slices.ContainsFunc(m.Properties, func(p client.Property) bool { return p.Name == codec.PropertyStepKey }) { // as a producer does
		sent.Properties = slices.DeleteFunc(slices.Clone(m.Properties), func(p client.Property) bool {
			return p.Name == codec.PropertyStepKey || p.Name == codec.PropertyParent
		})
	}
	return q.store(&sent)
}

func (q *Queue) store(m *client.Message) (client.SendResult, error) {
	stored, err := clienttest.NewJob(m)
	if err != nil {
		return client.SendResult{Err: err}, err
	}
	stored.Group, stored.Rules = stored.Topic, q.Rules
	e := &entry{Job: Job{ID: stored.ID, Task: m.Tag, Body: slices.Clone(m.Body), State: ready}, stored: stored}
	e.steps = memsteps.New(&q.clock, children{q})
	e.steps.Priority = m.Priority
	if r := &q.Rules; !r.Ordered && (r.Fair || r.MaxPerKey > 0 || r.MaxKeyRate > 0 || r.KeyBudget > 0) {
		e.steps.Topic, e.steps.OrderKey = m.Topic, m.OrderKey
	}
	if m.Delay > 0 || m.DelayLevel > 0 || m.DeliverAt.After(time.Now()) {
		e.State = delayed
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	if key := (uniqueKey{m.Topic, m.UniqueKey}); m.UniqueKey != "" {
		switch first := q.byKey[key]; {
		case first == nil:
		case m.Replace && first.State == delayed:
			first.State = cancelled
		case !m.Replace && q.holdsKey(first):
			return client.SendResult{ID: first.ID, Duplicate: true}, nil
		}
		q.byKey[key] = e
	}
	q.jobs, q.pending, q.byID[e.ID] = append(q.jobs, e), append(q.pending, e), e
	return client.SendResult{ID: e.ID}, nil
}

// holdsKey reports whether a job still makes a send with its unique key a duplicate. The caller holds q.mu.
func (q *Queue) holdsKey(e *entry) bool {
	var until client.UniqueUntil
	for _, rule := range taskinfo.KeyRules(q.mux, e.stored.Topic) {
		if rule.Task == e.Task {
			until = rule.Until
		}
	}
	switch until {
	case client.UniqueUntilStarted:
		return len(e.Attempts) == 0 && (e.State == delayed || e.State == ready)
	case client.UniqueUntilEnded:
		return !e.hasEnded()
	}
	return true
}

// Drain runs the ready jobs, including their retries and the jobs that they send, until none is left. It resumes a job whose
// signal has arrived or whose children have ended. Delayed, postponed and sleeping jobs stay in the queue.
func (q *Queue) Drain() {
	q.t.Helper()
	for {
		q.resumeAll()
		q.mu.Lock()
		q.pending = slices.DeleteFunc(q.pending, (*entry).hasEnded)
		list := slices.DeleteFunc(slices.Clone(q.pending), func(e *entry) bool { return e.State != ready || !q.consumes(e) })
		q.mu.Unlock()
		if len(list) == 0 {
			return
		}
		for _, e := range list {
			q.attempt(e, ready)
		}
	}
}

// DrainDelayed makes the jobs that are now delayed or postponed ready, and then calls Drain. Jobs that are delayed or
// postponed during the call stay in the queue, so a task that sends itself again runs once per call.
//
// DrainDelayed also lets time pass for steps, until the sleeps and time-outs that have already begun are over. They end
// in the order of their deadlines.
func (q *Queue) DrainDelayed() {
	q.t.Helper()
	_, until := q.deadlines()
	q.mu.Lock()
	for _, e := range q.pending {
		if e.State == delayed || e.State == retrying {
			e.State = ready
		}
	}
	q.mu.Unlock()
	for {
		q.Drain()
		next, _ := q.deadlines()
		if next == 0 || next > until {
			return
		}
		q.clock.AdvanceTo(next)
	}
}

// Wait runs one job until it has ended, even if it is delayed or postponed, and returns what client.Client.Wait would. Tests
// usually call it through task.Job.Wait.
//
// Wait also runs the children that the job awaits, and lets its sleeps and time-outs end when nothing else can happen. It
// returns an error if the job needs a signal that has not been sent.
func (q *Queue) Wait(ctx context.Context, ref client.JobRef) (client.JobEnd, error) {
	q.t.Helper()
	e, err := q.find(ref)
	if err != nil {
		return client.JobEnd{}, err
	}
	for w := (waiter{Queue: q, ctx: ctx, attempts: map[*entry]int{}}); ctx.Err() == nil; {
		if job := q.snapshot(e); job.hasEnded() {
			return endOf(&job, ref.Topic)
		}
		w.deadline, w.obstacle = 0, nil
		switch {
		case w.advance(e):
		case w.deadline != 0:
			q.clock.AdvanceTo(w.deadline)
		case w.obstacle != nil:
			return client.JobEnd{}, w.obstacle
		}
	}
	return client.JobEnd{}, ctx.Err()
}

// InspectJob is like client.Client.InspectJob, but reports only the job's id, topic, group, state and number of attempts.
func (q *Queue) InspectJob(ctx context.Context, ref client.JobRef) (view client.JobView, err error) {
	e, err := q.find(ref)
	if err = cmp.Or(ctx.Err(), err); err != nil {
		return view, err
	}
	job := q.snapshot(e)
	view.ID, view.Topic, view.Group, view.State, view.Attempt = job.ID, e.stored.Topic, e.stored.Topic, job.State, len(job.Attempts)
	return view, nil
}

// waiter is one call of Wait.
type waiter struct {
	*Queue
	ctx      context.Context
	attempts map[*entry]int

	// If advance has returned false, these are the earliest deadline of a step or 0, and a reason why a job cannot run.
	deadline time.Duration
	obstacle error
}

// advance runs e once, or else the jobs that it awaits. It reports whether any of them could run.
func (w *waiter) advance(e *entry) (ran bool) {
	w.t.Helper()
	w.mu.Lock()
	state, released := e.State, e.released
	w.mu.Unlock()
	switch {
	case state == done, state == dead, state == cancelled, w.ctx.Err() != nil:
		return true
	case state == leased: // by another goroutine
		select {
		case <-released:
		case <-w.ctx.Done():
		}
		return true
	case state == suspended:
		return w.advanceSuspended(e)
	case !w.consumes(e):
		w.obstacle = fmt.Errorf("tasktest: job %s cannot end, because the Mux has no task of the topic %s", e.ID, e.stored.Topic)
	case w.attempts[e] == maxAttempts:
		w.obstacle = fmt.Errorf("tasktest: job %s has not ended after %d attempts", e.ID, maxAttempts)
	default:
		w.attempts[e]++
		w.attempt(e, state)
		return true
	}
	return false
}

func (q *Queue) find(ref client.JobRef) (*entry, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	e := q.byID[ref.ID]
	if ref.UniqueKey != "" {
		e = q.byKey[uniqueKey{ref.Topic, ref.UniqueKey}]
	}
	if e == nil && ref.OutboxKey != "" {
		e = q.byKey[uniqueKey{ref.Topic, ref.OutboxKey}]
	}
	if e == nil || ref.Tag != "" && (ref.Tag != e.Task || ref.Topic != "" && ref.Topic != e.stored.Topic) {
		return nil, fmt.Errorf("%w: there is no such job %s", client.ErrMessageNotFound, cmp.Or(ref.UniqueKey, ref.ID.String()))
	}
	return e, nil
}

func (q *Queue) snapshot(e *entry) Job {
	q.mu.Lock()
	defer q.mu.Unlock()
	return e.Job
}

func endOf(job *Job, topic string) (client.JobEnd, error) {
	if job.State == cancelled {
		return client.JobEnd{ID: job.ID, Topic: topic, Group: topic, Ending: client.EndingCancelled}, nil
	}
	last := &job.Attempts[len(job.Attempts)-1]
	end := client.JobEnd{
		ID: job.ID, Topic: topic, Group: topic, Ending: client.Ending(job.State),
		Result: slices.Clone(last.Result), HasResult: last.HasResult, Error: last.Reason, Traceback: last.Traceback,
	}
	if last.ResultLost != "" {
		return end, fmt.Errorf("%w: %s", client.ErrResultLost, last.ResultLost)
	}
	return end, nil
}

// consumes reports whether a worker of the Mux would get the job.
func (q *Queue) consumes(e *entry) bool { return q.maxFailures(e.stored.Topic) > 0 }

// maxFailures returns the limit on failures of the group that the Mux creates for a topic, or 0 if it has no such task.
func (q *Queue) maxFailures(topic string) int {
	retries, ok := taskinfo.RetriesByTopic(q.mux)[topic]
	if !ok {
		return 0
	}
	profile, _ := protocol.ProfileNamed(protocol.WorkerProfile)
	rules := profile.Complete(protocol.GroupRules{})
	declare.AllowRetries(&rules, retries)
	return int(rules.MaxFailures)
}

func (j *Job) hasEnded() bool { return j.State == done || j.State == dead || j.State == cancelled }

// attempt runs a job once, unless it has left the state from.
func (q *Queue) attempt(e *entry, from string) {
	q.t.Helper()
	q.mu.Lock()
	if e.State != from {
		q.mu.Unlock()
		return
	}
	e.State, e.released = leased, make(chan struct{})
	q.mu.Unlock()

	r, next := clienttest.Report{Reason: "the task has ended the test"}, dead // these stay if the task calls t.Fatal
	defer func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		if e.Attempts = append(slices.Clip(e.Attempts), r); e.State != cancelled {
			e.State = next
		}
		close(e.released)
	}()
	// The test's context is cancelled before its cleanup functions run, and they may drain the queue.
	ctx := context.WithoutCancel(q.t.Context())
	r = q.runWithRestarts(ctx, e)
	if next = q.stateAfter(e, &r); next == done {
		e.steps.CancelChildren()
	}
}

// stateAfter returns the state of a job after an attempt. It fails the test if the attempt has gone wrong unexpectedly.
func (q *Queue) stateAfter(e *entry, r *clienttest.Report) string {
	q.t.Helper()
	_, rejected := errors.AsType[client.ErrReject](r.Err)
	switch {
	case r.Outcome == client.OutcomeAcked, r.Outcome == client.OutcomeDuplicate:
		return done
	case r.Outcome == client.OutcomeSuspended && e.steps.Waiting().Name == "":
		q.t.Errorf("tasktest: task %q returned ErrSuspended, but none of its steps waits", e.Task)
		return dead
	case r.Outcome == client.OutcomeSuspended:
		return suspended
	case errors.Is(r.Err, task.ErrCannotRun):
		q.t.Errorf("tasktest: %v", r.Err)
		r.Reason = r.Err.Error()
		return dead
	case r.Outcome == client.OutcomePostponed:
		return retrying
	case !rejected && r.Delay == 0 && !q.AllowFailures && !errors.Is(r.Err, attempt.ErrRetrying):
		q.t.Errorf("tasktest: task %q failed with the arguments %.200s: %v\n%sIf the test expects this, set Queue.AllowFailures.",
			e.Task, e.Body, r.Err, r.Traceback)
		return dead
	case r.Outcome == client.OutcomeRejected, e.steps.CountedFailures(e.stored.Failures) >= q.maxFailures(e.stored.Topic):
		return dead
	case r.Outcome == client.OutcomeReturned: // no failure was counted, so no limit would end these attempts
		return retrying
	}
	return ready
}

// Jobs returns all jobs, in the order in which they were sent.
func (q *Queue) Jobs() []Job {
	q.mu.Lock()
	defer q.mu.Unlock()
	list := make([]Job, len(q.jobs))
	for i, e := range q.jobs {
		list[i] = e.Job
	}
	return list
}

// Dead returns the dead jobs, in the order in which they were sent.
func (q *Queue) Dead() []Job {
	return slices.DeleteFunc(q.Jobs(), func(j Job) bool { return j.State != dead })
}

// Sent returns the arguments of all jobs of a task, whether they have run or not, in the order in which they were sent.
func Sent[A, R any](q *Queue, t *task.Task[A, R]) []A {
	q.t.Helper()
	var list []A
	for _, j := range q.Jobs() {
		if j.Task != t.Name() {
			continue
		}
		var args A
		d := json.NewDecoder(bytes.NewReader(j.Body))
		d.UseNumber()
		if err := d.Decode(&args); err != nil && len(j.Body) > 0 {
			q.t.Errorf("tasktest: task %q: cannot decode the arguments: %v", j.Task, err)
		}
		list = append(list, args)
	}
	return list
}
