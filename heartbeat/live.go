package heartbeat

import (
	"math"
	"sync/atomic"
)

// expired in a Live word means that the session is over. It is the greatest value, so that no refresh can
// undo it.
const expired = math.MaxInt64

// Live is the part of a live session that calls touch without the section's lock: when it last gave a
// sign of life. It is not part of the hashed state; after a recovery it starts at the lease clock at
// which serving starts. Safe for concurrent use.
type Live struct {
	// ID is the session, Group its group, Slot its place in the registry.
	ID    uint64
	Group uint32
	Slot  uint32
	next  atomic.Pointer[Live] // of its chain in the liveTable
	// SinceMs is the lease clock at which the session began; -1: not known, it comes from a snapshot.
	SinceMs int64
	// word is the lease-clock time of the newest sign of life, or expired.
	word atomic.Int64
	// conn is the connection that the session ends with, graceMs after it was closed; nil: it ends with none. endsMs
	// is the lease clock at which it ends by that, 0 if it does not: see closing.go and Disconnected.
	conn    atomic.Pointer[Conn]
	graceMs atomic.Uint32
	endsMs  atomic.Int64
	lost    atomic.Uint32
	// suspect: it was found silent, and has no timer until Resume. Guarded by the lock of the state.
	suspect bool
	owner   atomic.Uint32
	group   *groupWords

	beatMs                atomic.Int64 // lease clock of the newest heartbeat, and 1; 0: there was none since the broker started
	intervalMs, timeoutMs int64        // as the session was told
	pace                  pace

	// See still.go.
	stillMs   atomic.Uint32 // by the newest heartbeat, for how long the work has not got on, and 1; 0: it holds nothing
	backMs    atomic.Int64  // lease clock at which heartbeats came again that had been missing; 0: none were
	recovered bool          // it is older than the start of the broker

	seenMs int64 // of one that has expired: its last sign of life. Guarded by the lock of the state
}

// Refresh notes a sign of life: an atomic maximum, so that late calls never take time back. It is false
// when the session has expired.
func (l *Live) Refresh(nowMs int64) bool {
	if l.endsMs.Load() != 0 {
		l.endsMs.Store(0)
	}
	for {
		seen := l.word.Load()
		if seen == expired {
			return false
		}
		if nowMs <= seen || l.word.CompareAndSwap(seen, nowMs) {
			return true
		}
	}
}

// Seen is the newest sign of life; ok is false when the session has expired.
func (l *Live) Seen() (ms int64, ok bool) {
	seen := l.word.Load()
	return seen, seen != expired
}

// Expire ends the session if its newest sign of life is still the one that the caller judged: a
// heartbeat that came in between wins.
func (l *Live) Expire(seen int64) bool {
	if !l.word.CompareAndSwap(seen, expired) {
		return false
	}
	l.seenMs = seen
	return true
}

// LastSeen is the newest sign of life, also of a session that Expire has ended.
func (l *Live) LastSeen() int64 {
	if seen, alive := l.Seen(); alive {
		return seen
	}
	return l.seenMs
}

// Missed tells whether the session has been silent for half of its timeout at the lease clock nowMs. With a timeout of
// more than two intervals, one whose heartbeats come in time never has; and one that died together with another has
// when that one ends.
func (l *Live) Missed(nowMs int64) bool { return 2*(nowMs-l.LastSeen()) >= l.timeoutMs }

// Absent reports whether the session is probably dead at the lease clock nowMs, although it has not ended: it has
// missed two heartbeats, or has given no sign of life since a connection that it used was closed.
func (l *Live) Absent(nowMs int64) bool {
	return l.endsMs.Load() != 0 || nowMs-l.LastSeen() >= 2*l.intervalMs
}

// Disconnected notes that a connection that the session used was closed. The session is absent until its next sign of
// life, but does not end any earlier.
func (l *Live) Disconnected() { l.endsMs.CompareAndSwap(0, math.MaxInt64) }

// close ends the word whatever it is.
func (l *Live) close() { l.word.Store(expired) }

// GroupVersion is the version of the session's group.
func (l *Live) GroupVersion() uint64 { return l.group.version.Load() }

// GroupName is the name of the session's group.
func (l *Live) GroupName() string { return l.group.name }

// Owner is the user who has registered the session; 0: there were no users then.
func (l *Live) Owner() uint32 { return l.owner.Load() }

// LeasesLost counts leases of the session that ended by time since the broker started.
func (l *Live) LeasesLost() uint32 { return l.lost.Load() }

// AddLost counts a lease that ended by time.
func (l *Live) AddLost() { l.lost.Add(1) }
