package client

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// supervise is the supervisor goroutine. It reads from the current connection, and replaces it when it is lost, until
// the link is closed.
func (l *link) supervise(c *conn) {
	defer close(l.stopped)
	var wait backOff
	for c != nil {
		began := time.Now()
		stopWatching := l.watchForHome(c)
		stopWill := l.will.start(c)
		err := c.run()
		willSpares := stopWill()
		stopWatching()
		if time.Since(began) >= maxBackOff {
			wait.reset()
		}
		l.lostAt = time.Now()
		l.detach(c, err)
		if goingDown(err) { // according to its GOODBYE
			l.onOutage(signGoodbye, c.readSince(), 0)
		} else if !saidGoodbye(err) {
			l.onConnectionLost(l.lostAt, willSpares)
		}
		if l.ctx.Err() == nil {
			l.log.Warn("connection lost", "broker", c.addr, "error", err)
		}
		c = l.reconnect(&wait)
	}
	l.failQueued()
}

// reconnect tries to connect until it succeeds. It returns nil if the link is closed first.
func (l *link) reconnect(wait *backOff) *conn {
	timer := time.NewTimer(wait.within(l.maxReconnectWait()))
	defer timer.Stop()
	isFirst := l.lostAt.IsZero() // see Options.ConnectInBackground
	if isFirst {
		timer.Reset(0)
	}
	refused, warned := minLoginRetry, false
	var tlsLogged, shardLogged, versionLogged, waitLogged sync.Once
	for {
		select {
		case <-timer.C:
		case <-l.ctx.Done():
			return nil
		}
		began := time.Now()
		c, err := l.connect(l.ctx)
		if err == nil {
			l.connectTime = time.Since(began)
			if !l.attach(c) {
				return nil
			}
			l.downAt = time.Time{}
			if c.epoch != l.epoch {
				l.epoch = c.epoch
				l.onRestart(c.epoch)
			}
			if isFirst {
				l.log.Info("connected", "broker", c.addr)
			} else {
				l.log.Info("connected again", "broker", c.addr)
			}
			return c
		}
		l.noteFailedAttempt(began, err)
		l.mu.Lock()
		l.down = err
		l.mu.Unlock()
		again := wait.within(l.maxReconnectWait())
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
		timer.Reset(again)
	}
}

// maxReconnectWait returns the longest wait between two attempts to connect. It is short while a session is alive, for
// two reasons. A broker that is back must get a heartbeat before the session times out. And only recent refusals prove
// that the broker is still down, which lets handlers continue.
func (l *link) maxReconnectWait() time.Duration {
	most := maxBackOff
	if haste := time.Duration(l.minSessionTimeout.Load()); haste > 0 {
		most = min(maxSessionReconnectWait, haste/4)
	}
	if grace := time.Duration(l.grace.Load()); l.graceLeft() > 0 {
		most = min(most, grace/8)
	} else if grace > 0 { // a broker that was frozen starts the grace period when it resumes
		most = min(most, grace/2)
	}
	if l.failsOver() && time.Since(l.lostAt) < failoverTime {
		most = min(most, nextAddressAfter)
	}
	return most
}

// graceLeft returns what remains of the shortest close grace since the connection was lost, or 0.
func (l *link) graceLeft() time.Duration {
	return max(time.Duration(l.grace.Load())-time.Since(l.lostAt), 0)
}

// connectTimeout returns the time limit for one attempt to connect. While a session is alive, the limit is half its
// timeout, because an attempt that began during a network outage may stay stuck in the kernel's back-off after the
// network is back. During a close grace, the limit is a third of the grace period, unless connections take longer.
func (l *link) connectTimeout() time.Duration {
	if l.graceLeft() > 0 {
		return min(l.opts.ConnectTimeout, max(time.Duration(l.grace.Load())/3, 3*l.connectTime))
	}
	if haste := time.Duration(l.minSessionTimeout.Load()); haste > 0 {
		return min(l.opts.ConnectTimeout, max(haste/2, minConnectTimeout))
	}
	return l.opts.ConnectTimeout
}

// attach makes c the current connection, and fails the queued calls that exceed its frame limit. It returns false if
// the link is closed.
func (l *link) attach(c *conn) bool {
	l.limits.Store(&c.limits)
	l.draining.Store(false)
	l.hasStandby.Store(c.site != 0) // until a heartbeat tells
	l.onConnected()
	var refused []*call
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		c.close()
		return false
	}
	l.conn, l.down, l.loggingIn = c, nil, false
	l.loggedIn.Store(false)
	l.endThrottle()
	l.resumes = false
	l.requeueDeferred()
	for _, list := range []*callList{&l.urgent, &l.replies, &l.pops, &l.ordinary} {
		for x, next := list.first, (*call)(nil); x != nil; x = next {
			next = x.next
			if err := l.fits(x); err != nil {
				list.remove(x)
				x.state, x.err = callFinished, x.withDoubt(err)
				refused = append(refused, x)
			}
		}
	}
	l.mu.Unlock()
	for _, x := range refused {
		l.finish(x)
	}
	return true
}

// detach stops using c, whose goroutines have exited with err. It defers, requeues or fails each unanswered call.
func (l *link) detach(c *conn, err error) {
	lost := fmt.Errorf("%w: %w", ErrConnectionLost, err)
	l.mu.Lock()
	l.conn, l.down, l.offlineSince = nil, err, time.Now()
	open := make([]*call, 0, len(l.pending))
	for _, x := range l.pending {
		open = append(open, x)
	}
	// Sort newest first, so that pushFront restores the original order.
	slices.SortFunc(open, func(a, b *call) int { return cmp.Compare(b.header.RequestID, a.header.RequestID) })
	clear(l.pending)
	l.unanswered, l.sessionUnanswered = 0, 0
	over, now := open[:0], l.offlineSince
	for _, x := range open {
		switch {
		case x.abandoned || l.closed:
		case x.retries(now):
			x.doubt, x.lastErr = true, lost
			l.deferCall(x)
			continue
		case x.op().Repeatable():
			x.state, x.repeated = callQueued, true
			l.list(x).pushFront(x)
			continue
		}
		x.state = callFinished
		over = append(over, x)
	}
	l.expireBy(now) // some calls wait only a limited time for a connection
	l.mu.Unlock()
	slices.Reverse(over)
	for _, x := range over {
		if x.err = lost; !x.op().Repeatable() {
			x.err = fmt.Errorf("%w: %w", ErrOutcomeUnknown, lost)
		}
		l.finish(x)
	}
}

// failQueued fails the calls that were still waiting when the link was closed.
func (l *link) failQueued() {
	l.mu.Lock()
	if l.retryTimer != nil {
		l.retryTimer.Stop()
	}
	var over []*call
	for _, list := range []*callList{&l.urgent, &l.replies, &l.pops, &l.deferred, &l.ordinary} {
		for !list.empty() {
			x := list.first
			list.remove(x)
			x.state = callFinished
			over = append(over, x)
		}
	}
	l.mu.Unlock()
	for _, x := range over {
		x.err = x.withDoubt(ErrClosed)
		l.finish(x)
	}
}

// maxSessionReconnectWait is the longest wait between two attempts to connect while a session is alive.
const maxSessionReconnectWait = time.Second

// backOff computes the waits between retries, with decorrelated jitter. Each wait is random, between minBackOff and
// three times the previous wait, up to a maximum. Clients that lost the broker at the same time therefore do not
// reconnect at the same time.
type backOff struct{ last time.Duration }

func (b *backOff) reset() { b.last = 0 }

func (b *backOff) next() time.Duration { return b.within(maxBackOff) }

// within is like next, with the given maximum instead of maxBackOff.
func (b *backOff) within(most time.Duration) time.Duration {
	top := max(min(3*max(b.last, minBackOff), most), minBackOff)
	b.last = minBackOff + rand.N(top-minBackOff+1)
	return b.last
}
