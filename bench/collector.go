package bench

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/bench/rig"
)

// The load generator shares the machine with the broker. With Go's default setting, its few MiB of live memory would be
// collected many times per second. With a fixed high setting, a load of thousands of handlers would take gigabytes.
const (
	minGCPercent, maxGCPercent = 100, 1000
	garbageBytes               = 192 << 20 // how much garbage may build up, within those bounds
	adjustGCEvery              = 250 * time.Millisecond
)

// relaxCollector makes garbage collections rare until restore is called.
func relaxCollector() (restore func()) {
	original := debug.SetGCPercent(maxGCPercent)
	ctx, stop := context.WithCancel(context.Background())
	var adjusting sync.WaitGroup
	adjusting.Go(func() {
		live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}}
		for current := maxGCPercent; rig.Sleep(ctx, adjustGCEvery) == nil; {
			metrics.Read(live)
			if percent := gcPercentFor(live[0].Value.Uint64() + live[1].Value.Uint64()); percent != current {
				current = percent
				debug.SetGCPercent(percent)
			}
		}
	})
	return func() {
		stop()
		adjusting.Wait()
		debug.SetGCPercent(original)
	}
}

// gcPercentFor returns a multiple of 100, because each change of the setting pauses the program.
func gcPercentFor(liveBytes uint64) int {
	return int(min(max(garbageBytes/max(liveBytes, 1)*100, minGCPercent), maxGCPercent))
}
