package broker

import (
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// The clock stands still in these tests, so the senders are infinitely fast.

func TestSizeLimitsHoldAtAnySpeed(t *testing.T) {
	t.Parallel()
	const segment, limit, written = 64 << 10, 8, 64
	for name, policy := range map[string]Retention{"size": {Bytes: limit * segment}, "hard size": {HardBytes: limit * segment}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention = segment, policy })
			c := r.dial()
			for range written {
				r.fill(c, "jobs", 1)
				r.pass(0)
				if n := r.e.Log().Stats().Segments; n > 2*limit {
					t.Fatalf("the log has %d segments, and its limit is %d", n, limit)
				}
			}
			if n := r.e.node.Stats.Snapshots.Load(); n > written/2 {
				t.Errorf("%d snapshots were taken for %d segments", n, written)
			}
		})
	}
}

func TestGrowthOfTheLogWakesTheCleaner(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Bytes, o.Internal.Manual = 64<<10, 256<<10, false })
	c := r.dial()
	testwait.Until(t, "segments are deleted", func() bool {
		r.fill(c, "jobs", 1)
		return r.removed() >= 8
	})
}

func TestLargeSnapshotsAreNotRepeatedForEachSegment(t *testing.T) {
	const segment = 64 << 10
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Bytes = segment, segment })
	c := r.dial()
	for producer := range uint64(1000) {
		c.send("jobs", fromProducer(1+producer, 1, "x"))
	}
	snapshotBytes, start := uint64(r.take().Bytes), r.e.Log().Appended()
	for range 24 {
		r.fill(c, "jobs", 1)
		r.pass(0)
	}
	// The first snapshot for retention needs no growth.
	if n, grown := r.e.node.Stats.Snapshots.Load()-2, r.e.Log().Appended()-start; n == 0 || n*snapshotBytes > grown/8 {
		t.Errorf("%d snapshots of %d bytes were taken for %d bytes of log", n, snapshotBytes, grown)
	}
}
