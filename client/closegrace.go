package client

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// The broker ends a session with a close grace soon after its connection closes, unless the client reconnects. Each
// heartbeat carries the grace period and binds the session to its connection. The client therefore sends a heartbeat
// right after it registers, and as the first request on each new connection.
//
// The client counts the grace period from when it notices the lost connection, and stops work after three quarters of
// it. It cannot detect a disconnect that only the broker has noticed. In that case, only the fencing token protects the
// handlers' writes.

// checkCloseGrace returns an error for a grace period that the broker would refuse.
func checkCloseGrace(grace time.Duration) error {
	const least, most = protocol.MinCloseGraceMs * time.Millisecond, protocol.MaxCloseGraceMs * time.Millisecond
	if grace != 0 && (grace < least || grace > most) {
		return invalid(protocol.OpRegister, "invalid CloseGrace %v: must be 0, or %v to %v", grace, least, most)
	}
	return nil
}

// connectionLost informs the sessions that the connection broke at the given time, without a GOODBYE from the broker.
func (c *Client) connectionLost(at time.Time) {
	for _, s := range c.live() {
		s.connectionLost(at)
	}
}

func (s *Session) connectionLost(at time.Time) {
	if s.grace == 0 {
		return
	}
	s.mu.Lock()
	if s.disconnectedAt.IsZero() {
		s.disconnectedAt = at
	}
	s.mu.Unlock()
	select {
	case s.disconnected <- struct{}{}:
	default:
	}
}

// greeted is called for a new connection before any call is sent on it. It queues a heartbeat for each session with a
// close grace, ahead of all other calls, and makes all sessions check their assigned queues again.
func (c *Client) greeted() {
	unknown := false
	for _, s := range c.live() {
		s.signalQueuesChanged() // a push may have been missed
		if s.grace == 0 {
			continue
		}
		if !c.link.limits.Load().closeGrace {
			unknown = true
			continue
		}
		s.sendFirstHeartbeat()
	}
	if unknown {
		c.closeGraceUnknown()
	}
}

// closeGraceUnknown warns once that the broker does not support CloseGrace.
func (c *Client) closeGraceUnknown() {
	c.noGrace.Do(func() {
		c.link.opts.Logger.Warn("the broker is too old for CloseGrace: a dead worker's leases end only at the "+
			"session timeout",
			"broker", c.link.addr)
	})
}

// sendFirstHeartbeat queues a heartbeat ahead of all other calls, and does not wait for its answer.
func (s *Session) sendFirstHeartbeat() {
	if s.firstBeatPending.Swap(true) {
		return // the previous one is still queued or unanswered
	}
	s.mu.Lock()
	x := s.newHeartbeat()
	s.mu.Unlock()
	x.first = true
	x.notify = func(x *call) {
		s.firstBeatPending.Store(false)
		s.heartbeatOver(x, x.err)
	}
	if s.client.link.submit(x) != nil {
		s.client.link.free(x)
	}
}

// graceDeadline returns when work must stop because the connection was lost. It returns the zero time if the connection
// is up or the session has no close grace. The caller holds mu.
func (s *Session) graceDeadline() time.Time {
	if s.disconnectedAt.IsZero() {
		return time.Time{}
	}
	return s.disconnectedAt.Add(s.grace / 4 * 3)
}

// silence returns an error that explains why AliveUntil has passed.
func (s *Session) silence() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if until := s.graceDeadline(); !until.IsZero() && until.Equal(s.aliveUntil()) {
		return fmt.Errorf("the connection was lost, and no heartbeat was answered in time for the CloseGrace of %v",
			s.grace)
	}
	return fmt.Errorf("no heartbeat was answered in time for the session timeout of %v", s.timeout)
}

// disconnected moves the keeper's session alarm, because the lost connection has made AliveUntil of s earlier.
func (r *consumerRun) disconnected(s *Session) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.session == s && !r.silent {
		r.keeper.set(&r.keeper.alive, s.AliveUntil())
	}
}
