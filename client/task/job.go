package task

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/taskjson"
	"github.com/leasemq/leasemq/internal/work/attempt"
)

// ErrNoResult means that a job is done, but has no result. The result has expired, or the worker has stored none.
var ErrNoResult = errors.New("the job is done, but has no result")

// Job is one call of a task whose result has type R.
type Job[R any] struct {
	// ID is the id of the job's message. Task.Job, client.JobRef and the commands accept it. It is zero
	// for a job from Task.JobByKey.
	ID client.MessageID
	// Duplicate reports that the send stored nothing because of its UniqueKey, and that this is the earlier job.
	Duplicate bool
	// Shard is the job's shard, if a client.ShardedProducer has sent it. You can set it in the result of Task.Job or
	// Task.JobByKey, which saves a search of the shards.
	Shard string

	sender Sender
	task   *declaration
	topic  string
	handle uint64 // nonzero if the message was delayed

	uniqueKey  string // names the job instead of ID
	outboxKey  string // the caller's key without the added prefix, if an outbox may have returned it
	unverified bool   // the caller has supplied ID or uniqueKey, which may be that of another task's job
}

// JobError is the error of Job.Wait for a job that has ended without being done.
type JobError struct {
	ID     client.MessageID
	Ending client.Ending // such as client.EndingDead or client.EndingCancelled
	Reason string        // the last error of a dead job
	// Traceback is that of the last attempt of a dead job, such as the stack of a panic. It may be empty.
	Traceback string
}

// Error names the job, its ending and the reason.
func (e *JobError) Error() string {
	text := fmt.Sprintf("job %s is %s", e.ID, e.Ending)
	if e.Reason != "" {
		text += ": " + e.Reason
	}
	return text
}

// Ref identifies the job for client.Client.Follow and InspectJob.
func (j *Job[R]) Ref() client.JobRef {
	ref := client.JobRef{Topic: j.topic, ID: j.ID, UniqueKey: j.uniqueKey, OutboxKey: j.outboxKey, Shard: j.Shard}
	ref.OutboxOptional = j.outboxKey != "" // the caller's own key can look like that of an outbox
	if j.unverified {
		ref.Tag = j.task.name
	}
	if j.handle != 0 {
		ref.Delayed = client.DelayedID{Handle: j.handle, ID: j.ID}
	}
	return ref
}

// Wait waits until the job has ended, through all its retries, and returns its result. If ctx ends first, the job goes on.
// Fields of the result that R lacks are ignored.
//
// Errors: a *JobError if the job is dead or cancelled; ErrNoResult, unless R is None or an interface; an error if
// the result is not an R, or is null although R cannot be nil; client.ErrGroupNotFound if only other groups than the task's read its topic;
// those of client.Client.Wait. After a deadline, Wait takes up to 100 ms more to add why the job has not started.
func (j *Job[R]) Wait(ctx context.Context) (R, error) {
	var result R
	if err := j.waitInto(ctx, &result); err != nil {
		var zero R
		return zero, j.task.wrap(err)
	}
	return result, nil
}

func (j *Job[R]) waitInto(ctx context.Context, result *R) error {
	end, err := j.waitInGroup(ctx)
	switch {
	case isNone[R]() && end.Ending == client.EndingDone:
		return nil
	case errors.Is(err, context.DeadlineExceeded):
		return j.withHoldup(ctx, err)
	case err != nil:
		return err
	case end.Ending != client.EndingDone:
		return &JobError{ID: cmp.Or(end.ID, j.ID), Ending: end.Ending, Reason: end.Error, Traceback: end.Traceback}
	case !end.HasResult && reflect.TypeFor[R]().Kind() == reflect.Interface: // Python stores None only for an optional result
		return nil
	case !end.HasResult:
		return ErrNoResult
	}
	if err := cmp.Or(taskjson.CheckReadable[R](end.Result), taskjson.DecodeValue(end.Result, result)); err != nil {
		return fmt.Errorf("cannot decode the result of job %s: %w", cmp.Or(end.ID, j.ID), err)
	}
	return nil
}

// Cancel cancels the job in the task's group. A job that has not started never runs, and the context of a running function
// is cancelled. A delayed job is cancelled for all groups.
//
// Errors: those of client.Client.CancelJob.
func (j *Job[R]) Cancel(ctx context.Context) error {
	_, err := j.sender.CancelJob(ctx, j.refInGroup())
	// A delayed job belongs to no group yet, so it can be cancelled even before the first worker has started.
	if errors.Is(err, client.ErrInvalid) || errors.Is(err, client.ErrGroupNotFound) && j.isDelayed(ctx) {
		_, err = j.sender.CancelJob(ctx, j.Ref())
	}
	if err != nil {
		return j.task.wrap(fmt.Errorf("cancel: %w", err))
	}
	return nil
}

// isDelayed reports whether the job is still delayed. If the user may not look at it, the answer is whether it was sent so.
func (j *Job[R]) isDelayed(ctx context.Context) bool {
	if job, err := j.sender.InspectJob(ctx, j.Ref()); err == nil {
		return job.State == "delayed"
	}
	return j.handle != 0
}

// Signal stores value as JSON for the job's step.Wait or step.Receive with the same name. The job need not have reached that
// step. The first signal with a name wins, and repeating it is harmless.
//
// Errors: client.ErrSignalDiffers if the job keeps an earlier signal with another value; those of client.Client.Signal.
func (j *Job[R]) Signal(ctx context.Context, name string, value any) error {
	return j.SignalWithKey(ctx, name, "", value)
}

// SignalWithKey is like Signal, but the job keeps one signal for each name and key. step.Receive returns them in the order of
// their arrival. A key has at most 255 bytes.
//
// Errors: those of client.Client.SignalWithKey.
func (j *Job[R]) SignalWithKey(ctx context.Context, name, key string, value any) error {
	text, err := taskjson.Encode(&value, "value")
	if err == nil {
		_, err = j.sender.SignalWithKey(ctx, j.refInGroup(), name, key, text)
	}
	if err != nil {
		return j.task.wrap(fmt.Errorf("signal %q: %w", name, err))
	}
	return nil
}

// Steps returns the steps, children and signals of the job in the order in which they were stored, with their values as
// JSON. They stay readable for up to 24 hours after the job has finished.
//
// Errors: those of client.Client.ListSteps.
func (j *Job[R]) Steps(ctx context.Context) ([]client.Step, error) {
	list, err := j.sender.StepsOfJob(ctx, j.refInGroup())
	if err != nil {
		return nil, j.task.wrap(err)
	}
	for i := range list.Steps {
		attempt.RemoveMark(&list.Steps[i])
	}
	return list.Steps, nil
}

// refInGroup identifies the job in the group that has its topic's name.
func (j *Job[R]) refInGroup() client.JobRef {
	ref := j.Ref()
	ref.Group = j.topic
	return ref
}

// holdupWithin limits the request with which a wait that has timed out asks why its job has not run.
const holdupWithin = 100 * time.Millisecond

// withHoldup adds what keeps the job from starting to the error of a wait that has timed out.
func (j *Job[R]) withHoldup(ctx context.Context, timedOut error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), holdupWithin)
	defer cancel()
	ref := j.Ref()
	ref.Group = j.topic
	job, err := j.sender.InspectJob(ctx, ref)
	if errors.Is(err, client.ErrGroupNotFound) {
		job, err = j.sender.InspectJob(ctx, j.Ref())
	}
	if job.State == string(client.JobSuspended) && job.Holdup == "" {
		return fmt.Errorf("%w: the job is suspended in step %q", timedOut, job.Progress)
	}
	if err != nil || job.HoldupText() == "" {
		return timedOut
	}
	return fmt.Errorf("%w: %s", timedOut, job.HoldupText())
}

// groupCheckEvery is how often a wait looks for the task's group while that does not exist.
const groupCheckEvery = time.Second

// waitInGroup waits for the job in the group that has its topic's name.
func (j *Job[R]) waitInGroup(ctx context.Context) (client.JobEnd, error) {
	named := j.Ref()
	named.Group = j.topic
	named.OutboxKey = cmp.Or(j.outboxKey, j.uniqueKey) // a job with the caller's own key may be in an outbox too
	named.OutboxOptional = named.OutboxKey != ""
	for onlyOthers := false; ; {
		end, err := j.sender.Wait(ctx, named)
		if !errors.Is(err, client.ErrGroupNotFound) {
			return end, err
		}
		if onlyOthers {
			return end, fmt.Errorf("only other groups read the topic %s; start a worker in the group %[1]s: %w", j.topic, err)
		}
		// No worker has started yet. A wait that names no group stays with the first one that reads the topic.
		short, cancel := context.WithTimeout(ctx, groupCheckEvery)
		end, err = j.sender.Wait(short, j.Ref())
		cancel()
		onlyOthers = errors.Is(err, client.ErrInvalid) || end.Group != "" && end.Group != j.topic
		if timedOut := errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil; !onlyOthers && !timedOut {
			return end, err
		}
	}
}

func isNone[T any]() bool { return reflect.TypeFor[T]() == reflect.TypeFor[None]() }
