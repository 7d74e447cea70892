package heartbeat

import (
	"math"
	"sync/atomic"
)

// expired is the value of Live.lastSeenMs once the session has ended. It is the greatest int64, so no Refresh can
// overwrite it.
const expired = math.MaxInt64

// Live is the part of a live session that requests access without the journal lock, mainly the time of its last sign of
// life (any valid request). It is not part of the recorded state. After recovery, that time is set to the lease clock
// at which serving starts. Its methods are safe for concurrent use, except where they say otherwise.
type Live struct {
	// ID and Group are the ids of the session and its group. Slot is the session's slot in the registry.
	ID    uint64
	Group uint32
	Slot  uint32
	next  atomic.Pointer[Live] // next session in the same chain of the liveTable
	// SinceMs is the lease clock at which the session started, or -1 if the session was loaded from a snapshot.
	SinceMs int64
	// lastSeenMs is the lease clock of the last sign of life, or expired.
	lastSeenMs atomic.Int64
	// slowMs is the registry's slow time (see slow.go). excusedMs is its value up to which it does not count for this
	// session. suspectedMs is its value when suspect was set, and the journal lock guards it.
	slowMs      *atomic.Int64
	excusedMs   atomic.Int64
	suspectedMs int64
	// conn is the connection that the session is bound to, or nil, and graceMs is its close grace (see closing.go).
	// graceEndMs is the lease clock at which a running grace ends. It is 0 if none is running, and math.MaxInt64 after
	// Disconnected.
	conn       atomic.Pointer[Conn]
	graceMs    atomic.Uint32
	graceEndMs atomic.Int64
	leasesLost atomic.Uint32
	isLeaving  atomic.Bool // see SetLeaving
	// suspect is set from the time Advance reports the session as silent until Resume. The session has no timer
	// meanwhile. The journal lock guards it.
	suspect bool
	owner   atomic.Uint32
	group   *sharedGroup

	beatMs                atomic.Int64 // lease clock of the latest heartbeat plus 1; 0 if none since startup
	intervalMs, timeoutMs int64        // the values that REGISTER returned to the client
	pace                  pace
	timeoutFromMs         atomic.Int64 // lease clock before which the timeout does not begin; see Registry.DelayTimeouts

	// These fields detect stalled sessions (see progress.go).
	// noProgressMs is 1 plus the time without progress in the latest heartbeat, or 0 if the session held no messages.
	noProgressMs atomic.Uint32
	resumedMs    atomic.Int64 // lease clock at which heartbeats last resumed after a gap or a restart, or 0
	recovered    bool         // the session started before the broker began to serve

	// diedMs is when the session's will was executed, and willEndMs is the value that graceEndMs got then. The journal
	// lock guards both.
	diedMs, willEndMs int64

	finalSeenMs int64 // the last sign of life before Expire; guarded by the journal lock
}

// Refresh records a sign of life at the lease clock nowMs, and cancels a running close grace. It keeps the maximum, so
// a late call cannot move the time backward. It returns false if the session has expired.
func (l *Live) Refresh(nowMs int64) bool {
	l.Excuse(l.totalSlowMs())
	if l.graceEndMs.Load() != 0 {
		l.graceEndMs.Store(0)
	}
	for {
		seen := l.lastSeenMs.Load()
		if seen == expired {
			return false
		}
		if nowMs <= seen || l.lastSeenMs.CompareAndSwap(seen, nowMs) {
			return true
		}
	}
}

// Seen returns the lease clock of the last sign of life. ok is false if the session has expired.
func (l *Live) Seen() (ms int64, ok bool) {
	seen := l.lastSeenMs.Load()
	return seen, seen != expired
}

// Expire marks the session as expired if its last sign of life is still seen, and reports whether it did. A heartbeat
// that arrived after the caller read seen therefore saves the session. The caller must hold the journal lock.
func (l *Live) Expire(seen int64) bool {
	if !l.lastSeenMs.CompareAndSwap(seen, expired) {
		return false
	}
	l.finalSeenMs = seen
	return true
}

// LastSeen returns the lease clock of the last sign of life, even after Expire. The caller must hold the journal lock.
func (l *Live) LastSeen() int64 {
	if seen, alive := l.Seen(); alive {
		return seen
	}
	return l.finalSeenMs
}

// Missed reports whether the session has been silent for half of its timeout at the lease clock nowMs. If the timeout
// exceeds two heartbeat intervals, this is never true of a punctual session. It is true of a session that died at the
// same time as another one, by the time that other session expires. The caller must hold the journal lock.
func (l *Live) Missed(nowMs int64) bool { return 2*l.SilentMs(nowMs) >= l.timeoutMs }

// Absent reports whether the session is probably dead at the lease clock nowMs, although it has not ended: it has
// missed two heartbeats, or has given no sign of life since a connection that it used was closed. The caller must hold
// the journal lock.
func (l *Live) Absent(nowMs int64) bool {
	return l.graceEndMs.Load() != 0 || nowMs-l.LastSeen() >= 2*l.intervalMs
}

// Overdue reports whether the session has missed a heartbeat at the lease clock nowMs. It allows a heartbeat to be late by
// a third of the interval. The caller must hold the journal lock.
func (l *Live) Overdue(nowMs int64) bool { return 3*(nowMs-l.LastSeen()) >= 4*l.intervalMs }

// Disconnected notes that a connection that the session used was closed. The session is absent until its next sign of
// life, but does not end any earlier.
func (l *Live) Disconnected() { l.graceEndMs.CompareAndSwap(0, math.MaxInt64) }

// close marks the session as expired unconditionally.
func (l *Live) close() { l.lastSeenMs.Store(expired) }

// GroupVersion returns the version of the session's group.
func (l *Live) GroupVersion() uint64 { return l.group.version.Load() }

// GroupName returns the name of the session's group.
func (l *Live) GroupName() string { return l.group.name }

// Owner returns the id of the user who registered the session, or 0 if the broker had no users then.
func (l *Live) Owner() uint32 { return l.owner.Load() }

// LeasesLost returns how many of the session's leases have expired since the broker started.
func (l *Live) LeasesLost() uint32 { return l.leasesLost.Load() }

// AddLost counts an expired lease of the session.
func (l *Live) AddLost() { l.leasesLost.Add(1) }
