// Package worktime has the timeouts of tasks and steps. Their time stands still while the job waits for a budget, so
// that such a wait never uses a try.
package worktime

import (
	"context"
	"sync"
	"time"
)

// Limit is a timeout that can be paused. It is safe for concurrent use.
type Limit struct {
	mu        sync.Mutex
	end       time.Time // without the current pause
	pausedAt  time.Time
	numPauses int
}

// NewLimit returns a Limit that has begun to run.
func NewLimit(timeout time.Duration) *Limit { return &Limit{end: time.Now().Add(timeout)} }

// End returns when the limit is reached if it runs from now on.
func (l *Limit) End() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.numPauses > 0 {
		return l.end.Add(time.Since(l.pausedAt))
	}
	return l.end
}

// Pause stops the time until resume is called. Pauses may overlap.
func (l *Limit) Pause() (resume func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.numPauses++; l.numPauses == 1 {
		l.pausedAt = time.Now()
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.numPauses--; l.numPauses == 0 {
			l.end = l.end.Add(time.Since(l.pausedAt))
		}
	}
}

// Timer is a timer whose time can move later.
type Timer struct {
	mu        sync.Mutex
	timer     *time.Timer
	isStopped bool
}

// At calls f in its own goroutine when the time that end returns has come.
func At(end func() time.Time, f func()) *Timer {
	t := new(Timer)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timer = time.AfterFunc(time.Until(end()), func() {
		now := time.Now() // before end, whose result follows the clock during a pause
		if left := end().Sub(now); left > 0 {
			t.reset(max(left, time.Millisecond))
		} else {
			f()
		}
	})
	return t
}

func (t *Timer) reset(d time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.isStopped {
		t.timer.Reset(d)
	}
}

// Stop prevents the call of the function, unless that is already due.
func (t *Timer) Stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isStopped = true
	t.timer.Stop()
}

// WithTimeout is like context.WithTimeoutCause, except that Pause stops its time. The result of Deadline then moves.
// cause may be nil.
func WithTimeout(parent context.Context, timeout time.Duration, cause error) (context.Context, context.CancelFunc) {
	limit := NewLimit(timeout)
	return withEnd(parent, limit, limit.End, cause)
}

// WithDeadlineOf returns a context that has the deadline of source, even if that moves.
func WithDeadlineOf(parent, source context.Context) (context.Context, context.CancelFunc) {
	end := func() time.Time {
		deadline, _ := source.Deadline()
		return deadline
	}
	if _, ok := source.Deadline(); !ok {
		return parent, func() {}
	}
	return withEnd(parent, nil, end, nil)
}

// Pause stops the time of each timeout from which ctx derives, until resume is called.
func Pause(ctx context.Context) (resume func()) {
	c, ok := ctx.Value(limitKey{}).(*timeoutContext)
	if !ok {
		return func() {}
	}
	resumeOwn, resumeOuter := c.limit.Pause(), Pause(c.Context)
	return func() {
		resumeOwn()
		resumeOuter()
	}
}
