// Package background provides the loop that runs the broker's background work, such as advancing clocks, delivering
// delayed messages and deleting old segments.
//
// # The problem
//
// Suppose that a loop is stopped while a step hangs in a disk write, and is then started again on a new goroutine. When
// the write returns, the old goroutine must not continue. Otherwise two loops would run from then on, and do all work
// twice.
//
// Each start of a [Loop] is therefore a numbered [Run]. Stop, or the next Start, makes the run stale without waiting
// for its step. A step that returns late finds its run stale and does nothing, and its goroutine ends. Each goroutine
// owns its timer, so a stale run leaves no timer behind.
//
// # Invariants
//
//   - At most one run of a loop is current. The loop checks [Run.Current] before each step and before it sleeps.
//   - A step must check Run.Current before each effect, under the lock that guards the effect (in the broker, the
//     journal lock). No step of a newer run can then come between the check and the effect.
//   - A run must not keep anything that its successor needs. The next run reclaims the work that a stale run took from
//     a shared place (see the delivery loop in package scheduler), and a stale run's results are not used.
//
// Loop.mu only serializes Start and Stop. No other lock is taken under it, and steps run without it.
package background

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Never is the pause that a step returns if it does not need to run again until Kick is called.
const Never time.Duration = -1

// Loop runs one kind of background work. Any goroutine except the loop's own may call its methods. The zero value is a
// stopped loop.
type Loop struct {
	run  atomic.Uint64 // number of the current run; increased by every Start and Stop
	live atomic.Int32  // running goroutines, including those of stale runs

	mu     sync.Mutex // serializes Start and Stop
	cancel context.CancelFunc
	kick   atomic.Pointer[chan struct{}]
	done   sync.WaitGroup
}

// Run identifies one start of a loop. It is passed to each step.
type Run struct {
	loop   *Loop
	number uint64
	ctx    context.Context
}

// Current reports whether the loop has been neither stopped nor restarted since this run began.
func (r Run) Current() bool { return r.loop == nil || r.loop.run.Load() == r.number }

// Context returns a context that is cancelled when the run becomes stale.
func (r Run) Context() context.Context { return r.ctx }

// ByHand returns a run that is always current, for a caller such as a test that executes a step itself while the loop
// is stopped.
func ByHand() Run { return Run{ctx: context.Background()} }

// Start starts a new run on a new goroutine, and makes any previous run stale. The goroutine calls begin once, unless
// it is nil, and then calls step repeatedly. After each step, it sleeps for the returned pause or until Kick is called.
func (l *Loop) Start(begin func(Run), step func(Run) (pause time.Duration)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cancel != nil {
		l.cancel()
	}
	ctx, cancel := context.WithCancel(context.Background())
	kick := make(chan struct{}, 1)
	l.cancel = cancel
	l.kick.Store(&kick)
	r := Run{l, l.run.Add(1), ctx}
	l.live.Add(1)
	l.done.Go(func() {
		defer l.live.Add(-1)
		if begin != nil {
			begin(r)
		}
		r.repeat(kick, step)
	})
}

// repeat calls step until the run is stale.
func (r Run) repeat(kick chan struct{}, step func(Run) time.Duration) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for r.Current() {
		pause := step(r)
		if !r.Current() {
			return
		}
		timer.Stop()
		if pause != Never {
			timer.Reset(pause)
		}
		select {
		case <-r.ctx.Done():
			return
		case <-kick:
		case <-timer.C:
		}
	}
}

// Stop makes the current run stale. It does not wait for a running step, which must check Run.Current.
func (l *Loop) Stop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.run.Add(1)
	if l.cancel != nil {
		l.cancel()
		l.cancel = nil
	}
}

// Wait waits until the goroutines of all runs have ended. The loop must be stopped, and must not be started during the
// call.
func (l *Loop) Wait() { l.done.Wait() }

// Kick ends the current pause, or the next one if a step is running. It does not block, but it may wake a goroutine, so
// do not call it under the journal lock.
func (l *Loop) Kick() {
	kick := l.kick.Load()
	if kick == nil {
		return
	}
	select {
	case *kick <- struct{}{}:
	default:
	}
}

// Live returns the number of the loop's goroutines: one for the current run, and one for each stale run that has not
// ended yet.
func (l *Loop) Live() int { return int(l.live.Load()) }
