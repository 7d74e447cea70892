package node

import (
	"testing"
	"time"
)

// TestRestIsAsLongAsTheWork, also where each sleep is longer than a hold.
func TestRestIsAsLongAsTheWork(t *testing.T) {
	const holds, grain = 1000, 2 * time.Millisecond
	for _, held := range []time.Duration{100 * time.Microsecond, time.Millisecond, 5 * time.Millisecond} {
		var r Rest
		var slept time.Duration
		for range holds {
			r.Take(held, func(d time.Duration) time.Duration {
				d = d.Truncate(grain) + grain
				slept += d
				return d
			})
		}
		if worked := holds * held; slept < worked || slept > worked+grain {
			t.Errorf("%v of rest for %v of work in holds of %v", slept, worked, held)
		}
	}
}

// TestRestAfterAStoppedProcess: the hour that a hold, or a sleep, seems to have taken is not made up for.
func TestRestAfterAStoppedProcess(t *testing.T) {
	var r Rest
	var asked []time.Duration
	sleep := func(d time.Duration) time.Duration {
		asked = append(asked, d)
		return time.Hour
	}
	r.Take(time.Hour, sleep)
	for range 11 {
		r.Take(time.Millisecond, sleep)
	}
	if len(asked) != 2 || asked[0] != 10*time.Millisecond || asked[1] != time.Millisecond {
		t.Errorf("sleeps of %v", asked)
	}
}
