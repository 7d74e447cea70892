package journal

import (
	"slices"
	"sort"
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

// MaxStepMs is the most that the lease clock advances between two ticks, and while one commit is pending. A longer time
// is an outage of the broker, and does not count against leases.
const MaxStepMs = 500

// maxOutages is how many outages a LeaseClock remembers.
const maxOutages = 1024

// LeaseClock times leases, back-offs, waiting pops and sessions. It counts only the time in which the broker can answer.
// A tick lets it run for another MaxStepMs, but only if the log has kept up, so a paused process, a stalled commit or a
// step of the wall clock expires nothing. After a restart it resumes from the last timestamp in the log.
//
// Now, Fine and Stopped may be called from any goroutine, but their results are consistent with each other only under
// the journal lock.
type LeaseClock struct {
	ms      atomic.Int64
	last    atomic.Int64 // the monotonic time of the latest tick, in ns
	limitMs atomic.Int64 // the clock stops here

	// The journal lock guards these fields.
	awaited uint64   // the log position that must be stable before limitMs moves
	outages *outages // nil before the first one; a pointer keeps LeaseClock comparable
}

// outages lists the latest outages, oldest first. The first element only provides the total of all earlier ones.
type outages struct{ list []outage }

// outage is a time during which the lease clock stood at atMs. totalMs is the length of this outage and all earlier ones.
type outage struct{ atMs, totalMs int64 }

func (c *LeaseClock) start(ms int64, mono time.Duration) {
	c.ms.Store(ms)
	c.last.Store(int64(mono))
	c.limitMs.Store(ms + MaxStepMs)
	c.awaited, c.outages = 0, nil
}

// Now returns the time of the latest tick, in ms. Expiry is checked against this value, and records are stamped with
// it.
func (c *LeaseClock) Now() int64 { return c.ms.Load() }

// Fine returns Now plus the time from the latest tick to mono, in ms. New deadlines are computed from Fine, so that a
// lease that begins between two ticks gets its full length.
func (c *LeaseClock) Fine(mono time.Duration) int64 {
	ms := c.ms.Load()
	return min(ms+max((int64(mono)-c.last.Load())/int64(time.Millisecond), 0), max(c.limitMs.Load(), ms))
}

// Stopped reports whether the clock stands still at the monotonic time mono.
func (c *LeaseClock) Stopped(mono time.Duration) bool { return c.Fine(mono) >= c.limitMs.Load() }

// Tick advances the clock without regard to the log, and returns Now. The caller must hold the journal lock.
func (c *LeaseClock) Tick(mono time.Duration) int64 {
	ms := c.advance(mono)
	c.limitMs.Store(ms + MaxStepMs)
	return ms
}

// TickLeaseClock advances the lease clock. The clock stops MaxStepMs after the tick that first saw a pending commit,
// and resumes with the first tick after that commit. It also stops while readIsLate is set. The broker never sets it,
// because one slow read would then hide the dead workers of all groups.
func (tx *Tx) TickLeaseClock(readIsLate bool) {
	j := tx.j
	if c, mono := &j.Lease, j.clock.Mono(); j.Stable() >= c.awaited && !readIsLate {
		c.Tick(mono)
		c.awaited = j.StableTarget()
	} else {
		c.advance(mono)
	}
}

// advance moves the clock toward its limit, and returns Now.
func (c *LeaseClock) advance(mono time.Duration) int64 {
	last := c.last.Load()
	stepMs := max((int64(mono)-last)/int64(time.Millisecond), 0)
	countedMs := min(stepMs, c.limitMs.Load()-c.ms.Load())
	c.last.Store(last + stepMs*int64(time.Millisecond)) // the fraction of a millisecond counts in the next tick
	ms := c.ms.Add(countedMs)
	if stepMs > countedMs {
		c.noteOutage(ms, stepMs-countedMs)
	}
	return ms
}

func (c *LeaseClock) noteOutage(atMs, lengthMs int64) {
	if c.outages == nil {
		c.outages = &outages{list: []outage{{atMs: -1}}}
	}
	list := c.outages.list
	if len(list) > maxOutages {
		list = slices.Delete(list, 0, 1)
	}
	if newest := list[len(list)-1]; newest.atMs != atMs {
		list = append(list, outage{atMs, newest.totalMs})
	}
	list[len(list)-1].totalMs += lengthMs
	c.outages.list = list
}

// CountedMs returns how much of the last realMs milliseconds of real time the clock has counted, as of the latest tick.
// It converts a duration that a client has measured. The time before the clock started counts in full. The caller must
// hold the journal lock.
func (c *LeaseClock) CountedMs(realMs int64) int64 {
	if c.outages == nil {
		return realMs
	}
	nowMs, list := c.Now(), c.outages.list[1:]
	// On the scale of real time, an outage ends at atMs+totalMs.
	began := nowMs + list[len(list)-1].totalMs - realMs
	next := sort.Search(len(list), func(i int) bool { return list[i].atMs+list[i].totalMs > began })
	if next == len(list) {
		return realMs
	}
	return nowMs - min(began-c.outages.list[next].totalMs, list[next].atMs)
}
