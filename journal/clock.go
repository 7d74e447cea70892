package journal

import (
	"sync/atomic"
	"time"
)

// Clock is the time that the broker sees. Tests inject their own.
type Clock interface {
	// Mono is the time since some start; it never goes back.
	Mono() time.Duration
	// Wall is the calendar time.
	Wall() time.Time
}

// BootClock is a Clock that also sees the time during which the machine slept. With any other Clock it never sleeps.
type BootClock interface {
	Clock
	// Boot is the time since the machine started, sleep included, and a name of that start: zeroes if it is not known.
	Boot() (id [16]byte, since time.Duration)
}

// SystemClock is the machine's clock, with the monotonic time since it was made.
func SystemClock() Clock { return systemClock{time.Now()} }

type systemClock struct{ start time.Time }

func (c systemClock) Mono() time.Duration { return time.Since(c.start) }
func (c systemClock) Wall() time.Time     { return wallNow() }

// wallNow is replaced only in builds with the tag leasemq_chaos.
var wallNow = time.Now

// MaxStepMs is the most that one tick moves the lease clock: what is missing from it is time in which
// the broker did not run, and nobody's lease pays for that.
const MaxStepMs = 500

// LeaseClock drives leases, back-offs, waits and sessions. It moves by ticks only, at most MaxStepMs
// each, so that a stopped process, a slow disk or a step of the wall clock expires nothing; after a
// restart it goes on from the last stamp in the log. Now and Fine may be called anywhere, but only under the lock do
// their two words belong together.
type LeaseClock struct {
	ms   atomic.Int64
	last atomic.Int64 // monotonic ns of the newest tick
}

func (c *LeaseClock) start(ms int64, mono time.Duration) {
	c.ms.Store(ms)
	c.last.Store(int64(mono))
}

// Now is the clock as of the newest tick. What expires is judged by it, and records are stamped with it.
func (c *LeaseClock) Now() int64 { return c.ms.Load() }

// Fine is the clock as of mono: ahead of Now by the age of the newest tick. New deadlines are set from it,
// so that no lease is short by that age.
func (c *LeaseClock) Fine(mono time.Duration) int64 {
	return c.ms.Load() + min(max((int64(mono)-c.last.Load())/int64(time.Millisecond), 0), MaxStepMs)
}

// Tick moves the clock. Only the broker's ticker calls it, under the lock.
func (c *LeaseClock) Tick(mono time.Duration) int64 {
	last := c.last.Load()
	step := (int64(mono) - last) / int64(time.Millisecond)
	switch {
	case step <= 0:
	case step > MaxStepMs:
		c.last.Store(int64(mono))
		c.ms.Add(MaxStepMs)
	default:
		c.last.Store(last + step*int64(time.Millisecond)) // the rest of the millisecond counts next time
		c.ms.Add(step)
	}
	return c.ms.Load()
}
