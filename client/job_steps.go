package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// This file lists and repairs the steps of a job from outside its handler.

// ErrStepNotFound means that a job has no stored step with the given name.
var ErrStepNotFound = errors.New("leasemq: step not found")

// StepsOfJob is like ListSteps, but finds the job and its group as Signal does. A job that has not started has no steps.
//
// Errors: those of ListSteps; ErrMessageNotFound, also if job.Tag cannot be checked any more; ErrInvalid if several groups
// could be meant.
func (c *Client) StepsOfJob(ctx context.Context, job JobRef) (JobSteps, error) {
	return c.ListSteps(ctx, StepsOptions{Job: job})
}

// StepsOfJob calls Client.StepsOfJob.
func (p *Producer) StepsOfJob(ctx context.Context, job JobRef) (JobSteps, error) {
	return p.client.StepsOfJob(ctx, job)
}

// RetryFromStep retries a dead job after forgetting one of its steps, all steps that were stored after it, and the signals
// that they have read. Their unfinished awaited children are cancelled. The steps that run afterwards get new idempotency
// keys, so the effect of a forgotten step can happen twice. StepsOptions.Forgotten lists those steps beforehand. The user
// needs the rights to look at the job and to manage its group.
//
// Errors: those of StepsOfJob; ErrNotDead; ErrStepNotFound; ErrOutcomeUnknown if the answer was lost.
func (c *Client) RetryFromStep(ctx context.Context, job JobRef, step string) error {
	if err := protocol.CheckStepName(step); err != nil {
		return refused(protocol.OpResumeJob, err)
	}
	resumed, err := c.resumeJob(ctx, job, step)
	if err == nil && !resumed {
		return fmt.Errorf("%w: the job has stored no step %q", ErrStepNotFound, step)
	}
	return err
}

// Wake ends the open sleeps of a job, which then continues. woken is false if it has none. The user needs the same rights
// as for RetryFromStep.
//
// Errors: those of StepsOfJob; ErrOutcomeUnknown if the answer was lost.
func (c *Client) Wake(ctx context.Context, job JobRef) (woken bool, err error) {
	return c.resumeJob(ctx, job, "")
}

func (c *Client) resumeJob(ctx context.Context, job JobRef, fromStep string) (resumed bool, err error) {
	m, group, err := c.findJobWithSteps(ctx, protocol.OpResumeJob, job)
	if err != nil || group == "" {
		return false, err
	}
	r := &protocol.ResumeJobRequest{
		Group: group, Topic: m.Topic, Queue: uint16(m.Queue), Offset: m.Offset, MessageID: m.ID, FromStep: fromStep,
	}
	var a protocol.ResumeJobAnswer
	err = c.admin(ctx, protocol.OpResumeJob, r.Validate(), r, &a)
	return a.Resumed, err
}

// findJobWithSteps returns the message of a job and its group. group is empty if no group can have started the job.
func (c *Client) findJobWithSteps(ctx context.Context, op protocol.Opcode, job JobRef) (m *MessageStatus, group string, err error) {
	if job.OutboxKey != "" {
		m, err = byOutboxKey(ctx, c, job, 0, func(job JobRef) (m *MessageStatus, err error) {
			m, group, err = c.findJobWithSteps(ctx, op, job)
			return m, err
		})
		return m, group, err
	}
	if m, err = c.findJob(ctx, job); err != nil {
		return nil, "", err
	}
	tag, err := c.checkTag(ctx, JobRef{Topic: job.Topic, ID: m.ID, Tag: job.Tag}) // a key may find another job next time
	switch {
	case err != nil:
		return nil, "", err
	case job.Topic != "" && job.Topic != m.Topic:
		return nil, "", ErrMessageNotFound
	case tag != tagMatches:
		return nil, "", fmt.Errorf("%w: %s", ErrMessageNotFound, uncheckedReason)
	case m.State != MessageQueued:
		return m, "", nil
	case len(m.Groups) == 0: // no group reads the topic, or the user may not look at it
		_, err = c.ListSteps(ctx, StepsOptions{Group: cmp.Or(job.Group, m.Topic), Topic: m.Topic, Queue: m.Queue, Offset: m.Offset})
		if errors.Is(err, ErrGroupNotFound) || errors.Is(err, ErrTopicNotFound) {
			err = nil
		}
		return m, "", err
	case job.Group != "" || slices.ContainsFunc(m.Groups, func(g JobStatus) bool { return g.Group == m.Topic }):
		return m, cmp.Or(job.Group, m.Topic), nil
	case len(m.Groups) > 1:
		return nil, "", invalid(op, "name a group, because %d groups read the topic %s", len(m.Groups), m.Topic)
	}
	return m, m.Groups[0].Group, nil
}
