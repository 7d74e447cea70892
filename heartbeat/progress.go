package heartbeat

import "math"

// A session is stalled if it sends heartbeats but makes no progress on its messages. Each heartbeat reports the time
// since the last progress, which is stored in Live at the cost of one atomic write. The broker checks it periodically.

// Tell records the progress report of a heartbeat: the number of messages that the session holds, and the milliseconds
// since it last made progress on any of them. Call it after Registry.Beat for the same heartbeat.
func (l *Live) Tell(held, progressMs uint32) {
	encoded := uint32(0)
	if held > 0 {
		encoded = min(progressMs, math.MaxUint32-1) + 1
	}
	if l.noProgressMs.Load() != encoded {
		l.noProgressMs.Store(encoded)
	}
}

// StillSince returns the lease clock of the session's last progress, according to its latest heartbeat. If it races
// with a heartbeat, the result may be too late, but never too early. ok is false if the session holds no messages or
// does not report progress.
func (l *Live) StillSince() (ms int64, ok bool) {
	encoded := l.noProgressMs.Load() // load this first, because a heartbeat stores beatMs first
	return l.beatMs.Load() - int64(encoded), encoded > 0
}

// SteadyAt returns the earliest lease clock at which the session may be judged stalled, which is when its heartbeats
// will have arrived regularly for a full session timeout. After a gap in its heartbeats or a restart of the broker, a
// session needs that time to report the work that it finished meanwhile. The result is 0 if there was no such
// interruption.
func (l *Live) SteadyAt(nowMs int64) int64 {
	if last := l.beatMs.Load(); last == 0 || nowMs+1-last > 2*l.intervalMs {
		return nowMs + l.timeoutMs
	}
	if resumed := l.resumedMs.Load(); resumed != 0 {
		return resumed + l.timeoutMs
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
