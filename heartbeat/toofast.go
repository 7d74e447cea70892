package heartbeat

import "sync/atomic"

const (
	// A heartbeat is early if it arrives less than interval/earlyDivisor after the previous one. A single early
	// heartbeat is normal, because a client repeats one that was lost with its connection. maxEarlyStreak early
	// heartbeats in a row mean that the client ignores its interval.
	earlyDivisor   = 5
	maxEarlyStreak = 10
)

// pace detects a session that sends heartbeats too often. It is safe for concurrent use.
type pace struct {
	earlyStreak atomic.Uint32 // consecutive early heartbeats
	reported    atomic.Bool
}

// beat records a heartbeat that arrived gapMs after the previous one. tooFast is true only the first time that
// maxEarlyStreak heartbeats in a row have been early.
func (p *pace) beat(gapMs, intervalMs int64) (early, tooFast bool) {
	if gapMs*earlyDivisor >= intervalMs {
		if p.earlyStreak.Load() > 0 {
			p.earlyStreak.Store(0)
		}
		return false, false
	}
	return true, p.earlyStreak.Add(1) == maxEarlyStreak && !p.reported.Swap(true)
}
