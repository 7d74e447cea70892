package admin

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// CountDead returns the number of a group's dead letters in one topic, or in all topics if topic is empty.
func CountDead(ctx context.Context, c *client.Client, group, topic string) (uint64, error) {
	request := protocol.ListDeadRequest{Group: group, Topic: topic, Max: 1}
	var answer protocol.ListDeadAnswer
	err := call(ctx, c, protocol.OpListDead, request.Validate(), &request, &answer)
	return answer.Dead, err
}

// ShowDead returns a dead letter with its message and its attempts.
//
// Errors: ErrNotDead if no dead letter has this id; ErrNotAllowed if the user may not look at the group or the topic.
func ShowDead(ctx context.Context, c *client.Client, group string, id client.MessageID) (*client.DeadLetter, *client.AttemptHistory, error) {
	// A list with messages skips hidden topics. Once the topic is known and named, the broker reports the missing
	// right.
	q := client.DeadQuery{ID: id, Messages: true}
	for letter, err := range c.DeadLetters(ctx, group, client.DeadQuery{ID: id}) {
		if err != nil {
			return nil, nil, err
		}
		q.Topic = letter.Topic
	}
	for letter, err := range c.DeadLetters(ctx, group, q) {
		if err != nil {
			return nil, nil, err
		}
		history, err := c.ShowAttempts(ctx, group, letter.Topic, letter.Queue, letter.Offset)
		if err != nil {
			return nil, nil, err
		}
		return letter, history, nil
	}
	return nil, nil, refusal(protocol.OpListDead, client.StatusNotDead, "")
}

// ErrStepNotFound means that a job has no stored step with the given name.
var ErrStepNotFound = errors.New("leasemq: step not found")

// RetryFromStep retries a dead job after forgetting one of its steps, all steps that were stored after it, and the signals
// that they have read. Their unfinished awaited children are cancelled. The steps that run afterwards get new idempotency
// keys, so the effect of a forgotten step can happen twice. StepsOptions.Forgotten lists those steps beforehand. The user
// needs the rights to look at the job and to manage its group.
//
// Errors: those of Client.ListSteps; ErrNotDead; ErrStepNotFound; ErrOutcomeUnknown if the answer was lost.
func RetryFromStep(ctx context.Context, c *client.Client, job client.JobRef, step string) error {
	if err := protocol.CheckStepName(step); err != nil {
		return invalid(protocol.OpResumeJob, "%v", err)
	}
	resumed, err := resumeJob(ctx, c, job, step)
	if err == nil && !resumed {
		return fmt.Errorf("%w: the job has stored no step %q", ErrStepNotFound, step)
	}
	return err
}

// Wake ends the open sleeps of a job, which then continues. woken is false if it has none. The user needs the same rights
// as for RetryFromStep.
//
// Errors: those of Client.ListSteps; ErrOutcomeUnknown if the answer was lost.
func Wake(ctx context.Context, c *client.Client, job client.JobRef) (woken bool, err error) {
	return resumeJob(ctx, c, job, "")
}

func resumeJob(ctx context.Context, c *client.Client, job client.JobRef, fromStep string) (resumed bool, err error) {
	m, group, err := clienthook.Of(c).FindJobWithSteps(ctx, protocol.OpResumeJob, job)
	if err != nil || group == "" {
		return false, err
	}
	r := &protocol.ResumeJobRequest{
		Group: group, Topic: m.Topic, Queue: uint16(m.Queue), Offset: m.Offset, MessageID: m.ID, FromStep: fromStep,
	}
	var a protocol.ResumeJobAnswer
	err = call(ctx, c, protocol.OpResumeJob, r.Validate(), r, &a)
	return a.Resumed, err
}
