package client

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// assumedCreditBytes is the default credit of a broker.
const assumedCreditBytes = 4 << 20

var errFirstAttempt = errors.New("the first attempt to connect has not ended")

// startOffline lets the link accept calls before its first connection.
func (l *link) startOffline() {
	l.limits.Store(new(limitsOf(&protocol.HelloAnswer{
		Version: protocol.NewestVersion, Features: protocol.Features, CreditBytes: assumedCreditBytes,
	}, "")))
	l.down, l.offlineSince = errFirstAttempt, time.Now()
}

// attach makes c the current connection, and fails the queued calls that exceed its frame limit. It returns false if
// the link is closed.
func (l *link) attach(c *conn) bool {
	c.link = l
	l.limits.Store(&c.limits)
	l.draining.Store(false)
	l.hasStandby.Store(c.broker.Site != 0) // until a heartbeat tells
	l.onConnected()
	var refused []*call
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		c.Close()
		return false
	}
	l.conn, l.down, l.loggingIn = c, nil, false
	l.loggedIn.Store(false)
	l.throttle.end(false)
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
