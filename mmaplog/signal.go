package mmaplog

import "sync/atomic"

// signal wakes one goroutine, which then checks its conditions again. raise never blocks, and several raises before the
// goroutine wakes count as one.
type signal chan struct{}

func newSignal() signal { return make(signal, 1) }

func (s signal) raise() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// storeMax atomically sets a to the maximum of a and v.
func storeMax(a *atomic.Uint64, v uint64) {
	for {
		old := a.Load()
		if old >= v || a.CompareAndSwap(old, v) {
			return
		}
	}
}
