package heartbeat

import (
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/internal/histogram"
)

// Beats are the heartbeats of sessions since the broker started. Safe for concurrent use.
type Beats struct {
	mu   sync.Mutex
	late histogram.Histogram
	near uint64
}

// LateMs are the bounds of BeatFigures.Late.
var LateMs = histogram.NewScale(10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000, 30_000, 60_000, 300_000)

// BeatFigures are what Beats have measured. The first heartbeat of a session is not in them.
type BeatFigures struct {
	// Late has by how many milliseconds heartbeats have come later than their interval: a pause of the process, or of
	// the network.
	Late             []histogram.Class
	Count            uint64
	LateSum, LateMax int64
	// NearTimeout counts those that came when more than 0.8 of the session's timeout was over.
	NearTimeout uint64
}

func (b *Beats) add(lateMs int64, near bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.late.Scale = LateMs
	b.late.Add(lateMs)
	if near {
		b.near++
	}
}

// Figures reads them.
func (b *Beats) Figures() BeatFigures {
	b.mu.Lock()
	defer b.mu.Unlock()
	return BeatFigures{b.late.Classes(), b.late.Count, b.late.Sum, b.late.Max, b.near}
}

// groupWords are what calls read and write of a group without the section's lock.
type groupWords struct {
	name      string
	version   atomic.Uint64
	stalledMs atomic.Uint64 // the group's rule
	beats     Beats
}

// Beat measures a heartbeat of a live session. tooFast is true once for a session that does not keep to its interval.
func (r *Registry) Beat(l *Live, nowMs int64) (tooFast bool) {
	last := l.beatMs.Swap(nowMs + 1)
	if last == 0 {
		if l.recovered {
			l.backMs.Store(nowMs)
		}
		return false
	}
	gap := nowMs + 1 - last
	if gap > 2*l.intervalMs {
		l.backMs.Store(nowMs)
	}
	late, near := gap-l.intervalMs, gap*5 > l.timeoutMs*4
	l.group.beats.add(late, near)
	r.beats.add(late, near)
	early, tooFast := l.pace.beat(gap, l.intervalMs)
	if early {
		r.early.Add(1)
	}
	return tooFast
}

// EarlyBeats counts the heartbeats that came much earlier than they were due: see toofast.go.
func (r *Registry) EarlyBeats() uint64 { return r.early.Load() }

// Beats are the heartbeats of all sessions, those of groups that are gone included.
func (r *Registry) Beats() BeatFigures { return r.beats.Figures() }

// BeatsOf are the heartbeats of a group.
func (r *Registry) BeatsOf(group uint32) BeatFigures {
	if w := r.words[group]; w != nil {
		return w.beats.Figures()
	}
	return BeatFigures{}
}
