package client

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// checkTag returns ErrMessageNotFound unless the message of a job has the tag that job asks for.
func (c *Client) checkTag(ctx context.Context, job JobRef) error {
	if job.Tag == "" {
		return nil
	}
	for wait := (backOff{}); ; pause(ctx, wait.next()) {
		// ErrNotPending means that a delayed message has just moved. The other two mean that the broker is going down.
		switch matches, err := c.hasTag(ctx, job); {
		case errors.Is(err, ErrNotPending), errors.Is(err, ErrDraining), errors.Is(err, ErrStoreFailed):
		case matches, err != nil && !errors.Is(err, ErrMessageNotFound):
			return err
		default:
			return fmt.Errorf("%w: the job has no message with the tag %q; it belongs to another task, never existed, "+
				"or retention has deleted its message", ErrMessageNotFound, job.Tag)
		}
	}
}

func (c *Client) hasTag(ctx context.Context, job JobRef) (bool, error) {
	place, err := c.findJob(ctx, job)
	switch {
	case err != nil || job.Topic != "" && place.Topic != job.Topic:
		return false, err
	case place.State == MessageTakenBack: // it cannot be read, but it has no result either
		return true, nil
	case place.State == MessageDelayed:
		m, err := c.PeekDelayed(ctx, place.Topic, place.Delayed)
		return err == nil && m.Tag() == job.Tag, err
	}
	seen, err := c.Peek(ctx, place.Topic, place.Queue, place.Offset, 1)
	if err != nil || len(seen.Messages) == 0 {
		return false, err
	}
	return seen.Messages[0].ID == place.ID && seen.Messages[0].Tag() == job.Tag, nil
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
