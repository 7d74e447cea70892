package client

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client/internal/locator"
	"github.com/leasemq/leasemq/protocol"
)

// OutageRule selects what happens to running handlers while the broker is unreachable.
//
// A broker that is down cannot deliver a message to another worker. After it restarts, each session gets a full
// timeout, and each lease keeps its remaining time. Handlers can therefore continue while the broker is known to be
// down, which means that connections are refused or that the broker has announced its shutdown. Silence proves nothing:
// the network may be partitioned, and the broker then ends the session after its timeout and redelivers the messages.
//
// A cluster is never known to be down, because another node may take over. With a cluster, or with a list of addresses,
// ContinueWhileDown therefore means StopInOutage. It also does behind a proxy; see Options.BehindProxy.
// A single broker that has a standby is known to be down only after it has announced its shutdown.
type OutageRule uint8

const (
	// ContinueWhileDown keeps handlers running while the broker is known to be down. If the broker is silent, it
	// cancels them before the session times out. Set Options.BehindProxy if a firewall, or a proxy that the client
	// cannot notice, can refuse connections while the broker is up.
	ContinueWhileDown OutageRule = iota
	// StopInOutage cancels handlers before the session times out, whatever caused the outage.
	StopInOutage
	// ContinueInOutage keeps handlers running even while the broker is silent, until it reports that another worker has
	// the message. Use it for jobs that are expensive to restart and safe to run twice concurrently.
	ContinueInOutage
)

// outageSign is what a client has seen of a broker that it cannot use.
type outageSign uint8

const (
	noSign      outageSign = iota // silence, or any other failure
	signRefused                   // nothing listens at the address
	signGoodbye                   // the broker has said that it is shutting down or has failed
)

// signOf classifies the error that has ended a connection, or an attempt to connect.
func signOf(err error) outageSign {
	switch {
	case locator.IsConnectionRefused(err):
		return signRefused
	case goingDown(err):
		return signGoodbye
	}
	return noSign
}

// route is what a client knows of its way to the broker.
type route struct {
	failsOver   bool // another node or site may take over
	behindProxy bool // the user has stated a proxy, or the latest connection has revealed one
}

func (l *link) route() route {
	replaceable := l.hasStandby.Load() && !l.draining.Load()
	return route{l.connector.locator.FailsOver() || replaceable, l.opts.BehindProxy || l.limits.Load().proxied}
}

// provesDown reports whether a session with the given rule may conclude from a sign that no broker can deliver its jobs
// to another worker.
func provesDown(sign outageSign, via route, rule OutageRule) bool {
	switch {
	case sign == noSign, via.failsOver, rule == StopInOutage:
		return false
	case via.behindProxy: // the proxy may refuse connections while the broker is up
		return sign == signGoodbye && rule == ContinueInOutage
	}
	return true
}

// goingDown reports whether err says that the broker is shutting down or has failed.
func goingDown(err error) bool {
	var e *StatusError
	return errors.As(err, &e) && (e.Status == StatusDraining || e.Status == StatusStoreFailed)
}

// saidGoodbye reports whether the broker closed the connection deliberately, with a status.
func saidGoodbye(err error) bool {
	var e *StatusError
	return errors.As(err, &e)
}

// noteOutage calls brokerDown for the sessions to which the sign proves that the broker was down at the given time.
func (c *Client) noteOutage(sign outageSign, at time.Time, downtime time.Duration) {
	via := c.link.route()
	for _, s := range c.live() {
		if provesDown(sign, via, s.outage) {
			s.brokerDown(at, downtime)
		}
	}
}

// brokerDown restarts the session's timeout from a time at which the broker was down, and adds downtime to its leases.
// It does nothing if the session may already have ended by then.
func (s *Session) brokerDown(at time.Time, downtime time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !at.Before(s.aliveUntil()) {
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

// noteMove extends the session if the refusal of a heartbeat promises that the next site will wait longer for it.
func (s *Session) noteMove(refusal error) {
	e, ok := errors.AsType[*StatusError](refusal)
	if !ok || e.Status != StatusDraining || e.Detail == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Now().Before(s.aliveUntil()) {
		s.moveGrace = time.Duration(e.Detail) * time.Millisecond
	}
}

// downtime returns how long the broker has been known to be down since the session began. Leases do not run during that
// time, so their deadlines move by the same amount.
func (s *Session) downtime() time.Duration { return time.Duration(s.downtimeNs.Load()) }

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
// If willSpares is set, that does not start the close grace of a session with a will.
func (c *Client) connectionLost(at time.Time, willSpares bool) {
	for _, s := range c.live() {
		if !s.wantsWill || !willSpares {
			s.connectionLost(at)
		}
	}
}

// willChanged makes the sessions tell the broker whether they rely on the will.
func (c *Client) willChanged() {
	for _, s := range c.live() {
		if s.wantsWill {
			s.sendExtraHeartbeat(false, func() {})
		}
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
	for _, s := range c.live() {
		s.restartClock()
		s.catchUp.reconnected.Store(c.freezes.latestResumption(time.Now()))
		s.signalQueuesChanged() // a push may have been missed
		c.link.will.warnAboutHandOver(s)
		if s.grace != 0 {
			s.sendFirstHeartbeat()
		}
	}
}

// sendFirstHeartbeat queues a heartbeat ahead of all other calls, and does not wait for its answer.
func (s *Session) sendFirstHeartbeat() {
	if s.firstBeatPending.Swap(true) {
		return // the previous one is still queued or unanswered
	}
	s.sendExtraHeartbeat(true, func() { s.firstBeatPending.Store(false) })
}

// sendExtraHeartbeat queues a heartbeat besides the periodic ones, and calls over when it has ended.
func (s *Session) sendExtraHeartbeat(first bool, over func()) {
	s.mu.Lock()
	x := s.newHeartbeat()
	s.mu.Unlock()
	x.first = first
	x.notify = func(x *call) {
		over()
		s.heartbeatOver(x, x.err)
	}
	if s.client.link.submit(x) != nil {
		s.client.link.free(x)
		over()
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
