package client

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client/internal/flow"
	"github.com/leasemq/leasemq/protocol"
)

// messageCancelled handles the push CANCELLED: a message that a session holds was cancelled.
func (c *Client) messageCancelled(m protocol.Cancelled) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s == nil {
		return
	}
	if run := s.run.Load(); run != nil {
		run.revoke(m, ErrCancelled)
	}
	for _, q := range s.queueRuns() {
		if q.own.Claim == m.Token && q.own.Queue == int(m.Queue) && q.own.Topic == m.Topic {
			q.skip(m.Offset)
		}
	}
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
		lease := protocol.Cancelled{
			Session: m.Session, Token: m.Token, Queue: m.Queue, Offset: m.Offset, Topic: m.Topic,
		}
		run.revoke(lease, ErrReleased)
	default:
		go run.extended(&m, at)
	}
}

// revocation describes a lease that was cancelled or released by an operator or the broker. why becomes the cause of
// the handler's cancellation.
type revocation struct {
	protocol.Cancelled
	why       error
	arrivedAt time.Time
}

// revoke stops the work on a revoked lease. If the run has no such job yet, it remembers the revocation for addJobs.
// The reader calls it, so the revocation applies before any later answer; see session_freeze.go.
func (r *consumerRun) revoke(lease protocol.Cancelled, why error) {
	var due dueList
	r.mu.Lock()
	if m := (revocation{lease, why, time.Now()}); !r.applyRevocation(&m, &due) {
		r.earlyRevocations = append(r.earlyRevocations, m)
		r.earlyRevocations = r.earlyRevocations[max(len(r.earlyRevocations)-flow.MaxJobs, 0):]
	}
	r.mu.Unlock()
	due.run(r)
}

// applyEarlyRevocations removes the revoked jobs of the latest pop from the buffer. It keeps the revocations that
// arrived since that pop began, because their jobs may be in the answers to later pops. The caller holds r.mu.
func (r *consumerRun) applyEarlyRevocations(popBegan time.Time) {
	r.earlyRevocations = slices.DeleteFunc(r.earlyRevocations, func(m revocation) bool {
		return m.arrivedAt.Before(popBegan) || r.applyRevocation(&m, new(dueList)) // no handler has those jobs
	})
}

// applyRevocation returns false if the run has no job with the lease. The caller holds r.mu.
func (r *consumerRun) applyRevocation(m *revocation, due *dueList) bool {
	j := r.jobs.withLease(&m.Cancelled)
	if j == nil || j.completed || j.lost != nil {
		return j != nil
	}
	j.lost = m.why
	if j.state == jobRunning && errors.Is(m.why, ErrReleased) {
		r.flow.CallRevoked(&j.work.flowCall)
	}
	if j.state != jobRunning && j.state != jobFinished && errors.Is(m.why, ErrReleased) {
		r.flow.PrefetchRevoked()
	}
	if j.state != jobFinished {
		r.keeper.drop(&j.alarm)
		r.leaseOver(j, m.why, due)
	}
	j.lease.forget()
	return true
}

// wasCancelled reports whether the message of j was cancelled with Client.CancelJob.
func (j *job) wasCancelled() bool { return errors.Is(j.lost, ErrCancelled) }

// isUnwanted reports whether no worker needs to run j any more. If the push CANCELLED was missed, the refusal of a
// renewal is the only sign of a cancellation.
func (j *job) isUnwanted() bool { return j.wasCancelled() || errors.Is(j.lost, ErrAlreadySettled) }

// IsCancelled reports whether the job was cancelled while its handler ran, or was finished by an earlier attempt. Its
// outcome is then ignored. A BatchHandler should skip such a job, because its context stays valid for the other jobs.
func (d *Delivery) IsCancelled() bool {
	if d.turn != nil {
		return errors.Is(d.turn.ctx.why(), ErrCancelled)
	}
	if d.run == nil {
		return false
	}
	d.run.mu.Lock()
	defer d.run.mu.Unlock()
	return d.job != nil && d.job.isUnwanted()
}

// unlessBatchContinues returns err, or nil if the job of d was cancelled and its batch continues. A handler that returned
// that error would fail the other jobs.
func (d *Delivery) unlessBatchContinues(err error) error {
	if err == nil || d.run == nil {
		return err
	}
	d.run.mu.Lock()
	defer d.run.mu.Unlock()
	if w := d.runningWork(); w != nil && len(w.jobs) > 1 && !w.cancelled && (d.job.isUnwanted() || errors.Is(err, ErrAlreadySettled)) {
		return nil
	}
	return err
}

// holdKey implements deliveryInternals.HoldKey.
func (d *Delivery) holdKey(ctx context.Context, length time.Duration) (time.Duration, error) {
	d = d.held()
	s := d.session
	if !s.byKey.Load() {
		return 0, nil
	}
	request, answer := &protocol.HoldKeyRequest{
		Session: s.id, Token: d.Token, Queue: uint16(d.Queue), Offset: d.Offset, Topic: d.Topic,
		ForMs: uint32(min(length.Milliseconds(), protocol.MaxInvisibleMs)),
	}, new(protocol.HoldKeyAnswer)
	err := s.client.admin(ctx, protocol.OpHoldKey, nil, request, answer)
	return milliseconds(answer.HeldMs), err
}

// freeKey tells the broker that no handler runs on j any more, if its lease was revoked in a group with key rules. The
// broker holds the key until then, or until the lease would have ended. It refuses the call even if it frees the key.
// The caller holds consumerRun.mu.
func (j *job) freeKey() {
	d, cancelled := j.lease, j.wasCancelled()
	s := d.session
	if j.lost == nil || !s.byKey.Load() || s.Err() != nil {
		return
	}
	receipt := d.Receipt
	send := func() (err error) {
		ctx, cancel := s.untilLost(s.ctx, answerTimeout)
		defer cancel()
		if cancelled {
			_, err = s.AckReceipts(ctx, []AckEntry{{Receipt: receipt}})
			return err
		}
		// An ack would mark the message as done if its lease has merely expired.
		s.mu.Lock()
		ordinal := d.ordinal + 1
		s.mu.Unlock()
		_, err = s.ChangeInvisible(ctx, []Change{{Receipt: receipt, Ordinal: ordinal, Cause: CausePostponed}})
		return err
	}
	go func() {
		var wait backOff
		for shouldRetrySettle(send(), d.Deadline()) && pause(s.ctx, wait.next()) {
		}
	}()
}
