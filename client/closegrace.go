package client

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A session with a close grace ends at the broker soon after its connection was closed, unless it is heard of again.
// Its heartbeats name the grace, and bind the session to the connection that they go over. So one goes out as soon as
// there is a session, and ahead of everything else on each new connection.
//
// This side counts from when it finds the connection lost, and stops work when three quarters of the grace are over. It
// cannot know of a cut that only the broker has noticed: then the fence protects what handlers write.

// checkCloseGrace refuses a grace that the broker would refuse.
func checkCloseGrace(grace time.Duration) error {
	const least, most = protocol.MinCloseGraceMs * time.Millisecond, protocol.MaxCloseGraceMs * time.Millisecond
	if grace != 0 && (grace < least || grace > most) {
		return invalid(protocol.OpRegister, "invalid CloseGrace %v: must be 0, or %v to %v", grace, least, most)
	}
	return nil
}

// connectionLost tells the sessions that their connection was lost at a moment, and not by the broker's wish.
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
	if s.cutAt.IsZero() {
		s.cutAt = at
	}
	s.mu.Unlock()
	select {
	case s.cut <- struct{}{}:
	default:
	}
}

// greeted has each session that ends with its connection say something over the new one, ahead of everything else. No
// call has gone over that yet. All ask for their queues again.
func (c *Client) greeted() {
	unknown := false
	for _, s := range c.live() {
		s.signalShared() // what the broker has said meanwhile was not heard
		if s.grace == 0 {
			continue
		}
		if !c.link.limits.Load().closeGrace {
			unknown = true
			continue
		}
		s.sayFirst()
	}
	if unknown {
		c.closeGraceUnknown()
	}
}

// closeGraceUnknown says, once, that the broker ends no session with its connection.
func (c *Client) closeGraceUnknown() {
	c.noGrace.Do(func() {
		c.link.opts.Logger.Warn("the broker is too old for CloseGrace: a dead worker's leases end only at the "+
			"session timeout",
			"broker", c.link.addr)
	})
}

// sayFirst sends a heartbeat that goes before all other calls, and does not wait for its answer.
func (s *Session) sayFirst() {
	if s.saying.Swap(true) {
		return // it waits for a connection yet
	}
	s.mu.Lock()
	x := s.newHeartbeat()
	s.mu.Unlock()
	x.first = true
	x.notify = func(x *call) {
		s.saying.Store(false)
		s.heartbeatOver(x, x.err)
	}
	if s.client.link.submit(x) != nil {
		s.client.link.free(x)
	}
}

// cutUntil is the moment at which work stops because the connection was lost; zero: it is there, or the session does
// not end with it. The caller holds mu.
func (s *Session) cutUntil() time.Time {
	if s.cutAt.IsZero() {
		return time.Time{}
	}
	return s.cutAt.Add(s.grace / 4 * 3)
}

// silence says why the session may be over though nobody has said so.
func (s *Session) silence() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if until := s.cutUntil(); !until.IsZero() && until.Equal(s.aliveUntil()) {
		return fmt.Errorf("the connection was lost, and no heartbeat was answered in time for the CloseGrace of %v",
			s.grace)
	}
	return fmt.Errorf("no heartbeat was answered in time for the session timeout of %v", s.timeout)
}

// cutOff has the keeper look earlier: the connection of s was lost.
func (r *consumerRun) cutOff(s *Session) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.session == s && !r.silent {
		r.keeper.set(&r.keeper.alive, s.AliveUntil())
	}
}
