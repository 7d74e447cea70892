package mmaplog

import (
	"math"
	"sync/atomic"
	"time"
)

// bound limits how many bytes may be written but not yet synced. Under SyncInterval, the limit is what the disk was
// measured to flush in two intervals. A power loss therefore loses about two intervals of data, and flushes do not keep
// growing, however fast the page cache accepts writes. Under SyncAlways, the limit is the constant boundAlways.
type bound struct {
	limit    atomic.Int64
	rate     atomic.Int64 // the disk's flush rate in bytes per second, as a moving average
	maxLimit int64
	interval time.Duration // 0 if the limit is fixed
}

const (
	boundFloor = 8 << 20 // the lowest limit: enough to keep the disk busy, and to measure its rate
	// sampleBytes is the smallest flush that is used to measure the rate. Latency dominates the time of smaller ones.
	sampleBytes = 4 << 20
	// boundAlways is the limit under SyncAlways. One half is flushed while the other half is written, so the first
	// answer of a batch waits for at most 8 MiB.
	boundAlways = 16 << 20
)

func (b *bound) init(o Options) {
	switch o.Policy {
	case SyncAlways:
		b.maxLimit = boundAlways
	case SyncInterval:
		b.maxLimit, b.interval = o.MaxUnsynced, o.Interval
	case SyncNever:
		b.maxLimit = math.MaxInt64
	}
	b.limit.Store(b.maxLimit)
}

// sample updates the rate and the limit after a flush. Only the flushing goroutine calls it.
func (b *bound) sample(bytes int64, took time.Duration) {
	if bytes < sampleBytes || took <= 0 {
		return
	}
	rate := int64(float64(bytes) / took.Seconds())
	if old := b.rate.Load(); old != 0 {
		rate = (3*old + rate) / 4
	}
	b.rate.Store(rate)
	if b.interval == 0 {
		return
	}
	limit := int64(float64(rate) * 2 * b.interval.Seconds())
	b.limit.Store(min(b.maxLimit, max(limit, boundFloor)))
}
