package client

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// A job from an outbox reaches the broker some time after its commit, or never after a rollback. These constants say
// how long a call looks for it. A signal or a cancellation usually serves a web request, so it gives up sooner.
const (
	lookToWaitFor   = 30 * time.Second
	lookToChangeFor = 5 * time.Second
)

// lastLookWithin is the time that the last request gets before the deadline of its context.
const lastLookWithin = 200 * time.Millisecond

// byOutboxKey calls try with each key that job may have, until try finds a job, lookFor has passed, or no outbox can
// have the job.
func byOutboxKey[T any](ctx context.Context, c *Client, job JobRef, lookFor time.Duration, try func(JobRef) (T, error)) (T, error) {
	var none T
	var missing error
	began := time.Now()
	if deadline, ok := ctx.Deadline(); ok { // a request that the deadline cuts short proves nothing
		lookFor = min(lookFor, deadline.Sub(began)-min(lastLookWithin, deadline.Sub(began)/4))
	}
	for {
		for _, candidate := range job.candidates() {
			switch result, err := try(candidate); {
			case errors.Is(err, ErrMessageNotFound):
				missing = err
			case errors.Is(err, ErrTopicNotFound): // the relay creates the topic
				missing = fmt.Errorf("%w: %w", ErrMessageNotFound, err)
			default:
				return result, err
			}
		}
		if time.Since(began) >= lookFor || job.OutboxOptional && c.rulesOutOutbox(ctx) {
			return none, missing
		}
		looked := time.Since(began)
		pause(ctx, min(20*time.Millisecond+looked/4, time.Second/2, lookFor-looked))
	}
}

// rulesOutOutbox reports whether neither this process nor the broker knows of an outbox.
func (c *Client) rulesOutOutbox(ctx context.Context) bool {
	if clienthook.UsesOutbox.Load() {
		return false
	}
	var a protocol.ShowOutboxAnswer
	err := c.link.roundTrip(ctx, protocol.OpShowOutbox, 0, nil, &a)
	return err == nil && !a.MayHaveRelay
}

// candidates returns a reference without an OutboxKey for each key of job.
func (job JobRef) candidates() []JobRef {
	row := job
	row.UniqueKey, row.OutboxKey, job.OutboxKey = job.OutboxKey, "", ""
	all := []JobRef{job, row}
	if job.UniqueKey == "" || job.UniqueKey == row.UniqueKey {
		all = all[1:]
	}
	for i, ref := range all {
		// The key of a task's job begins with the task's name, which saves the check.
		if name, rest, ok := strings.Cut(ref.UniqueKey, ":"); ok && name == ref.Tag && !strings.Contains(rest, ":") {
			all[i].Tag = ""
		}
	}
	return all
}

// resolveOutboxKey replaces the keys of a job that has an OutboxKey by its id.
func (c *Client) resolveOutboxKey(ctx context.Context, job JobRef, lookFor time.Duration) (JobRef, error) {
	if job.OutboxKey == "" {
		return job, nil
	}
	return byOutboxKey(ctx, c, job, lookFor, func(ref JobRef) (JobRef, error) {
		r := &protocol.WaitRequest{MessageID: ref.ID, Topic: ref.Topic, UniqueKey: []byte(ref.UniqueKey), Group: ref.Group}
		if err := r.Validate(); err != nil {
			return ref, refused(protocol.OpWait, err)
		}
		a, err := c.askAboutJob(ctx, r)
		if err != nil {
			return ref, err
		}
		if ref.ID, ref.UniqueKey = a.MessageID, ""; a.Handle != 0 {
			ref.Delayed = DelayedID{Handle: a.Handle, ID: a.MessageID}
		}
		return ref, nil
	})
}
