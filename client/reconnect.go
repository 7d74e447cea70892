package client

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// supervise runs one connection after the other until the link is closed.
func (l *link) supervise(c *conn) {
	defer close(l.stopped)
	var wait backOff
	for c != nil {
		began := time.Now()
		err := c.run()
		if time.Since(began) >= maxBackOff {
			wait.reset()
		}
		l.lostAt = time.Now()
		l.detach(c, err)
		if goingDown(err) { // so its GOODBYE says
			l.outage(c.readSince(), 0)
		} else if c.limits.closeGrace && !saidGoodbye(err) {
			l.lost(l.lostAt)
		}
		if l.ctx.Err() == nil {
			l.log.Warn("connection lost", "broker", c.addr, "error", err)
		}
		c = l.reconnect(&wait)
	}
	l.failQueued()
}

// reconnect connects again and again until it has succeeded; nil when the link was closed meanwhile.
func (l *link) reconnect(wait *backOff) *conn {
	timer := time.NewTimer(wait.within(l.mostWait()))
	defer timer.Stop()
	refused := leastLoginRetry
	for {
		select {
		case <-timer.C:
		case <-l.ctx.Done():
			return nil
		}
		began := time.Now()
		c, err := l.connect(l.ctx)
		if err == nil {
			l.took = time.Since(began)
			if !l.attach(c) {
				return nil
			}
			l.downAt = time.Time{}
			if c.epoch != l.epoch {
				l.epoch = c.epoch
				l.began(c.epoch)
			}
			l.log.Info("connected again", "broker", c.addr)
			return c
		}
		l.refusedAttempt(began, err)
		l.mu.Lock()
		l.down = err
		l.mu.Unlock()
		again := wait.within(l.mostWait())
		if loginRefused(err) {
			again, refused = refused, min(2*refused, mostLoginRetry)
			l.complainOfLogin(err, again)
		}
		timer.Reset(again)
	}
}

// mostWait is the longest wait between two attempts to connect. While a session lives it is short: a broker that is
// there again must hear of the session before it would take it for lost, and a refusal is what shows that work may go
// on.
func (l *link) mostWait() time.Duration {
	most := maxBackOff
	if haste := time.Duration(l.haste.Load()); haste > 0 {
		most = min(mostWaitOfSession, haste/4)
	}
	if grace := time.Duration(l.grace.Load()); l.graceLeft() > 0 {
		most = min(most, grace/8)
	} else if grace > 0 { // a broker that stood still counts it from when it goes on
		most = min(most, grace/2)
	}
	if l.failsOver() && time.Since(l.lostAt) < failoverTime {
		most = min(most, nextAddressAfter)
	}
	return most
}

// graceLeft is what is left of the shortest close grace; 0: nothing, or no session has one.
func (l *link) graceLeft() time.Duration {
	return max(time.Duration(l.grace.Load())-time.Since(l.lostAt), 0)
}

// connectTimeout limits one attempt to connect. While a session lives it is no longer than the session has: an attempt
// made while the network was down may be stuck in the waits of the kernel when the network is there again. Nor is it as
// long as what is left of a close grace, as far as a connection can be made in less.
func (l *link) connectTimeout() time.Duration {
	if l.graceLeft() > 0 {
		return min(l.opts.ConnectTimeout, max(time.Duration(l.grace.Load())/3, 3*l.took))
	}
	if haste := time.Duration(l.haste.Load()); haste > 0 {
		return min(l.opts.ConnectTimeout, max(haste/2, leastConnectTimeout))
	}
	return l.opts.ConnectTimeout
}

// attach makes c the connection that calls go over; false when the link was closed.
func (l *link) attach(c *conn) bool {
	l.limits.Store(&c.limits)
	l.draining.Store(false)
	l.greeted()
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
	l.unpark()
	for _, list := range []*callList{&l.urgent, &l.pops, &l.ordinary} {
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

// detach ends the use of c, whose goroutines have ended because of err, and decides about each call
// that it leaves unanswered.
func (l *link) detach(c *conn, err error) {
	lost := fmt.Errorf("%w: %w", ErrConnectionLost, err)
	l.mu.Lock()
	l.conn, l.down, l.awayAt = nil, err, time.Now()
	open := make([]*call, 0, len(l.pending))
	for _, x := range l.pending {
		open = append(open, x)
	}
	// Newest first: each repeated one is put in front of those that were sent after it.
	slices.SortFunc(open, func(a, b *call) int { return cmp.Compare(b.header.RequestID, a.header.RequestID) })
	clear(l.pending)
	l.unanswered, l.ofSessions = 0, 0
	over, now := open[:0], l.awayAt
	for _, x := range open {
		switch {
		case x.abandoned || l.closed:
		case x.retries(now):
			x.doubt, x.setback = true, lost
			l.park(x)
			continue
		case x.op().Repeatable():
			x.state = callQueued
			l.list(x).pushFront(x)
			continue
		}
		x.state = callFinished
		over = append(over, x)
	}
	l.lookAt(now) // there may be calls that do not wait for ever
	l.mu.Unlock()
	slices.Reverse(over)
	for _, x := range over {
		if x.err = lost; !x.op().Repeatable() {
			x.err = fmt.Errorf("%w: %w", ErrOutcomeUnknown, lost)
		}
		l.finish(x)
	}
}

// failQueued ends the calls that still waited when the link was closed.
func (l *link) failQueued() {
	l.mu.Lock()
	if l.retryTimer != nil {
		l.retryTimer.Stop()
	}
	var over []*call
	for _, list := range []*callList{&l.urgent, &l.pops, &l.parked, &l.ordinary} {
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
