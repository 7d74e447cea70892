package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// supervisor keeps a link supplied with connections, and tells the sessions what happens to the broker in between. Its
// goroutine also reads from the current connection. No other goroutine uses its fields.
type supervisor struct {
	link      *link
	connector *connector
	sessions  outageListener

	epoch  uint32    // the broker's epoch on the latest connection
	downAt time.Time // when the broker was last known to be down; zero if it is not known to be down
	wait   backOff
}

// outageListener learns what happens between two connections. Its methods must not block.
type outageListener interface {
	// connectionLost reports that the connection broke without a GOODBYE.
	connectionLost(at time.Time, willSpares bool)
	// noteOutage passes a sign, a time at which the sign was true, and the downtime since the previous call. That time
	// always precedes the evidence for the outage. The current time would be wrong, because this process may have been
	// suspended after the evidence arrived, and the broker may be up again.
	noteOutage(sign outageSign, at time.Time, downtime time.Duration)
	// brokerRestarted reports a new connection to a broker with another epoch.
	brokerRestarted(epoch uint32)
}

// start makes the first connection, and starts the goroutine. With Options.ConnectInBackground, it leaves the
// connection to the goroutine, and returns an error only for a malformed address.
func (s *supervisor) start(ctx context.Context) error {
	l := s.link
	if l.opts.ConnectInBackground {
		// A user's Dialer may take any address, and splitAddress has checked a list.
		if !s.connector.hasOwnDialer && !s.connector.locator.FailsOver() {
			if err := checkAddr(ctx, l.addr); err != nil {
				l.cancel()
				return fmt.Errorf("leasemq: %w", err)
			}
		}
		l.startOffline()
		go func() { s.run(s.reconnect()) }()
		return nil
	}
	c, err := s.connector.connectFirst(ctx)
	if err != nil {
		l.cancel()
		return err
	}
	s.connector.schedule.connectTime, s.epoch = time.Since(c.born), c.broker.Epoch
	l.attach(c)
	go s.run(c)
	return nil
}

// run reads from c, and replaces it when it is lost, until the link is closed.
func (s *supervisor) run(c *conn) {
	l := s.link
	defer close(l.stopped)
	s.wait.reset()
	for ; c != nil; c = s.reconnect() {
		began := time.Now()
		stopWatching := s.watchChoice(c)
		stopWill := l.will.start(c)
		err := c.run()
		willSpares := stopWill()
		stopWatching()
		lostAt := time.Now()
		if lostAt.Sub(began) >= maxBackOff {
			s.wait.reset()
		}
		s.connector.schedule.lostAt = lostAt
		l.detach(c, err)
		if goingDown(err) { // according to its GOODBYE
			s.sessions.noteOutage(signGoodbye, c.readSince(), 0)
		} else if !saidGoodbye(err) {
			s.sessions.connectionLost(lostAt, willSpares)
		}
		if l.ctx.Err() == nil {
			l.log.Warn("connection lost", "broker", c.endpoint.String(), "error", err)
		}
	}
	l.failQueued()
}

// watchChoice ends c if it turns out to lead to the wrong cluster before stop is called.
func (s *supervisor) watchChoice(c *conn) (stop func()) {
	ctx, cancel := context.WithCancel(s.link.ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		if s.connector.locator.Watch(ctx) {
			c.fail(errors.New("leasemq: the intended cluster answers at another address"))
		}
	})
	return func() {
		cancel()
		watching.Wait()
	}
}

// reconnect tries to connect until it succeeds. It returns nil if the link is closed first.
func (s *supervisor) reconnect() *conn {
	l, schedule := s.link, &s.connector.schedule
	again := s.wait.within(s.maxWait())
	isFirst := schedule.lostAt.IsZero() // see Options.ConnectInBackground
	if isFirst {
		again = 0
	}
	refused, warned := minLoginRetry, false
	var tlsLogged, shardLogged, versionLogged, waitLogged sync.Once
	for pause(l.ctx, again) {
		began := time.Now()
		c, err := s.connector.connect(l.ctx)
		if err == nil {
			schedule.connectTime = time.Since(began)
			if !l.attach(c) {
				return nil
			}
			s.noteConnection(c, isFirst)
			return c
		}
		s.noteFailedAttempt(began, err)
		l.noteDown(nil, err)
		again = s.wait.within(s.maxWait())
		if loginRefused(err) {
			again, refused = refused, min(2*refused, maxLoginRetry)
			l.reportLoginRefused(err, again)
		} else if loginLimited(err) && !warned {
			warned = true
			l.log.Warn("cannot log in yet; trying again", "broker", l.addr, "error", err)
		} else if _, insecure := errors.AsType[*TLSError](err); insecure {
			tlsLogged.Do(func() { l.log.Error("cannot connect with TLS; trying again", "broker", l.addr, "error", err) })
		} else if errors.Is(err, ErrWrongShard) {
			shardLogged.Do(func() {
				l.log.Error("the broker belongs to another shard; trying again", "broker", l.addr, "error", err)
			})
		} else if isBrokerTooOld(err) {
			versionLogged.Do(func() { l.log.Error("the broker is too old; trying again", "broker", l.addr, "error", err) })
		} else if isFirst && l.ctx.Err() == nil {
			waitLogged.Do(func() { l.log.Warn("waiting for the broker", "broker", l.addr, "error", err) })
		}
	}
	return nil
}

func (s *supervisor) maxWait() time.Duration {
	return s.connector.schedule.maxWait(s.connector.locator.FailsOver())
}

// noteConnection ends an outage.
func (s *supervisor) noteConnection(c *conn, isFirst bool) {
	s.downAt = time.Time{}
	if c.broker.Epoch != s.epoch {
		s.epoch = c.broker.Epoch
		s.sessions.brokerRestarted(s.epoch)
	}
	if isFirst {
		s.link.log.Info("connected", "broker", c.endpoint.String())
	} else {
		s.link.log.Info("connected again", "broker", c.endpoint.String())
	}
}

// noteFailedAttempt informs the sessions of the error of an attempt to connect that started at began.
func (s *supervisor) noteFailedAttempt(began time.Time, err error) {
	switch l, sign := s.link, signOf(err); sign {
	case signRefused:
		if s.downAt.IsZero() && s.connector.schedule.hasSessions() && provesDown(sign, l.route(), ContinueWhileDown) {
			l.log.Warn("the broker is down: sessions and leases are frozen until it is back", "broker", l.addr)
		}
		// The time between consecutive refusals counts as downtime. A longer gap does not count: this process was
		// suspended, and the broker may have run meanwhile.
		downtime := began.Sub(s.downAt)
		if s.downAt.IsZero() || downtime > s.maxWait()+time.Second {
			s.downAt, downtime = time.Now(), 0
		} else if downtime = max(downtime, 0); downtime > 0 {
			s.downAt = began
		}
		s.sessions.noteOutage(sign, began, downtime)
	case signGoodbye:
		s.sessions.noteOutage(sign, began, 0) // its lease clock may still be running
	default:
		s.downAt = time.Time{}
	}
}
