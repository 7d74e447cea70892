package heartbeat

import (
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/internal/container/histogram"
)

// Beats measures how punctual heartbeats have been since the broker started. It is safe for concurrent use.
type Beats struct {
	mu          sync.Mutex
	late        histogram.Histogram
	nearTimeout uint64
}

// LateMs holds the bucket bounds of BeatFigures.Late, in milliseconds.
var LateMs = histogram.NewScale(10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000, 30_000, 60_000, 300_000)

// BeatFigures holds the heartbeat metrics that Beats has collected. They exclude each session's first heartbeat.
type BeatFigures struct {
	// Late is a histogram of the milliseconds by which the gap between two heartbeats exceeded the session's interval.
	// A large value indicates a pause of the client or the network.
	Late             []histogram.Class
	Count            uint64
	LateSum, LateMax int64
	// NearTimeout counts the heartbeats that followed a gap of more than 80% of the session timeout.
	NearTimeout uint64
}

func (b *Beats) add(lateMs int64, near bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.late.Scale = LateMs
	b.late.Add(lateMs)
	if near {
		b.nearTimeout++
	}
}

// Figures returns the current metrics.
func (b *Beats) Figures() BeatFigures {
	b.mu.Lock()
	defer b.mu.Unlock()
	return BeatFigures{b.late.Classes(), b.late.Count, b.late.Sum, b.late.Max, b.nearTimeout}
}

// sharedGroup holds the data of a group that requests access without the journal lock.
type sharedGroup struct {
	name      string
	version   atomic.Uint64
	stalledMs atomic.Uint64 // copy of the group's rule StalledMs
	beats     Beats
}

// Beat records a heartbeat of a live session at the lease clock nowMs, for the metrics and the detection of stalls.
// tooFast is true at most once per session, when its client is found to send heartbeats far more often than it should.
func (r *Registry) Beat(l *Live, nowMs int64) (tooFast bool) {
	last := l.beatMs.Swap(nowMs + 1)
	if last == 0 {
		if l.recovered {
			l.resumedMs.Store(nowMs)
		}
		return false
	}
	gap := nowMs + 1 - last
	if gap > 2*l.intervalMs {
		l.resumedMs.Store(nowMs)
	}
	late, near := gap-l.intervalMs, gap*5 > l.timeoutMs*4
	l.group.beats.add(late, near)
	r.beats.add(late, near)
	early, tooFast := l.pace.beat(gap, l.intervalMs)
	if early {
		r.earlyBeats.Add(1)
	}
	return tooFast
}

// EarlyBeats returns the number of heartbeats that arrived less than a fifth of their interval after the previous one.
func (r *Registry) EarlyBeats() uint64 { return r.earlyBeats.Load() }

// Beats returns the heartbeat metrics of all groups, including deleted ones.
func (r *Registry) Beats() BeatFigures { return r.beats.Figures() }

// BeatsOf returns the heartbeat metrics of one group, or zeros if the group does not exist.
func (r *Registry) BeatsOf(group uint32) BeatFigures {
	if g := r.shared[group]; g != nil {
		return g.beats.Figures()
	}
	return BeatFigures{}
}
