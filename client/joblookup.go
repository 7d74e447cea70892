package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// tagCheck is what the message of a job says about the tag that a JobRef asks for.
type tagCheck uint8

const (
	tagMatches    tagCheck = iota // or the JobRef asks for no tag
	tagDiffers                    // or the message is in another topic
	tagUnreadable                 // the user may not read the message, or retention has deleted its record
	tagNoMessage                  // the broker hides the message, or has at most its result
)

const uncheckedReason = "retention has deleted the job's message, so the job may belong to another task"

// checkTag returns ErrMessageNotFound if the message of a job lacks the tag that job asks for.
func (c *Client) checkTag(ctx context.Context, job JobRef) (tagCheck, error) {
	if job.Tag == "" {
		return tagMatches, nil
	}
	for wait := (backOff{}); ; pause(ctx, wait.next()) {
		// ErrNotPending means that a delayed message has just moved. The other two mean that the broker is going down.
		switch found, err := c.readTag(ctx, job); {
		case errors.Is(err, ErrNotPending), errors.Is(err, ErrDraining), errors.Is(err, ErrStoreFailed):
		case errors.Is(err, ErrNotAllowed):
			return tagUnreadable, nil
		case errors.Is(err, ErrMessageNotFound):
			return tagNoMessage, nil
		case err == nil && found == tagDiffers:
			return found, fmt.Errorf("%w: there is no such job with the tag %q", ErrMessageNotFound, job.Tag)
		default:
			return found, err
		}
	}
}

// checkTagToCancel is like checkTag, but also refuses an unknown id, which another task's message could get next. A user
// who may cancel but not look finds no message at all, and is let through.
func (c *Client) checkTagToCancel(ctx context.Context, job JobRef) error {
	if found, err := c.checkTag(ctx, job); err != nil || found != tagNoMessage {
		return err
	}
	if job.Topic == "" {
		return ErrMessageNotFound
	}
	// A search by id hides what the user may not look at, but a search by any key is refused.
	switch _, err := c.FindMessageByKey(ctx, job.Topic, "-"); {
	case errors.Is(err, ErrNotAllowed):
		return nil
	case err != nil:
		return err
	}
	return ErrMessageNotFound
}

func (c *Client) readTag(ctx context.Context, job JobRef) (tagCheck, error) {
	place, err := c.findJob(ctx, job)
	if err != nil || job.Topic != "" && place.Topic != job.Topic {
		return tagDiffers, err
	}
	var tag string
	switch place.State {
	case MessageTakenBack: // it cannot be read, but it has no result either
		return tagMatches, nil
	case MessageDelayed:
		m, err := c.PeekDelayed(ctx, place.Topic, place.Delayed)
		if err != nil {
			return tagUnreadable, err
		}
		tag = m.Tag()
	default:
		seen, err := c.Peek(ctx, place.Topic, place.Queue, place.Offset, 1)
		if err != nil || len(seen.Messages) == 0 || seen.Messages[0].ID != place.ID {
			return tagUnreadable, err
		}
		tag = seen.Messages[0].Tag()
	}
	if tag != job.Tag {
		return tagDiffers, nil
	}
	return tagMatches, nil
}

// withhold removes what a handler has produced from the answer about a job whose tag could not be checked.
func (t tagCheck) withhold(a *protocol.WaitAnswer, wantsOutput bool) error {
	if t == tagMatches {
		return nil
	}
	if a.State == protocol.JobEnded && a.Ending == protocol.EndingDead { // its error and its traceback are such products
		return fmt.Errorf("%w: the job is dead, but %s", ErrMessageNotFound, uncheckedReason)
	}
	if a.ResultKind != protocol.ResultNone {
		a.ResultKind, a.Result = protocol.ResultLost, []byte(uncheckedReason)
	}
	a.Progress, a.OutputIncomplete = "", wantsOutput
	return nil
}

func (c *Client) findJob(ctx context.Context, job JobRef) (*MessageStatus, error) {
	switch {
	case job.UniqueKey != "":
		return c.FindMessageByKey(ctx, job.Topic, job.UniqueKey)
	case job.Delayed != (DelayedID{}):
		return c.FindDelayed(ctx, job.Delayed)
	}
	return c.FindMessage(ctx, job.ID)
}

// tracebackTimeout keeps an outage from holding back the ending of a job, which is already known.
const tracebackTimeout = 2 * time.Second

// tracebackOf returns the traceback of a dead job's last attempt. It is empty if that cannot be read.
func (c *Client) tracebackOf(ctx context.Context, end *JobEnd) string {
	ctx, cancel := context.WithTimeout(ctx, tracebackTimeout)
	defer cancel()
	place, err := c.FindMessage(ctx, end.ID)
	if err != nil {
		return ""
	}
	h, err := c.ShowAttempts(ctx, end.Group, end.Topic, place.Queue, place.Offset)
	// After a lost lease, the traceback is that of an earlier attempt, and does not belong to JobEnd.Error.
	if err != nil || len(h.Attempts) == 0 || h.Attempts[0].End != AttemptFailed && h.Attempts[0].End != AttemptRejected {
		return ""
	}
	return h.Traceback
}
