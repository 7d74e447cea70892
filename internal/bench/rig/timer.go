package rig

import (
	"context"
	"time"
)

// SendTimer lets one sender wait for the due times of its messages, and says from when their latency counts.
//
// A sleep of Go ends up to a millisecond late, which is several times the latency of a broker. Latency therefore never
// counts from before the end of the last sleep. A sender that the broker has held up does not sleep, so its latencies
// count from the due times, and include the stall.
type SendTimer struct {
	Sleep  func(context.Context, time.Duration) error // nil means the function Sleep
	wokeAt time.Time
}

// Wait waits until due, and returns the time from which the message's latency counts. It fails if ctx has ended.
func (t *SendTimer) Wait(ctx context.Context, due time.Time) (start time.Time, err error) {
	if wait := time.Until(due); wait > 0 {
		if t.Sleep == nil {
			t.Sleep = Sleep
		}
		if err := t.Sleep(ctx, wait); err != nil {
			return due, err
		}
		t.wokeAt = time.Now()
	}
	if t.wokeAt.After(due) {
		return t.wokeAt, context.Cause(ctx)
	}
	return due, context.Cause(ctx)
}
