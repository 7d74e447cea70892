package heartbeat

import "sync/atomic"

const (
	// A heartbeat is too early when the one before came less than interval/earlyShare ago. One may be: a client repeats
	// what was lost with its connection. manyEarly in a row come from a client that does not keep to its interval.
	earlyShare = 5
	manyEarly  = 10
)

// pace is how a session keeps to its interval. Safe for concurrent use.
type pace struct {
	early atomic.Uint32 // heartbeats in a row that came too early
	told  atomic.Bool
}

// beat notes a heartbeat that came so long after the one before. tooFast is true once, for manyEarly in a row.
func (p *pace) beat(gapMs, intervalMs int64) (early, tooFast bool) {
	if gapMs*earlyShare >= intervalMs {
		if p.early.Load() > 0 {
			p.early.Store(0)
		}
		return false, false
	}
	return true, p.early.Add(1) == manyEarly && !p.told.Swap(true)
}
