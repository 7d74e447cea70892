package journal

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// After a restart the delay clock must not be even a microsecond ahead, or a message would be delivered early.
func TestRestartGoesOnWithTheSameDelayClock(t *testing.T) {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 1))
	for range 1000 {
		since := time.Duration(random.Int64N(int64(1000 * time.Hour))) // the time since boot
		at := func(passed, process time.Duration) reading {
			return reading{
				mono: process, sinceBoot: since + passed, boot: [16]byte{1},
				wall: time.Unix(1_800_000_000, random.Int64N(int64(time.Second))).Add(passed),
			}
		}
		first, second, third := &DelayClock{}, &DelayClock{}, &DelayClock{}
		first.start(0, nil, at(0, 0))
		stamp := first.At(time.Minute).Truncate(time.Millisecond)
		passed := time.Minute + time.Duration(random.Int64N(int64(time.Minute)))
		want := first.At(passed)
		// The monotonic clock of a new process has a different starting point.
		second.start(stamp, &first.clocks, at(passed, 5*time.Microsecond))
		if got := second.At(5 * time.Microsecond); got != want {
			t.Fatalf("after a restart the clock is ahead by %v", got-want)
		}
		third.start(stamp, &second.clocks, at(passed+time.Second, 0))
		if got := third.At(0); got != want+time.Second {
			t.Fatalf("after two restarts the clock is ahead by %v", got-want-time.Second)
		}
	}
}
