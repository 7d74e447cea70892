package console

import (
	"context"
	"errors"
	"net/url"
	"strconv"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

func pause(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	return struct{}{}, admin.PauseGroup(ctx, broker, q.Get("group"), 0)
}

func resume(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	return struct{}{}, admin.ResumeGroup(ctx, broker, q.Get("group"))
}

// release ends a lease, so that other consumers can get the message.
func release(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	id, token, err := leaseOf(q)
	if err != nil {
		return nil, err
	}
	x, err := admin.ReleaseLease(ctx, broker, q.Get("group"), id, token)
	return changedLease(x, err)
}

// extend extends a lease, within the limits of the group's rules.
func extend(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	id, token, err := leaseOf(q)
	if err != nil {
		return nil, err
	}
	seconds, err := strconv.ParseUint(q.Get("seconds"), 10, 16)
	if err != nil {
		return nil, badRequest{err}
	}
	x, err := admin.ExtendLease(ctx, broker, q.Get("group"), id, token, time.Duration(seconds)*time.Second, false)
	return changedLease(x, err)
}

func leaseOf(q url.Values) (id client.MessageID, token uint64, err error) {
	if id, err = client.ParseMessageID(q.Get("id")); err != nil {
		return id, 0, badRequest{err}
	}
	if token, err = strconv.ParseUint(q.Get("token"), 10, 64); err != nil {
		return id, 0, badRequest{err}
	}
	return id, token, nil
}

func changedLease(x *admin.ChangedLease, err error) (any, error) {
	if err != nil {
		return nil, err
	}
	return map[string]any{"consumer": x.ConsumerID, "held_s": x.Held.Seconds(), "left_s": x.Left.Seconds()}, nil
}

// fence ends a session, as a newer registration of its consumer would.
func fence(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	session, err := strconv.ParseUint(q.Get("session"), 10, 64)
	if err != nil {
		return nil, badRequest{err}
	}
	x, err := admin.FenceSession(ctx, broker, q.Get("group"), session)
	if err != nil {
		return nil, err
	}
	return map[string]any{"consumer": x.ConsumerID, "leases": x.Leases}, nil
}

func cancel(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	id, err := client.ParseMessageID(q.Get("id"))
	if err != nil {
		return nil, badRequest{err}
	}
	jobs, err := broker.CancelJob(ctx, client.JobRef{ID: id, Group: q.Get("group")})
	if err != nil && !errors.Is(err, client.ErrJobEnded) {
		return nil, err
	}
	n := 0
	for _, j := range jobs {
		if j.Cancelled {
			n++
		}
	}
	return map[string]int{"cancelled": n}, nil
}
