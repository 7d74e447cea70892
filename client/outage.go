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

// The link's supervisor detects an outage between two connections, and informs the sessions through link.onOutage. It
// passes a time at which the broker was down or shutting down, and the downtime since its previous call.
//
// That time always precedes the evidence for the outage. The current time would be wrong, because this process may have
// been suspended after the evidence arrived, and the broker may be up again.

// noteFailedAttempt checks whether the error of a connection attempt that started at began proves that the broker is
// down. Only the supervisor calls it.
func (l *link) noteFailedAttempt(began time.Time, err error) {
	switch {
	case l.failsOver():
	case connectionRefused(err):
		if l.downAt.IsZero() && l.minSessionTimeout.Load() > 0 {
			l.log.Warn("the broker is down: sessions and leases are frozen until it is back", "broker", l.addr)
		}
		// The time between consecutive refusals counts as downtime. A longer gap does not count: this process was
		// suspended, and the broker may have run meanwhile.
		downtime := began.Sub(l.downAt)
		if l.downAt.IsZero() || downtime > l.maxReconnectWait()+time.Second {
			l.downAt, downtime = time.Now(), 0
		} else if downtime = max(downtime, 0); downtime > 0 {
			l.downAt = began
		}
		l.onOutage(began, downtime)
	case goingDown(err):
		l.onOutage(began, 0) // its lease clock may still be running
	default:
		l.downAt = time.Time{}
	}
}

// goingDown reports whether err says that the broker is shutting down or has failed.
func goingDown(err error) bool {
	var e *StatusError
	return errors.As(err, &e) && (e.Status == protocol.Draining || e.Status == protocol.StoreFailed)
}

// saidGoodbye reports whether the broker closed the connection deliberately, with a status.
func saidGoodbye(err error) bool {
	var e *StatusError
	return errors.As(err, &e)
}

// brokerDown informs the sessions that the broker was down at the given time, and adds downtime to their leases.
func (c *Client) brokerDown(at time.Time, downtime time.Duration) {
	if c.link.failsOver() {
		return
	}
	for _, s := range c.live() {
		s.brokerDown(at, downtime)
	}
}

// brokerDown restarts the session's timeout from a time at which the broker was down, and adds downtime to its leases.
// It does nothing with StopInOutage, or if the session may already have ended by then.
func (s *Session) brokerDown(at time.Time, downtime time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.outage == StopInOutage || !at.Before(s.aliveUntil()) {
		return
	}
	if at.After(s.aliveAt) {
		s.aliveAt = at
	}
	if at.After(s.disconnectedAt) {
		s.disconnectedAt = time.Time{} // a restarted broker does not know of the lost connection
	}
	s.downtimeNs.Add(int64(downtime))
}

// downtime returns how long the broker has been known to be down since the session began. Leases do not run during that
// time, so their deadlines move by the same amount.
func (s *Session) downtime() time.Duration { return time.Duration(s.downtimeNs.Load()) }
