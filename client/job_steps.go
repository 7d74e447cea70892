package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// StepsOfJob calls Client.ListSteps for all steps of a job.
func (p *Producer) StepsOfJob(ctx context.Context, job JobRef) (JobSteps, error) {
	return p.client.ListSteps(ctx, StepsOptions{Job: job})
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

// StepKind says what a Step is.
type StepKind uint8

// The kinds of steps.
const (
	StepRun    StepKind = StepKind(protocol.StepRun)    // the value or the failure of a function
	StepSleep  StepKind = StepKind(protocol.StepSleep)  // a pause
	StepWait   StepKind = StepKind(protocol.StepWait)   // a wait for a signal
	StepSend   StepKind = StepKind(protocol.StepSend)   // a child that is not awaited
	StepGather StepKind = StepKind(protocol.StepGather) // a wait for children
	StepChild  StepKind = StepKind(protocol.StepChild)  // one child of the StepGather of the same name
	StepSignal StepKind = StepKind(protocol.StepSignal) // a value from outside the job
	StepRewind StepKind = StepKind(protocol.StepRewind) // an operator has retried the job from the step with this name
)

// String returns the name of the kind, as the leasemq command shows it.
func (k StepKind) String() string { return protocol.StepKind(k).String() }

// StepState says how far a Step has come.
type StepState uint8

// The states of steps.
const (
	StepOpen      StepState = StepState(protocol.StepOpen) // it waits for its time, its signal or its children
	StepDone      StepState = StepState(protocol.StepDone)
	StepFailed    StepState = StepState(protocol.StepFailed)    // the function or a child has failed; a retry can reopen the step
	StepClosed    StepState = StepState(protocol.StepClosed)    // like StepFailed, but the job has made the failure final
	StepTimedOut  StepState = StepState(protocol.StepTimedOut)  // its time-out was saved first
	StepLost      StepState = StepState(protocol.StepLost)      // its record is damaged, or the result of the child was discarded
	StepExpired   StepState = StepState(protocol.StepExpired)   // the job has finished, and retention has deleted the step's record
	StepCancelled StepState = StepState(protocol.StepCancelled) // the step was still open when the job finished
)

// String returns the name of the state, as the leasemq command shows it.
func (s StepState) String() string { return protocol.StepState(s).String() }
