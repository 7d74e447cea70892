package lease

import "github.com/leasemq/leasemq/codec"

// RetryNow applies a RETRY_NOW record, which makes retrying messages ready at once. Whether a message's timer has fired
// is not part of the replicated state, so the record accepts any requeued message.
func (t *Table) RetryNow(r *codec.RetryNow) {
	for k := range r.Messages {
		m := &r.Messages[k]
		c, i := t.messageOf(r.Sub, m)
		if i == 0 || t.entries.At(i).state != requeued {
			t.violate("retry of offset %d with token %d, which is neither retrying nor ready again", m.Offset, m.Token)
			continue
		}
		e := t.entries.Mut(i)
		// The message now looks as if it had been released without delay, so a snapshot restores it as ready.
		e.atMs = min(e.atMs, e.sinceMs)
		if !e.ready {
			t.leaveAside(c, i)
			t.wheel.Cancel(i)
			t.countSuspended(i, -1)
			t.makeReady(i)
		}
	}
}

// IsOpen reports whether the message is ready, blocked, leased or retrying.
func (l *Look) IsOpen() bool {
	return l.Progress == NotReached || l.Progress == Parked || l.Progress == Leased || l.Progress == Waiting
}

// IsRetrying reports whether the message is in its back-off at nowMs on the lease clock.
func (l *Look) IsRetrying(nowMs int64) bool {
	return l.Progress == Waiting && l.AtMs > nowMs && !l.Suspended
}

// AwaitsRetry reports whether an attempt at the message has failed or was postponed, and the next one has not started.
// Unlike IsRetrying, it stays true when the back-off has passed.
func (l *Look) AwaitsRetry(nowMs int64) bool { return l.IsRetrying(nowMs) || l.unsuccessful }

// unsuccessful reports whether e is requeued after an attempt that failed, expired, lost its session or was postponed.
// A message that its holder or an operator has merely released is not.
func (e *entry) unsuccessful() bool {
	if e.state != requeued {
		return false
	}
	switch cause := e.ending.cause(); {
	case cause == CausePostponed: // a worker that shuts down postpones its jobs by zero
		return e.atMs > e.sinceMs
	case cause == CauseFailed, cause == CauseExpired, cause == CauseLost, e.inPlace(): // a prefetch is no attempt
		return e.failures > 0 || e.expiries > 0 || e.losses > 0
	}
	return false
}

// Tracked returns the number of entries of all subscriptions, excluding dead letters. Unlike Unsettled, it includes the
// messages that finished before their cursor reached them.
func (t *Table) Tracked() int { return t.Unsettled() + t.finishedEntries }
