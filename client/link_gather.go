package client

import (
	"runtime"
	"time"
)

const (
	// gatherFrom is the number of unanswered requests that suggests that many goroutines are making calls.
	gatherFrom = 4
	// Each request that is written after a yield pays for yieldPerRequest of yielding.
	yieldPerRequest = 100 * time.Microsecond
	// maxYieldCredit covers a few time slices in which the operating system runs other processes, but not two of
	// the time slices that Go gives to CPU-bound goroutines.
	maxYieldCredit = 15 * time.Millisecond
	// A yield that exceeds the credit by more than maxYieldDebt stops the yielding for yieldPauseFactor times its
	// duration.
	maxYieldDebt     = 2 * time.Millisecond
	yieldPauseFactor = 100
)

// yieldBudget decides whether yielding before a write is worth its time. Yields are slow in two kinds of processes. One
// with many callers gathers many requests meanwhile, and needs the saved writes most. One with CPU-bound handlers
// gathers few, and its acks and heartbeats would only wait behind the handlers.
type yieldBudget struct {
	credit      time.Duration
	pausedUntil time.Time
}

func (b *yieldBudget) allows(now time.Time) bool { return !now.Before(b.pausedUntil) }

// spend records a yield, and the number of requests in the write after it.
func (b *yieldBudget) spend(began time.Time, took time.Duration, requests int) {
	b.credit = min(b.credit+time.Duration(requests)*yieldPerRequest, maxYieldCredit) - took
	if b.credit < -maxYieldDebt {
		*b = yieldBudget{pausedUntil: began.Add(yieldPauseFactor * took)}
	}
}

// gather sets c.frames to the requests of the next write. It may first yield to goroutines that are about to submit
// requests, so that the write carries more of them.
func (c *conn) gather() {
	if c.open >= gatherFrom {
		if began := time.Now(); c.yields.allows(began) {
			runtime.Gosched()
			took := time.Since(began)
			defer func() { c.yields.spend(began, took, len(c.frames)) }()
		}
	}
	c.frames = c.link.take(c, c.frames[:0], nil)
}
