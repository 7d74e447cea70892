package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/protocol"
)

// ErrCancelled is the cause of a handler's cancellation when its message was cancelled (Client.CancelMessage). The
// cause also matches ErrLeaseLost. The handler's result is not counted as a failure.
var ErrCancelled = errors.New("leasemq: the message was cancelled")

// CancelledJob is the result of cancelling a message in one group.
type CancelledJob struct {
	Group     string
	Was       JobState // the state before the call
	Cancelled bool     // false if the message was already finished
	Ending    Ending   // how the job had ended before the call; empty if it was open
}

// CancelMessage cancels a message in one group, or in all groups that read its topic if group is empty. A message that
// has not started never runs. A running handler is cancelled with ErrCancelled. The result has the message's previous
// state in each group.
//
// An empty, non-nil result means that no group reads the topic, so nothing was cancelled: a group that is bound later
// gets the message. A delayed message can be cancelled only for all groups. It is recalled, and the result is nil.
//
// Errors: ErrMessageNotFound; ErrTopicNotFound if the named group is not bound to the message's topic (see Subscribe);
// ErrOutcomeUnknown if the answer was lost; ErrUnsupported if the broker is too old for this call; ErrNotAllowed without
// the right to cancel in the topic or the group.
func (c *Client) CancelMessage(ctx context.Context, id MessageID, group string) ([]CancelledJob, error) {
	return c.cancelMessage(ctx, &protocol.CancelRequest{Group: group, MessageID: id})
}

// CancelDelayed is like CancelMessage, but takes the id from SendResult.Delayed or Reschedule. The message may already
// be due.
func (c *Client) CancelDelayed(ctx context.Context, id DelayedID, group string) ([]CancelledJob, error) {
	return c.cancelMessage(ctx, &protocol.CancelRequest{Group: group, MessageID: id.ID, Handle: id.Handle})
}

// CancelMessageByKey is like CancelMessage, but finds the message by its topic and unique key.
func (c *Client) CancelMessageByKey(ctx context.Context, topic, uniqueKey, group string) ([]CancelledJob, error) {
	if len(uniqueKey) > protocol.MaxFieldBytes {
		return nil, invalid(protocol.OpCancel, "the unique key has %d bytes, but the limit is %d", len(uniqueKey),
			protocol.MaxFieldBytes)
	}
	return c.cancelMessage(ctx, &protocol.CancelRequest{Group: group, Topic: topic, UniqueKey: []byte(uniqueKey)})
}

// CancelJob is like CancelMessage, but names the job as Wait does. If job has both a topic and an id, a message of
// another topic is ErrMessageNotFound; brokers before version 0.5 refuse that combination with ErrInvalid.
func (c *Client) CancelJob(ctx context.Context, job JobRef) ([]CancelledJob, error) {
	if err := c.checkTagToCancel(ctx, job); err != nil {
		return nil, err
	}
	if job.UniqueKey != "" {
		return c.CancelMessageByKey(ctx, job.Topic, job.UniqueKey, job.Group)
	}
	r := &protocol.CancelRequest{Group: job.Group, Topic: job.Topic, MessageID: job.ID}
	if job.Delayed != (DelayedID{}) {
		r.MessageID, r.Handle = job.Delayed.ID, job.Delayed.Handle
	}
	return c.cancelMessage(ctx, r)
}

func (c *Client) cancelMessage(ctx context.Context, r *protocol.CancelRequest) ([]CancelledJob, error) {
	for {
		var a protocol.CancelAnswer
		if err := c.admin(ctx, protocol.OpCancel, r.Validate(), r, &a); err != nil {
			return nil, err
		}
		switch a.State {
		case protocol.MessageUnknown:
			return nil, ErrMessageNotFound
		case protocol.MessageTakenBack:
			return nil, nil
		case protocol.MessageDelayed:
			if r.Group != "" {
				return nil, invalid(protocol.OpCancel,
					"the message is still delayed, so it can be cancelled only for all groups")
			}
			errs, err := c.Recall(ctx, a.Topic, DelayedID{a.Handle, a.MessageID})
			if err == nil {
				err = errs[0]
			}
			if errors.Is(err, ErrAlreadyDelivered) || errors.Is(err, ErrNotPending) {
				continue // it became due or was rescheduled meanwhile
			}
			return nil, err
		}
		if r.Group != "" && len(a.Groups) == 0 {
			return nil, &StatusError{Op: protocol.OpCancel, Status: protocol.TopicNotFound, Message: fmt.Sprintf(
				"the group %s does not read the topic %s; to bind it, run: leasemq group update %[1]s --topic %[2]s",
				r.Group, a.Topic)}
		}
		jobs := make([]CancelledJob, 0, len(a.Groups))
		for i, g := range a.Groups {
			jobs = append(jobs, CancelledJob{g.Group, jobStateOf(g.Was), g.Cancelled, endingOf(a.Endings, i, g.Was)})
		}
		return jobs, nil
	}
}

// messageCancelled handles the push CANCELLED: a message that a session holds was cancelled.
func (c *Client) messageCancelled(m protocol.Cancelled) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s == nil {
		return
	}
	if run := s.run.Load(); run != nil {
		go run.revoke(&revocation{m, ErrCancelled})
	}
	for _, q := range s.queueRuns() {
		if q.own.Claim == m.Token && q.own.Queue == int(m.Queue) && q.own.Topic == m.Topic {
			q.skip(m.Offset)
		}
	}
}

// revocation describes a lease that was cancelled or released by an operator or the broker. why becomes the cause of
// the handler's cancellation.
type revocation struct {
	protocol.Cancelled
	why error
}

// maxEarly is how many revocations a run remembers for messages whose pop answer it has not processed yet.
const maxEarly = 64

// revoke stops the work on a revoked lease. If the run has no such job yet, it remembers the revocation for addJobs.
func (r *consumerRun) revoke(m *revocation) {
	var due dueList
	r.mu.Lock()
	if j := r.jobOf(&m.Cancelled); j == nil {
		r.earlyRevocations = append(r.earlyRevocations, *m)
		r.earlyRevocations = r.earlyRevocations[max(len(r.earlyRevocations)-maxEarly, 0):]
	} else if !j.completed && j.lost == nil {
		j.lost = m.why
		if j.state == jobRunning && errors.Is(m.why, ErrReleased) && !j.work.revoked {
			j.work.revoked = true
			r.numRevokedHandlers++
		}
		if j.state != jobRunning && j.state != jobFinished && errors.Is(m.why, ErrReleased) {
			r.prefetchReleased = true
		}
		if j.state != jobFinished {
			r.keeper.drop(&j.alarm)
			r.leaseOver(j, m.why, &due)
		}
		j.lease.forget()
	}
	r.mu.Unlock()
	due.run(r)
}

// jobOf returns the job with the lease that m identifies, or nil. The caller holds r.mu.
func (r *consumerRun) jobOf(m *protocol.Cancelled) *job {
	for j := range r.jobs.all {
		if d := j.lease; d.Token == m.Token && d.Offset == m.Offset && d.Queue == int(m.Queue) && d.Topic == m.Topic {
			return j
		}
	}
	return nil
}

// wasCancelled reports whether the message of j was cancelled with Client.CancelMessage.
func (j *job) wasCancelled() bool { return errors.Is(j.lost, ErrCancelled) }
