package journal

import (
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/codec"
)

// DelayClock is the clock by which delays, unique keys, retention and a group's hold run, and that stamps records. It
// moves with the monotonic clock and by the time that the machine slept. Nobody can set it. A start goes on from the
// newest stamp, and adds the time that has passed since: for that the log has WALL_CLOCK records.
type DelayClock struct {
	zero    atomic.Int64 // what it says at monotonic zero, in ns since 1970
	aheadMs atomic.Int64 // the wall clock minus this one, for times that people see; 0 if it is less than a second
	calmAt  atomic.Int64 // until then, in ns of the monotonic clock, nothing is removed for its age

	// Guarded by the journal's lock.
	slept  time.Duration   // by the machine, when it was last looked at
	clocks codec.WallClock // as they stand to this one
}

const (
	// leastStep is the least difference between two clocks that counts; below it are the times that reading them takes.
	leastStep = 100 * time.Millisecond
	// shownStep is the least difference for which times that people see are corrected.
	shownStep = time.Second
	// largeJump is by how much the clock may move on at once before nothing is removed for its age for CalmTime:
	// whoever has set a clock wrong has the time to see it, and consumers have the time to come back.
	largeJump = 10 * time.Minute
	CalmTime  = 10 * time.Minute
)

// At is what the clock says at a moment of the monotonic one.
func (c *DelayClock) At(mono time.Duration) time.Duration { return time.Duration(c.zero.Load()) + mono }

// reading is what all clocks say at one moment.
type reading struct {
	mono, since time.Duration // since is the time since the machine started
	wall        time.Time
	boot        [16]byte
}

// readClocks reads the clocks. By as much as that took they may not fit together.
func readClocks(c Clock) (r reading, took time.Duration) {
	r.mono = c.Mono()
	r.wall, r.since = c.Wall(), r.mono
	if b, ok := c.(BootClock); ok {
		r.boot, r.since = b.Boot()
	}
	return r, c.Mono() - r.mono
}

// readClocksOften gives the reading that took least: this process may have been stopped in the middle of others.
func readClocksOften(c Clock) reading {
	best, least := readClocks(c)
	for range 20 {
		if r, took := readClocks(c); took < least {
			best, least = r, took
		}
	}
	return best
}

// start sets the clock to last, the newest stamp, and the time since then: by the time since the machine started if
// that was the same start, else by the wall clock.
func (c *DelayClock) start(last time.Duration, known *codec.WallClock, r reading) {
	now := time.Duration(r.wall.UnixNano())
	switch {
	case known == nil:
	case known.Boot == r.boot && r.boot != [16]byte{}:
		now = r.since - time.Duration(known.BootMs)*time.Millisecond
	default:
		now -= time.Duration(known.AheadMs) * time.Millisecond
	}
	now = max(last, now)
	// The difference to the time since the machine started is one of whole milliseconds, as WALL_CLOCK records have it.
	// Else the next start would be ahead of this one by the rest, and deliver messages early.
	now += ((r.since-now)%time.Millisecond + time.Millisecond) % time.Millisecond
	c.zero.Store(int64(now - r.mono))
	c.slept = r.since - r.mono
	c.clocks = c.compare(r)
	if known != nil && sameClocks(known, &c.clocks) {
		c.clocks = *known
	}
	c.show()
}

// compare tells how the clocks stand to this one.
func (c *DelayClock) compare(r reading) codec.WallClock {
	nowMs := c.At(r.mono).Milliseconds()
	return codec.WallClock{AheadMs: r.wall.UnixMilli() - nowMs, Boot: r.boot, BootMs: r.since.Milliseconds() - nowMs}
}

func sameClocks(a, b *codec.WallClock) bool {
	near := func(a, b int64) bool { return max(a-b, b-a) < leastStep.Milliseconds() }
	return a.Boot == b.Boot && near(a.AheadMs, b.AheadMs) && near(a.BootMs, b.BootMs)
}

func (c *DelayClock) show() {
	ahead := c.clocks.AheadMs
	if max(ahead, -ahead) < shownStep.Milliseconds() {
		ahead = 0
	}
	c.aheadMs.Store(ahead)
}

// ShownMs is the wall time of a moment of this clock, as far as the wall clock is right now.
func (c *DelayClock) ShownMs(ms int64) int64 { return ms + c.aheadMs.Load() }

// AheadMs is by how much the wall clock is ahead of this one, for times that people see; 0 if it is less than a second.
func (c *DelayClock) AheadMs() int64 { return c.aheadMs.Load() }

// Calm tells whether what is old may be removed.
func (c *DelayClock) Calm(mono time.Duration) bool { return int64(mono) >= c.calmAt.Load() }

// startDelayClock sets the delay clock at a start.
func (j *Journal) startDelayClock() {
	r := readClocksOften(j.clock)
	c, st := &j.Delay, j.tx.State
	last := time.Duration(st.WallMs) * time.Millisecond
	c.start(last, j.knownClocks(r), r)
	// The start before may have followed a jump that was put right since: the wall clock is behind this one then. Other
	// restarts wait for nothing, or a full disk would, too.
	ahead := time.Duration(c.clocks.AheadMs) * time.Millisecond
	if position, ok := st.Leases.EpochStart(); ok && ahead.Abs() >= largeJump {
		if h, err := j.log.ReadHeader(position); err == nil { // else it was deleted, and is old
			before := time.Duration(h.WallMs)*time.Millisecond - c.At(0)
			c.calmAt.Store(int64(before + CalmTime))
		}
	}
	if step := c.At(r.mono) - last; last != 0 && step >= largeJump {
		c.calmAt.Store(int64(r.mono + CalmTime))
		j.logger.Warn("the system clock is far ahead of the newest record: "+
			"delays have advanced, and deletion by age is paused",
			"age", step.Round(time.Second), "while", CalmTime)
	}
}

// WatchClocks looks whether the machine has slept, and whether the wall clock was set. It is true when it has slept:
// timers have slept, too.
func (tx *Tx) WatchClocks() (slept bool) {
	r, took := readClocks(tx.j.clock)
	if took >= leastStep/10 {
		return false // the next tick looks again
	}
	c := &tx.j.Delay
	if step := r.since - r.mono - c.slept; step >= leastStep {
		slept = true
		c.slept += step
		c.zero.Add(int64(step))
		if step >= largeJump {
			c.calmAt.Store(int64(r.mono + CalmTime))
			tx.Later(func() {
				tx.j.logger.Warn("the machine was suspended: delays have advanced, and deletion by age is paused",
					"slept", step.Round(time.Second), "while", CalmTime)
			})
		}
	}
	if clocks := c.compare(r); !sameClocks(&clocks, &c.clocks) {
		step := time.Duration(clocks.AheadMs-c.clocks.AheadMs) * time.Millisecond
		c.clocks = clocks
		c.show()
		if step.Abs() >= shownStep {
			tx.Later(func() {
				tx.j.logger.Warn("the wall clock was set: "+
					"delays, unique keys and retention follow elapsed time and are not affected",
					"by", step.Round(time.Millisecond))
			})
		}
	}
	return slept
}

// Rebooted tells whether the machine was started anew since the log has said how the clocks stand. NoteClocks ends
// that.
func (tx *Tx) Rebooted() bool {
	known := tx.State.Clocks
	return known != nil && known.Boot != tx.j.Delay.clocks.Boot
}

// ClocksBytes is the most log that NoteClocks needs.
const ClocksBytes = 128

// NoteClocks has the log say how the clocks stand, if they have changed. A segment of format version 1 cannot say it.
func (tx *Tx) NoteClocks() {
	rec := tx.j.Delay.clocks
	if known := tx.State.Clocks; known == nil || *known != rec {
		// After a refusal the next call tries again.
		_, _ = tx.Write(Need{Bytes: ClocksBytes, Disk: ForState, Format: FormatUnseen}, func(tx *Tx) { tx.Append(&rec) })
	}
}
