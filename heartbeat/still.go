package heartbeat

import "math"

// A session may live and get nowhere: its heartbeats say so, with since when nothing has moved at the messages that it
// holds. They leave it in Live, which costs them a store. Who looks, from time to time, is the broker.

// Tell notes what the heartbeat says that Beat was called for: how many messages the session holds, and how long ago
// the work on any of them last got on.
func (l *Live) Tell(held, progressMs uint32) {
	still := uint32(0)
	if held > 0 {
		still = min(progressMs, math.MaxUint32-1) + 1
	}
	if l.stillMs.Load() != still {
		l.stillMs.Store(still)
	}
}

// StillSince is the lease clock since when the work has not got on, by the newest heartbeat, and never before that. ok
// is false when the session holds nothing, or does not say.
func (l *Live) StillSince() (ms int64, ok bool) {
	still := l.stillMs.Load() // before beatMs, which is stored first
	return l.beatMs.Load() - int64(still), still > 0
}

// SteadyAt is from when on the session can be judged by its heartbeats, if they go on coming: they have for its timeout
// then. One that was silent, or that the broker has not heard since its start, may have finished work, and first has to
// say so.
func (l *Live) SteadyAt(nowMs int64) int64 {
	if last := l.beatMs.Load(); last == 0 || nowMs+1-last > 2*l.intervalMs {
		return nowMs + l.timeoutMs
	}
	if back := l.backMs.Load(); back != 0 {
		return back + l.timeoutMs
	}
	return 0
}

// StalledMs returns the time without progress after which the session's client must report a handler. It returns 0 if
// the group's rule is too long for a report to express, or turns the detection off.
func (l *Live) StalledMs() uint32 {
	if ms := l.group.stalledMs.Load(); ms <= math.MaxUint32 {
		return uint32(ms)
	}
	return 0
}
