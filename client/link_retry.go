package client

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A SEND with sequence numbers is safe to retry, because the broker recognizes the numbers and repeats its first
// answer. The link therefore retries it with the same bytes until it gets an answer or call.retryFor has passed.
//
// A failed attempt waits in link.deferred for the next connection. A broker that is draining or failing refuses or
// ignores all later requests too. At the first such refusal, the link therefore defers all retryable calls, and sends
// them in their original order (call.turn) on the next connection. Each connection thus carries a lane's unanswered
// requests from the oldest on, and no message overtakes an earlier one of its lane.
//
// An attempt is in doubt if the broker may have performed it: its connection was lost, or the answer was STORE_FAILED
// or INTERNAL. After that, only OK or a result for a single message is conclusive. A refusal of a whole retry says
// nothing about the earlier attempt. DRAINING leaves no doubt.

// minExpireInterval is the shortest time between two runs of expire, however many calls are waiting.
const minExpireInterval = 100 * time.Millisecond

// retries reports whether x may still be retried at the time now.
func (x *call) retries(now time.Time) bool { return x.retryFor > 0 && now.Before(x.retryUntil) }

// deferCall puts x in the deferred list, where it waits for requeueDeferred. The caller holds mu.
func (l *link) deferCall(x *call) {
	x.state = callDeferred
	l.deferred.pushBack(x)
	if x.sent && x.retryFor > 0 {
		l.expireBy(x.retryUntil)
	}
}

// hold defers all queued retryable calls, and makes queue defer new ones, until requeueDeferred. The caller holds mu.
func (l *link) hold() {
	if l.holding {
		return
	}
	l.holding = true
	for x, next := l.ordinary.first, (*call)(nil); x != nil; x = next {
		next = x.next
		if x.retryFor > 0 {
			l.ordinary.remove(x)
			l.deferCall(x)
		}
	}
}

// requeueDeferred moves the deferred calls to the front of their lists, in their original order. The caller holds mu.
func (l *link) requeueDeferred() {
	l.holding = false
	var calls []*call
	for !l.deferred.empty() {
		x := l.deferred.first
		l.deferred.remove(x)
		calls = append(calls, x)
	}
	slices.SortFunc(calls, func(a, b *call) int { return cmp.Compare(b.turn, a.turn) })
	for _, x := range calls {
		x.state = callQueued
		l.list(x).pushFront(x)
	}
}

// answered finishes x, or defers it if it must be sent again.
func (l *link) answered(from *conn, x *call) {
	if l.loggedIn.Load() {
		defer l.resumeAfterLogin()
	}
	if l.throttle.isOn.Load() {
		defer l.resumeAfterThrottle()
	}
	if l.deferForLogin(from, x) || l.deferThrottled(x) {
		return
	}
	if x.retryFor > 0 && x.err != nil {
		if l.deferForRetry(x) {
			return
		}
		x.err = x.withDoubt(x.err)
	}
	l.finish(x)
}

// deferForRetry defers x and returns true if its answer shows that the broker is going down, and x may still be
// retried.
func (l *link) deferForRetry(x *call) bool {
	doubt := false
	switch x.status {
	case protocol.StoreFailed, protocol.Internal:
		doubt = true
	case protocol.Draining:
	default:
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if x.abandoned || x.ownerGone || !x.retries(time.Now()) {
		return false
	}
	x.doubt = x.doubt || doubt
	x.lastErr, x.err = x.err, nil
	l.hold()
	l.deferCall(x)
	return true
}

// withDoubt returns the final error err of x. It adds ErrOutcomeUnknown if an earlier attempt may have taken effect.
func (x *call) withDoubt(err error) error {
	if !x.doubt || errors.Is(err, ErrOutcomeUnknown) {
		return err
	}
	return fmt.Errorf("%w: it was sent before and not answered (%w), then: %w", ErrOutcomeUnknown, x.lastErr, err)
}

// expireBy ensures that expire runs no later than at. The caller holds mu.
func (l *link) expireBy(at time.Time) {
	if !l.retryAt.IsZero() && !at.Before(l.retryAt) {
		return
	}
	l.retryAt = at
	if l.retryTimer == nil {
		l.retryTimer = time.AfterFunc(time.Until(at), l.expire)
	} else {
		l.retryTimer.Reset(time.Until(at))
	}
}

// limitOfflineWait starts the maxOffline timeout of the waiting call x, if there is no connection. The caller holds mu.
func (l *link) limitOfflineWait(x *call) {
	if l.conn == nil && x.maxOffline > 0 {
		x.offlineSince = time.Now()
		l.expireBy(l.expiryOf(x))
	}
}

// expiryOf returns when the waiting call x times out, or zero if only its owner's context limits it. For a call that
// was never sent, only time without a connection counts. The caller holds mu.
func (l *link) expiryOf(x *call) time.Time {
	switch {
	case x.sent && x.retryFor > 0:
		return x.retryUntil
	case l.conn != nil || x.maxOffline == 0:
		return time.Time{}
	case x.offlineSince.After(l.offlineSince):
		return x.offlineSince.Add(x.maxOffline)
	}
	return l.offlineSince.Add(x.maxOffline)
}

// expire fails the queued and deferred calls that have timed out. Calls in flight keep waiting for their answers.
func (l *link) expire() {
	var over []*call
	l.mu.Lock()
	l.retryAt = time.Time{}
	now := time.Now()
	var earliest time.Time
	for _, list := range []*callList{&l.urgent, &l.replies, &l.pops, &l.deferred, &l.ordinary} {
		for x, next := list.first, (*call)(nil); x != nil; x = next {
			next = x.next
			switch end := l.expiryOf(x); {
			case end.IsZero():
			case !now.Before(end):
				list.remove(x)
				x.state = callFinished
				over = append(over, x)
			case earliest.IsZero() || end.Before(earliest):
				earliest = end
			}
		}
	}
	down := l.down
	if !earliest.IsZero() {
		if soonest := now.Add(minExpireInterval); earliest.Before(soonest) {
			earliest = soonest
		}
		l.expireBy(earliest)
	}
	l.mu.Unlock()
	slices.SortFunc(over, func(a, b *call) int { return cmp.Compare(a.turn, b.turn) })
	for _, x := range over {
		switch {
		case x.doubt:
			x.err = fmt.Errorf("%w: sent again for %v: %w", ErrOutcomeUnknown, x.retryFor, x.lastErr)
		case x.lastErr != nil && x.sent:
			x.err = x.lastErr
		default:
			x.err = fmt.Errorf("leasemq: %s: %w to %s for %v: %w", x.op(), ErrNotConnected, l.addr, x.maxOffline, down)
		}
		l.finish(x)
	}
}
