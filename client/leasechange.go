package client

import (
	"context"
	"errors"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

var (
	// ErrNotLeased means that the message is not leased, or not under the given token. The *StatusError describes its
	// state.
	ErrNotLeased = errors.New("leasemq: no such lease")
	// ErrReleased is the cause of a handler's cancellation when an operator released its lease (Client.ReleaseLease),
	// or when the broker did so because the consumer was stalled (GroupOptions.OnStalled). Another worker will get the
	// message. The cause also matches ErrLeaseLost.
	ErrReleased = errors.New("leasemq: an operator or the broker released the lease")
)

// ChangedLease is a lease that was released or extended.
type ChangedLease struct {
	Token      uint64
	SessionID  uint64 // the holder's session
	ConsumerID string
	Held       time.Duration // time since the delivery
	Left       time.Duration // remaining time; 0 if the lease has ended
}

// ReleaseLease ends the lease on a message, so that another consumer can pop it at once. The handler is cancelled with
// ErrReleased, and its ack is refused. The attempt is counted, but not as a failure. In a group with key rules, the key
// stays busy until the handler has returned, for at most one invisible time. token selects a lease by its fencing
// token; 0 selects the current lease.
//
// Errors: ErrNotLeased; ErrMessageNotFound; ErrGroupNotFound; ErrOutcomeUnknown if the answer was lost; ErrUnsupported
// if the broker is too old for this call.
func (c *Client) ReleaseLease(ctx context.Context, group string, id MessageID, token uint64) (*ChangedLease, error) {
	return c.changeLease(ctx, id, &protocol.ChangeLeaseRequest{Group: group, Token: token})
}

// ExtendLease adds time to the lease on a message, in whole milliseconds and at most 6 h. The holder is notified and
// keeps its remaining renewals. Unless beyond is set, an extension past the group's limits fails with ErrRenewLimit.
// The token and the other errors are the same as for ReleaseLease.
func (c *Client) ExtendLease(ctx context.Context, group string, id MessageID, token uint64, by time.Duration, beyond bool) (*ChangedLease, error) {
	if by <= 0 || by%time.Millisecond != 0 || by > protocol.MaxInvisibleMs*time.Millisecond {
		return nil, invalid(protocol.OpChangeLease,
			"cannot extend a lease by %v: must be whole milliseconds, at most %v", by,
			protocol.MaxInvisibleMs*time.Millisecond)
	}
	return c.changeLease(ctx, id, &protocol.ChangeLeaseRequest{Group: group, Token: token, ExtendMs: uint32(by.Milliseconds()), Beyond: beyond})
}

func (c *Client) changeLease(ctx context.Context, id MessageID, r *protocol.ChangeLeaseRequest) (*ChangedLease, error) {
	if err := protocol.CheckExistingName("group", r.Group); err != nil {
		return nil, refused(protocol.OpChangeLease, err)
	}
	if err := c.placeOfLease(ctx, id, r); err != nil {
		return nil, err
	}
	var a protocol.ChangeLeaseAnswer
	if err := c.admin(ctx, protocol.OpChangeLease, r.Validate(), r, &a); err != nil {
		return nil, err
	}
	return &ChangedLease{
		Token: a.Token, SessionID: a.Session, ConsumerID: a.ConsumerID,
		Held: time.Duration(a.HeldMs) * time.Millisecond, Left: time.Duration(a.LeftMs) * time.Millisecond,
	}, nil
}

// placeOfLease sets the topic, queue and offset of the message in r. If FindMessage exceeds the broker's search limit,
// it searches the group's leases instead.
func (c *Client) placeOfLease(ctx context.Context, id MessageID, r *protocol.ChangeLeaseRequest) error {
	m, err := c.FindMessage(ctx, id)
	if e, ok := errors.AsType[*StatusError](err); ok && e.Status == protocol.LimitExceeded {
		for x, err := range c.Leases(ctx, r.Group, LeaseQuery{}) {
			if err != nil {
				return err
			}
			if x.ID == id {
				r.Topic, r.Queue, r.Offset = x.Topic, uint16(x.Queue), x.Offset
				return nil
			}
		}
		return &StatusError{Op: protocol.OpChangeLease, Status: protocol.NotLeased, Message: "the group has no lease of the message"}
	}
	if err != nil {
		return err
	}
	if m.State != MessageQueued {
		return &StatusError{
			Op: protocol.OpChangeLease, Status: protocol.NotLeased,
			Message: "the message is not leased: it is " + string(m.State),
		}
	}
	r.Topic, r.Queue, r.Offset = m.Topic, uint16(m.Queue), m.Offset
	return nil
}

// leaseChanged handles the push LEASE_CHANGED: an operator or the broker has released or extended a session's lease.
func (c *Client) leaseChanged(m protocol.LeaseChanged) {
	at := time.Now()
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s == nil {
		return
	}
	run := s.run.Load()
	switch {
	case run == nil:
	case m.ExtendMs == 0:
		run.pendingRevocations.Add(1) // blocks pops until the release has been processed
		go func() {
			run.revoke(&revocation{protocol.Cancelled{Session: m.Session, Token: m.Token, Queue: m.Queue, Offset: m.Offset, Topic: m.Topic}, ErrReleased})
			run.pendingRevocations.Add(-1)
			run.signalRoom()
		}()
	default:
		go run.extended(&m, at)
	}
}

// extended moves the deadline of a job whose lease an operator has extended. at is when the push arrived.
func (r *consumerRun) extended(m *protocol.LeaseChanged, at time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	j := r.jobOf(&protocol.Cancelled{Token: m.Token, Queue: m.Queue, Offset: m.Offset, Topic: m.Topic})
	if j == nil || j.completed || j.lost != nil || j.state == jobFinished {
		return
	}
	if deadline, ok := j.lease.extended(m, at); ok {
		r.keeper.setJob(j, deadline)
	}
}

// extended moves the deadline of d. It returns false if the lease has ended, or if the client has changed it since or
// has a change with an unknown outcome. The answer to that change then determines the deadline.
func (d *Delivery) extended(m *protocol.LeaseChanged, at time.Time) (deadline time.Time, ok bool) {
	d.session.mu.Lock()
	defer d.session.mu.Unlock()
	if d.over || d.open != nil || d.ordinal != m.Ordinal {
		return deadline, false
	}
	downtime := d.session.downtime()
	by := d.deadline.Add(milliseconds(m.ExtendMs))
	if latest := at.Add(time.Duration(m.LeftMs)*time.Millisecond - downtime); latest.Before(by) {
		by = latest
	}
	if by.After(d.deadline) {
		d.lease += by.Sub(d.deadline)
		d.deadline = by
	}
	return d.deadline.Add(downtime), true
}
