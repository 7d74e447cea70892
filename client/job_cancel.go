package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// ErrCancelled is the cause of a handler's cancellation when its message was cancelled (Client.CancelJob). The
// cause also matches ErrLeaseLost. The handler's result is not counted as a failure.
var ErrCancelled = errors.New("leasemq: the message was cancelled")

// ErrNoGroup means that a job could not be cancelled, because no group reads its topic yet. The first group will get it.
var ErrNoGroup = errors.New("leasemq: nothing was cancelled: no group reads the message's topic yet; " +
	"bind one with leasemq group update GROUP --topic TOPIC, then cancel again")

// CancelledJob is the result of cancelling a message in one group.
type CancelledJob struct {
	Group     string
	Was       JobState // the state before the call
	Cancelled bool     // false if the message was already finished
	Ending    Ending   // how the job had ended before the call; empty if it was open
}

// CancelJob cancels a job in job.Group, or in all groups that read its topic if that is empty. A message that
// has not started never runs. A running handler is cancelled with ErrCancelled, unless its batch has other jobs; see
// BatchHandler. The result has the message's previous state in each group. A group that begins to read the topic later still
// gets the job, so name the group that must not run it.
//
// A delayed message can be cancelled only for all groups. It is recalled, and the result is nil.
//
// Errors: ErrJobEnded, together with the result, if the job had ended in every group without being cancelled;
// ErrNoGroup if no group reads the topic yet, so that the job will still run; ErrMessageNotFound, also if the id is that
// of another topic than job.Topic; ErrTopicNotFound if the named group is not bound to the message's topic (see Subscribe);
// ErrOutcomeUnknown if the answer was lost; ErrNotAllowed without the right to cancel in the topic or the group.
func (c *Client) CancelJob(ctx context.Context, job JobRef) ([]CancelledJob, error) {
	if job.OutboxKey != "" {
		return byOutboxKey(ctx, c, job, lookToChangeFor, func(job JobRef) ([]CancelledJob, error) { return c.CancelJob(ctx, job) })
	}
	if err := c.checkTagToCancel(ctx, job); err != nil {
		return nil, err
	}
	if len(job.UniqueKey) > protocol.MaxFieldBytes {
		return nil, invalid(protocol.OpCancel, "the unique key has %d bytes, but the limit is %d", len(job.UniqueKey),
			protocol.MaxFieldBytes)
	}
	if job.UniqueKey != "" {
		return c.cancelMessage(ctx, &protocol.CancelRequest{Group: job.Group, Topic: job.Topic, UniqueKey: []byte(job.UniqueKey)})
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
			errs, err := c.recall(ctx, a.Topic, DelayedID{a.Handle, a.MessageID})
			if err == nil {
				err = errs[0]
			}
			if errors.Is(err, ErrAlreadyDelivered) || errors.Is(err, ErrNotPending) {
				continue // it became due or was rescheduled meanwhile
			}
			return nil, err
		}
		if r.Group != "" && len(a.Groups) == 0 {
			return nil, &StatusError{Op: Op(protocol.OpCancel), Status: StatusTopicNotFound, Message: fmt.Sprintf(
				"the group %s does not read the topic %s; to bind it, run: leasemq group update %[1]s --topic %[2]s",
				r.Group, a.Topic)}
		}
		if len(a.Groups) == 0 {
			return nil, ErrNoGroup
		}
		jobs := make([]CancelledJob, 0, len(a.Groups))
		for i, g := range a.Groups {
			jobs = append(jobs, CancelledJob{g.Group, jobStateOf(g.Was), g.Cancelled, endingOf(a.Endings, i, g.Was)})
		}
		if !slices.ContainsFunc(jobs, func(j CancelledJob) bool { return j.Cancelled || j.Ending == EndingCancelled }) {
			return jobs, fmt.Errorf("%w, so it was not cancelled", ErrJobEnded)
		}
		return jobs, nil
	}
}

// CancelQuery selects the jobs of a group that match all nonzero fields. It needs a Tag or an OrderKey.
type CancelQuery struct {
	Topic    string
	Tag      string
	OrderKey string

	// AnswerWithin is as in DeadQuery.
	AnswerWithin time.Duration
}

// CancelMessages cancels the open jobs of a group that match q, including suspended ones. Running handlers are
// cancelled with ErrCancelled. The call leaves dead letters, delayed messages and messages that are sent after it has
// begun. It proceeds page by page like RetryNow, so a job can start or finish before its turn comes. To prevent that,
// pause the group first. To cancel the delayed messages too, list them with admin.ListDelayed and pass each to CancelJob.
//
// Errors: ErrNotAllowed if the user may not manage the group or look at one of the topics; a StatusError with
// LIMIT_EXCEEDED if the broker cannot remember more cancelled jobs until consumers catch up; and those of DeadLetters.
func (c *Client) CancelMessages(ctx context.Context, group string, q CancelQuery, o BulkOptions) (BulkResult, error) {
	if q.Tag == "" && q.OrderKey == "" {
		return BulkResult{}, invalid(protocol.OpChangeOpen, "CancelMessages needs a tag or an order key")
	}
	p := c.jobPages(protocol.OpListOpen, group, DeadQuery{Topic: q.Topic, AnswerWithin: q.AnswerWithin})
	p.request.Tag, p.request.OrderKey = q.Tag, q.OrderKey
	return c.changeOpen(ctx, protocol.CancelOpen, p, o)
}
