package client

import (
	"errors"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// OutageRule selects what happens to running handlers while the broker is unreachable.
//
// A broker that is down cannot deliver a message to another worker. After it restarts, each session gets a full
// timeout, and each lease keeps its remaining time. Handlers can therefore continue while the broker is known to be
// down, which means that connections are refused or that the broker has announced its shutdown. Silence proves nothing:
// the network may be partitioned, and the broker then ends the session after its timeout and redelivers the messages.
//
// A cluster is never known to be down, because another node may take over. With a cluster, or with several addresses,
// ContinueWhileDown therefore means StopInOutage.
type OutageRule uint8

const (
	// ContinueWhileDown keeps handlers running while the broker is known to be down. If the broker is silent, it
	// cancels them before the session times out. Use StopInOutage instead if a proxy, load balancer or firewall can
	// refuse connections while the broker is up.
	ContinueWhileDown OutageRule = iota
	// StopInOutage cancels handlers before the session times out, whatever caused the outage.
	StopInOutage
	// ContinueInOutage keeps handlers running even while the broker is silent, until it reports that another worker has
	// the message. Use it for jobs that are expensive to restart and safe to run twice concurrently.
	ContinueInOutage
)

// An outage is looked at by the supervisor of the link, between two connections. What it learns there is told to the
// sessions by link.outage: a moment at which the broker was down, or going down, and for how much longer than known
// before it has been.
//
// The moment is one before the proof was sent, as far as this side can know: this process may have been stopped
// between, and the broker may be up again.

// refusedAttempt notes why an attempt to connect that was made at began has failed. Only the supervisor calls it.
func (l *link) refusedAttempt(began time.Time, err error) {
	switch {
	case l.failsOver():
	case connectionRefused(err):
		if l.downAt.IsZero() && l.haste.Load() > 0 {
			l.log.Warn("the broker is down: sessions and leases are frozen until it is back", "broker", l.addr)
		}
		// Leases stand still from the first refusal to the last. Not where an attempt is missing between two: the
		// process was stopped, and the broker may have run meanwhile.
		still := began.Sub(l.downAt)
		if l.downAt.IsZero() || still > l.mostWait()+time.Second {
			l.downAt, still = time.Now(), 0
		} else if still = max(still, 0); still > 0 {
			l.downAt = began
		}
		l.outage(began, still)
	case goingDown(err):
		l.outage(began, 0) // its clock may still run
	default:
		l.downAt = time.Time{}
	}
}

// goingDown tells whether the broker has said that it is stopping or has failed.
func goingDown(err error) bool {
	var e *StatusError
	return errors.As(err, &e) && (e.Status == protocol.Draining || e.Status == protocol.StoreFailed)
}

// saidGoodbye tells whether the broker has closed the connection itself, and said why.
func saidGoodbye(err error) bool {
	var e *StatusError
	return errors.As(err, &e)
}

// brokerDown tells the sessions that the broker was down at a moment, and for how much longer than they knew.
func (c *Client) brokerDown(at time.Time, still time.Duration) {
	if c.link.failsOver() {
		return
	}
	for _, s := range c.live() {
		s.brokerDown(at, still)
	}
}

// brokerDown counts the session's timeout anew from a moment at which the broker was down, unless the session may have
// ended before.
func (s *Session) brokerDown(at time.Time, still time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.outage == StopInOutage || !at.Before(s.aliveUntil()) {
		return
	}
	if at.After(s.aliveAt) {
		s.aliveAt = at
	}
	if at.After(s.cutAt) {
		s.cutAt = time.Time{} // a broker that starts knows of no connection
	}
	s.still.Add(int64(still))
}

// standstill is for how long the broker has been known to be down since the session began: by so much its leases end
// later than was told.
func (s *Session) standstill() time.Duration { return time.Duration(s.still.Load()) }
