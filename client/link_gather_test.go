package client

import (
	"slices"
	"testing"
	"time"
)

func TestYieldsPauseOnlyIfTheyGatherTooLittle(t *testing.T) {
	type yield struct {
		took     time.Duration
		requests int
	}
	busyCallers := slices.Repeat([]yield{{100 * time.Microsecond, 20}}, 1000)
	for name, c := range map[string]struct {
		yields    []yield
		wantPause time.Duration
	}{
		"slow yields with many requests":  {slices.Repeat([]yield{{5 * time.Millisecond, 60}}, 1000), 0},
		"one preemption among quick ones": {slices.Concat(busyCallers, []yield{{10 * time.Millisecond, 0}}), 0},
		"CPU-bound handlers":              {[]yield{{20 * time.Millisecond, 2}}, 2 * time.Second},
		"CPU-bound handlers and callers":  {slices.Concat(busyCallers, []yield{{20 * time.Millisecond, 250}}), 2 * time.Second},
	} {
		var b yieldBudget
		now := time.Unix(1, 0)
		for i, y := range c.yields {
			if !b.allows(now) {
				t.Fatalf("%s: yield %d is not allowed", name, i)
			}
			b.spend(now, y.took, y.requests)
		}
		if end := now.Add(c.wantPause); !b.allows(end) || c.wantPause > 0 && b.allows(end.Add(-1)) {
			t.Errorf("%s: yields pause for %v, want %v", name, b.pausedUntil.Sub(now), c.wantPause)
		}
	}
}
