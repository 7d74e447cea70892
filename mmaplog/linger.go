package mmaplog

import (
	"sync/atomic"
	"time"
)

const (
	// maxLinger bounds the latency that lingering adds to an answer.
	maxLinger = 800 * time.Microsecond
	// sleepOverhead is about how much longer than requested a short sleep takes.
	sleepOverhead = 50 * time.Microsecond
)

// linger keeps flushes apart under SyncAlways. A flush and the wake-ups around it cost as much CPU time as many
// messages, and a fast disk would otherwise flush after every second message.
type linger struct {
	allowed atomic.Int64 // the argument of the latest Log.Linger since a flush began
	until   atomic.Int64 // when the next flush should begin, as a reading of monotonic; 0 means at once
	sleep   func(time.Duration)
}

// Linger lets the log keep its next two flushes d apart, but at most 0.8 ms, so that the second serves more records.
// The time counts from the beginning of the first, so it adds nothing to a flush that takes longer than that. Linger
// affects only SyncAlways, and never blocks.
func (l *Log) Linger(d time.Duration) { l.linger.allowed.Store(int64(min(d, maxLinger))) }

func (g *linger) beginFlush() {
	if allowed := g.allowed.Swap(0); allowed > 0 {
		g.until.Store(monotonic() + allowed)
	}
}

// wait is called by the writer before it writes the given number of bytes. It reports whether it has waited.
func (g *linger) wait(unwritten uint64) bool {
	until := g.until.Swap(0)
	if until == 0 || unwritten >= smallBatchBytes {
		return false
	}
	left := time.Duration(until-monotonic()) - sleepOverhead
	if left > 0 {
		g.sleep(left)
	}
	return left > 0
}
