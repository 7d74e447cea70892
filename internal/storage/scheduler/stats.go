package scheduler

import (
	"fmt"
	"sync/atomic"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// counters counts messages since the broker started, except that refused counts FIRE records that found no room.
type counters struct {
	sent, delivered, recalled, rescheduled, dropped, refused atomic.Uint64
	late                                                     lateness
}

// lateness is a histogram of how long after their due time messages became visible. Updates need the journal lock, and
// any goroutine may read it.
type lateness struct {
	within [len(latenessMs) + 1]atomic.Uint64
	maxMs  atomic.Int64
	sumMs  atomic.Int64
}

// latenessMs holds the upper bounds of the buckets of lateness.
var latenessMs = [...]int64{1, 2, 5, 10, 20, 50, 100, 1000, 10_000}

func (d *lateness) add(ms int64) {
	i := 0
	for i < len(latenessMs) && ms > latenessMs[i] {
		i++
	}
	d.within[i].Add(1)
	d.sumMs.Add(max(ms, 0))
	if ms > d.maxMs.Load() {
		d.maxMs.Store(ms)
	}
}

// Lateness returns a histogram of how long after their due time messages became visible. counts[i] is the number above
// boundsMs[i-1] and up to boundsMs[i], and the extra last count is the number above all bounds. sumMs is the total.
func (s *Scheduler) Lateness() (boundsMs []int64, counts []uint64, sumMs int64) {
	sumMs = s.late.sumMs.Load()
	for i := range s.late.within {
		counts = append(counts, s.late.within[i].Load())
	}
	return latenessMs[:], counts, sumMs
}

// Stats calls add with each metric of delayed messages for the answer to STATS.
func (s *Scheduler) Stats(tx *journal.Tx, add func(name string, value uint64)) {
	t, x := tx.State.Delayed, s.Index.Glance()
	add("delay_sent", s.sent.Load())
	add("delay_delivered", s.delivered.Load())
	add("delay_recalled", s.recalled.Load())
	add("delay_rescheduled", s.rescheduled.Load())
	add("delay_dropped", s.dropped.Load())
	add("delay_store_full", s.refused.Load())
	add("delay_pending", t.Len()-t.Forgotten())
	add("delay_pending_bytes", t.Bytes())
	add("delay_overdue_ms", uint64(s.overdueMs()))
	add("delay_loops_live", uint64(s.Live()))
	add("delay_index_memory", uint64(x.Memory))
	add("delay_index_runs", uint64(x.Runs))
	add("delay_index_entries", uint64(x.RunEntries))
	add("delay_index_bytes", uint64(x.RunBytes))
	var sum uint64
	for i, ms := range latenessMs {
		sum += s.late.within[i].Load()
		add(fmt.Sprintf("delay_error_within_%d_ms", ms), sum)
	}
	add("delay_error_max_ms", uint64(max(s.late.maxMs.Load(), 0)))
}

// overdueMs returns how long the earliest entry of the index has been due, or 0 if none is due.
func (s *Scheduler) overdueMs() (ms int64) {
	for kind := range delay.Kind(delay.Kinds) {
		if dueMs, ok := s.Index.NextDue(kind); ok {
			ms = max(ms, s.nowMs(codec.DelayKind(kind))-dueMs)
		}
	}
	return ms
}
