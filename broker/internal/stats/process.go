package stats

import (
	"math"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

const (
	pauseMetric = "/sched/pauses/total/gc:seconds" // the distribution of garbage collection pauses
	liveMetric  = "/gc/heap/live:bytes"            // the heap in use after the last collection
)

// Process returns the metrics of this process. It makes system calls, so do not call it under the journal lock.
func Process() []protocol.Stat {
	cpu, rssAnon := processUse()
	var gc debug.GCStats
	debug.ReadGCStats(&gc)
	sample := []metrics.Sample{{Name: pauseMetric}, {Name: liveMetric}}
	metrics.Read(sample)
	live := uint64(0)
	if v := sample[1].Value; v.Kind() == metrics.KindUint64 {
		live = v.Uint64()
	}
	return []protocol.Stat{
		{Name: "process_cpu_us", Value: uint64(cpu.Microseconds())},
		{Name: "process_rss_anon_bytes", Value: rssAnon},
		{Name: "process_heap_live_bytes", Value: live},
		{Name: "gc_cycles", Value: uint64(gc.NumGC)},
		{Name: "gc_pause_us_total", Value: uint64(gc.PauseTotal.Microseconds())},
		{Name: "gc_pause_us_max", Value: uint64(longest(sample[0].Value).Microseconds())},
	}
}

// longest returns the upper bound of the highest bucket that is not empty.
func longest(v metrics.Value) time.Duration {
	if v.Kind() != metrics.KindFloat64Histogram {
		return 0
	}
	h := v.Float64Histogram()
	for i := len(h.Counts) - 1; i >= 0; i-- {
		if h.Counts[i] == 0 {
			continue
		}
		seconds := h.Buckets[i+1]
		if math.IsInf(seconds, 1) {
			seconds = h.Buckets[i]
		}
		return time.Duration(seconds * float64(time.Second))
	}
	return 0
}
