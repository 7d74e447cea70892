package state

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/dedup"
)

const (
	// maxKeptKeys limits the expired unique keys that still find their jobs.
	maxKeptKeys = 4 << 20
	// findsFinishedMs is how long a job that has outlived its key is still found after its end. A client that resumes
	// a job with a signal can thus wait for its result.
	findsFinishedMs = 60_000
	// An eviction within promptEvictionMs of the expiry does not ask for such an end, which keeps a busy topic fast.
	promptEvictionMs = 1000
)

// LimitKeptKeys lowers the number of expired unique keys that MessageOfKey can find. The state must be empty.
func (st *State) LimitKeptKeys(limit int) {
	st.Stored.KeepExpired(min(limit, maxKeptKeys), func(topic uint32, m dedup.Holder, isCrowded bool) bool {
		if isCrowded { // the backlog of a group without workers must not displace the jobs that wait for a signal
			return st.isDelayedOrDelivered(topic, m)
		}
		return st.isUnfinished(topic, m) ||
			m.ExpiresMs < st.WallMs-promptEvictionMs && st.hasJustFinished(topic, m, Now{DelayMs: st.WallMs, LeaseMs: st.LeaseMs})
	})
}

// MessageOfKey returns the place of the newest message with a unique key. A key that has expired finds its message only
// while that is delayed, or open or dead in any group, and for another minute if the job was delivered more than once,
// as a suspended job is, or has ended without an ack.
func (st *State) MessageOfKey(topic uint32, key dedup.KeyHash, now Now) (at dedup.Place, ok bool) {
	id, m, ok := st.Stored.HolderOf(topic, key)
	ok = ok && (now.DelayMs < m.ExpiresMs || st.isUnfinished(topic, m) || st.hasJustFinished(topic, m, now))
	return dedup.Place{Queue: m.Queue, Offset: m.Offset, ID: id}, ok
}

// isUnfinished reports whether a message is delayed, or open or dead in any group. Without a group, a message is open
// while its topic stores it.
func (st *State) isUnfinished(topic uint32, m dedup.Holder) bool {
	if m.Number != 0 {
		return st.Delayed.Pending(m.Number)
	}
	if m.Queue&PlaceDelayed != 0 { // a snapshot of an older format has only the due time
		return st.WallMs/1000 < codec.DelayHandle(m.Offset).Second()
	}
	subs := st.Leases.Subs.OfTopic(topic)
	if len(subs) == 0 {
		slot, ok := st.Topics.QueueSlot(topic, m.Queue)
		return ok && m.Offset >= st.Topics.Queue(slot).Begin
	}
	for _, sub := range subs {
		if unfinished, _ := st.Leases.IsOpenOrDead(sub, m.Queue, m.Offset); unfinished {
			return true
		}
	}
	return false
}

// isDelayedOrDelivered reports whether an unfinished message is more than a part of a backlog.
func (st *State) isDelayedOrDelivered(topic uint32, m dedup.Holder) bool {
	return m.Queue&PlaceDelayed != 0 || slices.ContainsFunc(st.Leases.Subs.OfTopic(topic), func(sub uint32) bool {
		unfinished, hasEntry := st.Leases.IsOpenOrDead(sub, m.Queue, m.Offset)
		return unfinished && hasEntry
	})
}

// hasJustFinished reports whether a finished message is known to have ended recently, and after its key's expiry.
// The lease table does not know when a job was acked at its first delivery.
func (st *State) hasJustFinished(topic uint32, m dedup.Holder, now Now) bool {
	if m.Queue&PlaceDelayed != 0 {
		return false
	}
	withinMs := now.DelayMs - max(m.ExpiresMs, now.DelayMs-findsFinishedMs)
	for _, sub := range st.Leases.Subs.OfTopic(topic) {
		if l := st.Leases.Look(sub, m.Queue, m.Offset); l.Known && l.SinceMs > now.LeaseMs-withinMs {
			return true
		}
	}
	return false
}
