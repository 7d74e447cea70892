package lease

import "github.com/leasemq/leasemq/codec"

// RetryNow applies a RETRY_NOW record. Whether the timer of a message has fired is not part of the state, so the record
// accepts any waiting message.
func (t *Table) RetryNow(r *codec.RetryNow) {
	for k := range r.Messages {
		m := &r.Messages[k]
		_, i := t.messageOf(r.Sub, m)
		if i == 0 || t.entries.At(i).state != waiting {
			t.violate("retry of offset %d by token %d, which is not waiting", m.Offset, m.Token)
			continue
		}
		e := t.entries.Mut(i)
		e.atMs = min(e.atMs, e.sinceMs) // as if it had been released without a wait, so a snapshot restores it as ready
		if !e.ready {
			t.wheel.Cancel(i)
			t.makeReady(i)
		}
	}
}

// IsOpen reports whether the message is ready, blocked, leased or retrying.
func (l *Look) IsOpen() bool {
	return l.Progress == NotReached || l.Progress == Parked || l.Progress == Leased || l.Progress == Waiting
}

// IsRetrying reports whether the message waits for its next attempt at nowMs on the lease clock.
func (l *Look) IsRetrying(nowMs int64) bool { return l.Progress == Waiting && l.AtMs > nowMs }

// Tracked returns how many messages of all subscriptions take an entry, without dead letters. Unlike Unsettled, it
// includes those that have ended ahead of their cursors.
func (t *Table) Tracked() int { return t.Unsettled() + t.done }
