package background

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func TestStepsFollowTheirPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Loop
		began := time.Now()
		var at []time.Duration
		l.Start(nil, func(Run) time.Duration {
			at = append(at, time.Since(began))
			if len(at) == 3 {
				return Never
			}
			return time.Second
		})
		time.Sleep(time.Minute)
		l.Kick()
		synctest.Wait()
		l.Stop()
		l.Wait()
		want := []time.Duration{0, time.Second, 2 * time.Second, time.Minute}
		if len(at) != len(want) {
			t.Fatalf("steps at %v, want %v", at, want)
		}
		for i := range want {
			if at[i] != want[i] {
				t.Fatalf("steps at %v, want %v", at, want)
			}
		}
	})
}

// The loop is stopped and started many times while a step hangs. When that step returns, its run is stale, it is not
// repeated, and only one goroutine is left.
func TestAStuckStepOfAStoppedRunDoesNothingMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Loop
		release := make(chan struct{})
		var effects, stale atomic.Int32
		stuck := true
		step := func(r Run) time.Duration {
			if stuck {
				stuck = false
				<-release
			}
			if !r.Current() {
				stale.Add(1)
				return 0 // asks to be repeated immediately
			}
			effects.Add(1)
			return time.Second
		}
		l.Start(nil, step)
		synctest.Wait()
		for range 20 {
			l.Stop()
			l.Start(nil, step)
			synctest.Wait()
		}
		if l.Live() != 2 {
			t.Fatalf("%d goroutines, want the stuck one and the current one", l.Live())
		}
		before := effects.Load()
		close(release)
		synctest.Wait()
		if l.Live() != 1 || stale.Load() != 1 || effects.Load() != before {
			t.Fatalf("%d goroutines, %d stale steps, %d effects by the stale run", l.Live(), stale.Load(), effects.Load()-before)
		}
		time.Sleep(10*time.Second + time.Millisecond)
		synctest.Wait()
		if n := effects.Load() - before; n != 10 {
			t.Fatalf("%d effects in 10 s, want one a second", n)
		}
		l.Stop()
		l.Wait()
		if l.Live() != 0 {
			t.Fatalf("%d goroutines after Wait", l.Live())
		}
	})
}

func TestAStartStopsTheRunBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Loop
		var first, second, begun int
		l.Start(nil, func(Run) time.Duration { first++; return time.Second })
		synctest.Wait()
		l.Start(func(Run) { begun++ }, func(Run) time.Duration { second++; return time.Second })
		time.Sleep(5*time.Second + time.Millisecond)
		synctest.Wait()
		if first != 1 || second != 6 || begun != 1 || l.Live() != 1 {
			t.Fatalf("%d steps of the first run, %d of the second, begun %d times, %d goroutines", first, second, begun, l.Live())
		}
		l.Stop()
		l.Wait()
	})
}

// In any interleaving of Start and Stop, effects that check Current under a lock come from one run at a time, in
// increasing order of run number.
func TestRandomStartsAndStops(t *testing.T) {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 1))
	var l Loop
	var journalMu sync.Mutex
	var newest uint64
	step := func(r Run) time.Duration {
		journalMu.Lock()
		defer journalMu.Unlock()
		if r.Current() {
			if r.number < newest {
				t.Errorf("run %d had an effect after run %d", r.number, newest)
			}
			newest = r.number
		}
		return 0
	}
	var starters sync.WaitGroup
	for range 4 {
		seed := rnd.Uint64()
		starters.Go(func() {
			rnd := rand.New(rand.NewPCG(seed, 2))
			for range 500 {
				switch rnd.IntN(3) {
				case 0:
					l.Stop()
				case 1:
					l.Kick()
				default:
					l.Start(nil, step)
				}
			}
		})
	}
	starters.Wait()
	l.Stop()
	l.Wait()
	if l.Live() != 0 {
		t.Fatalf("%d goroutines are left", l.Live())
	}
}
