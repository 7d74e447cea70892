package journal

import (
	"testing"
	"time"
)

func TestCountedTimeExcludesOutages(t *testing.T) {
	var c LeaseClock
	var mono time.Duration
	c.start(7000, mono)
	tick := func(steps ...time.Duration) {
		for _, ms := range steps {
			mono += ms * time.Millisecond
			c.Tick(mono)
		}
	}
	tick(400, 10_500, 300, 2500, 100) // it runs for 900 ms, stands for 10 s, runs for 800 ms, stands for 2 s, and runs
	for realMs, want := range map[int64]int64{
		0: 0, 100: 100, 1000: 100, 2100: 100, 2500: 500, 2900: 900, 12_900: 900, 13_000: 1000, 60_000: 48_000,
	} {
		if got := c.CountedMs(realMs); got != want {
			t.Errorf("%d of the last %d ms were counted, want %d", got, realMs, want)
		}
	}
	for range 3 * maxOutages {
		tick(1000)
	}
	if got := c.CountedMs(100_000); got != 50_000 || len(c.outages.list) > maxOutages+1 {
		t.Errorf("%d of the last 100,000 ms were counted, and the clock remembers %d outages", got, len(c.outages.list))
	}
}
