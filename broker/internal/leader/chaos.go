//go:build leasemq_chaos

package leader

import (
	"math/rand/v2"
	"sync"
	"time"
)

// With the build tag leasemq_chaos, the broker pauses and restarts the scheduler's loop at random and stalls due
// messages before they are appended. bench/crash then checks that no message is duplicated or lost. Releases never use
// this tag.
func init() {
	chaos = func(e *Leader) <-chan struct{} {
		var mu sync.Mutex
		var stuck []chan struct{}
		shut := false
		e.Delays.BeforeFire = func() {
			mu.Lock()
			if !shut {
				mu.Unlock()
				return
			}
			gate := make(chan struct{})
			stuck = append(stuck, gate)
			mu.Unlock()
			<-gate
		}
		release := func(n int) {
			mu.Lock()
			defer mu.Unlock()
			for ; n > 0 && len(stuck) > 0; n-- {
				i := rand.IntN(len(stuck))
				close(stuck[i])
				stuck = append(stuck[:i], stuck[i+1:]...)
			}
		}
		open := func() {
			mu.Lock()
			shut = false
			mu.Unlock()
			release(1 << 20)
		}
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			defer open() // Stop waits for the stalled deliveries
			for e.Ctx.Err() == nil {
				time.Sleep(time.Duration(rand.IntN(20)) * time.Millisecond)
				switch rand.IntN(6) {
				case 0:
					e.Delays.Pause()
				case 1, 2:
					e.Delays.Restart()
				case 3:
					mu.Lock()
					shut = rand.IntN(2) == 0
					mu.Unlock()
				default:
					release(1 + rand.IntN(3))
				}
				// Occasionally run undisturbed, so that every message is delivered eventually.
				if rand.IntN(50) == 0 {
					open()
					e.Delays.Restart()
					time.Sleep(200 * time.Millisecond)
				}
			}
		}()
		return ended
	}
}
