package journal

import (
	"sync/atomic"
	"time"
)

// Clock is the broker's source of time. Tests inject their own.
type Clock interface {
	// Mono returns the time elapsed since an arbitrary starting point. It never decreases.
	Mono() time.Duration
	// Wall returns the calendar time.
	Wall() time.Time
}

// BootClock is a Clock that also counts the time during which the machine was suspended. With any other Clock, the
// journal assumes that the machine is never suspended.
type BootClock interface {
	Clock
	// Boot returns an identifier of the current boot, or zeros if it is unknown, and the time since that boot,
	// including suspensions.
	Boot() (id [16]byte, since time.Duration)
}

// SystemClock returns the machine's clock. Its monotonic time starts at 0 with this call.
func SystemClock() Clock { return systemClock{time.Now()} }

type systemClock struct{ start time.Time }

func (c systemClock) Mono() time.Duration { return time.Since(c.start) }
func (c systemClock) Wall() time.Time     { return wallNow() }

// wallNow is replaced only in builds with the tag leasemq_chaos.
var wallNow = time.Now

// MaxStepMs is the most that one tick advances the lease clock. A longer gap between ticks means that the broker was
// not running, and that time does not count against leases.
const MaxStepMs = 500

// LeaseClock times leases, back-offs, waiting pops and sessions. Only ticks advance it, by at most MaxStepMs each, so a
// paused process, a slow disk or a step of the wall clock expires nothing. After a restart it resumes from the last
// timestamp in the log. Now and Fine may be called from any goroutine, but ms and last are consistent with each other
// only under the journal lock.
type LeaseClock struct {
	ms   atomic.Int64
	last atomic.Int64 // the monotonic time of the latest tick, in ns
}

func (c *LeaseClock) start(ms int64, mono time.Duration) {
	c.ms.Store(ms)
	c.last.Store(int64(mono))
}

// Now returns the time of the latest tick, in ms. Expiry is checked against this value, and records are stamped with
// it.
func (c *LeaseClock) Now() int64 { return c.ms.Load() }

// Fine returns Now plus the time from the latest tick to mono, in ms. New deadlines are computed from Fine, so that a
// lease that begins between two ticks gets its full length.
func (c *LeaseClock) Fine(mono time.Duration) int64 {
	return c.ms.Load() + min(max((int64(mono)-c.last.Load())/int64(time.Millisecond), 0), MaxStepMs)
}

// Tick advances the clock and returns Now. Only the broker's ticker calls it, under the journal lock.
func (c *LeaseClock) Tick(mono time.Duration) int64 {
	last := c.last.Load()
	step := (int64(mono) - last) / int64(time.Millisecond)
	switch {
	case step <= 0:
	case step > MaxStepMs:
		c.last.Store(int64(mono))
		c.ms.Add(MaxStepMs)
	default:
		c.last.Store(last + step*int64(time.Millisecond)) // the fraction of a millisecond counts in the next tick
		c.ms.Add(step)
	}
	return c.ms.Load()
}
