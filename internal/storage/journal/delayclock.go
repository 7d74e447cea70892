package journal

import (
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/codec"
)

// DelayClock times delays, unique keys, retention and the hold of a group, and provides Header.WallMs for records. It
// advances with the monotonic clock, plus any time during which the machine was suspended. Setting the system's wall
// clock does not affect it. At startup it resumes from the last timestamp in the log and adds the downtime, which it
// computes from the latest WALL_CLOCK record.
type DelayClock struct {
	zero        atomic.Int64 // this clock's value at monotonic time 0, in ns since 1970
	aheadMs     atomic.Int64 // see AheadMs
	pausedUntil atomic.Int64 // deletion by age is paused until this monotonic time, in ns

	// The journal lock guards these fields.
	slept  time.Duration   // the total time that the machine had been suspended at the last check
	clocks codec.WallClock // the offsets of the wall clock and the boot clock from this clock
}

const (
	// minStep is the smallest difference between two clocks that counts. Smaller ones are measurement noise.
	minStep = 100 * time.Millisecond
	// minDisplayedStep is the smallest offset of the wall clock for which displayed times are corrected.
	minDisplayedStep = time.Second
	// If the clock jumps forward by largeJump or more, deletion by age pauses for CalmTime. The pause gives the
	// operator time to notice a wrong clock, and consumers time to reconnect.
	largeJump = 10 * time.Minute
	CalmTime  = 10 * time.Minute
)

// At returns the clock's value at the monotonic time mono, as the time since 1970.
func (c *DelayClock) At(mono time.Duration) time.Duration { return time.Duration(c.zero.Load()) + mono }

// reading holds the values of the machine's clocks at one moment.
type reading struct {
	mono, sinceBoot time.Duration
	wall            time.Time
	boot            [16]byte
}

// readClocks reads the clocks one after another. The values may disagree by up to took.
func readClocks(c Clock) (r reading, took time.Duration) {
	r.mono = c.Mono()
	r.wall, r.sinceBoot = c.Wall(), r.mono
	if b, ok := c.(BootClock); ok {
		r.boot, r.sinceBoot = b.Boot()
	}
	return r, c.Mono() - r.mono
}

// readClocksPrecisely takes several readings and returns the fastest, because the process may be preempted in the
// middle of any one of them.
func readClocksPrecisely(c Clock) reading {
	best, least := readClocks(c)
	for range 20 {
		if r, took := readClocks(c); took < least {
			best, least = r, took
		}
	}
	return best
}

// start sets the clock at startup, never to less than last, the newest timestamp in the log. It derives the time from
// the offsets in known: from the boot clock if the machine has not rebooted since, and otherwise from the wall clock.
// If known is nil, it takes the wall clock as it is.
func (c *DelayClock) start(last time.Duration, known *codec.WallClock, r reading) {
	now := time.Duration(r.wall.UnixNano())
	switch {
	case known == nil:
	case known.Boot == r.boot && r.boot != [16]byte{}:
		now = r.sinceBoot - time.Duration(known.BootMs)*time.Millisecond
	default:
		now -= time.Duration(known.AheadMs) * time.Millisecond
	}
	now = max(last, now)
	// Round up, so that the offset from the boot clock is a whole number of milliseconds, as WALL_CLOCK records store
	// it. Otherwise the next start would gain the fraction and deliver messages early.
	now += ((r.sinceBoot-now)%time.Millisecond + time.Millisecond) % time.Millisecond
	c.zero.Store(int64(now - r.mono))
	c.slept = r.sinceBoot - r.mono
	c.clocks = c.offsets(r)
	if known != nil && sameClocks(known, &c.clocks) {
		c.clocks = *known
	}
	c.updateAheadMs()
}

// offsets returns the offsets of the clocks in r from this clock.
func (c *DelayClock) offsets(r reading) codec.WallClock {
	nowMs := c.At(r.mono).Milliseconds()
	return codec.WallClock{AheadMs: r.wall.UnixMilli() - nowMs, Boot: r.boot, BootMs: r.sinceBoot.Milliseconds() - nowMs}
}

func sameClocks(a, b *codec.WallClock) bool {
	near := func(a, b int64) bool { return max(a-b, b-a) < minStep.Milliseconds() }
	return a.Boot == b.Boot && near(a.AheadMs, b.AheadMs) && near(a.BootMs, b.BootMs)
}

func (c *DelayClock) updateAheadMs() {
	ahead := c.clocks.AheadMs
	if max(ahead, -ahead) < minDisplayedStep.Milliseconds() {
		ahead = 0
	}
	c.aheadMs.Store(ahead)
}

// ShownMs converts a time of this clock to the wall time to display, using the wall clock's current offset.
func (c *DelayClock) ShownMs(ms int64) int64 { return ms + c.aheadMs.Load() }

// AheadMs returns how far the wall clock is ahead of this clock, for displaying times. It returns 0 if the clocks
// differ by less than a second.
func (c *DelayClock) AheadMs() int64 { return c.aheadMs.Load() }

// Calm reports whether data may be deleted by age. It is false for CalmTime after a large jump of the clock.
func (c *DelayClock) Calm(mono time.Duration) bool { return int64(mono) >= c.pausedUntil.Load() }

// startDelayClock sets the delay clock when the journal starts, and pauses deletion by age if the clock has jumped.
func (j *Journal) startDelayClock() {
	r := readClocksPrecisely(j.clock)
	c, st := &j.Delay, j.tx.State
	last := time.Duration(st.WallMs) * time.Millisecond
	c.start(last, j.knownClocks(r), r)
	// If the wall clock is far from this clock, the previous run may have started with a wrong wall clock that has been
	// corrected since, so its pause continues. Other restarts do not pause, because that would keep a full disk full.
	ahead := time.Duration(c.clocks.AheadMs) * time.Millisecond
	if position, ok := st.Leases.Epochs.Start(); ok && ahead.Abs() >= largeJump {
		if h, err := j.log.ReadHeader(position); err == nil { // if the record was deleted, the epoch is old
			before := time.Duration(h.WallMs)*time.Millisecond - c.At(0)
			c.pausedUntil.Store(int64(before + CalmTime))
		}
	}
	if step := c.At(r.mono) - last; last != 0 && step >= largeJump {
		c.pausedUntil.Store(int64(r.mono + CalmTime))
		j.logger.Warn("the system clock is far ahead of the newest record: "+
			"delays have advanced, and deletion by age is paused",
			"age", step.Round(time.Second), "while", CalmTime)
	}
}

// WatchClocks checks whether the machine was suspended or the wall clock was set, and adjusts the delay clock and its
// offsets. It returns true after a suspension, which has also delayed the caller's timers.
func (tx *Tx) WatchClocks() (slept bool) {
	r, took := readClocks(tx.j.clock)
	if took >= minStep/10 {
		return false // the reading is imprecise; the next tick tries again
	}
	c := &tx.j.Delay
	if step := r.sinceBoot - r.mono - c.slept; step >= minStep {
		slept = true
		c.slept += step
		c.zero.Add(int64(step))
		if step >= largeJump {
			c.pausedUntil.Store(int64(r.mono + CalmTime))
			tx.Later(func() {
				tx.j.logger.Warn("the machine was suspended: delays have advanced, and deletion by age is paused",
					"slept", step.Round(time.Second), "while", CalmTime)
			})
		}
	}
	if clocks := c.offsets(r); !sameClocks(&clocks, &c.clocks) {
		step := time.Duration(clocks.AheadMs-c.clocks.AheadMs) * time.Millisecond
		c.clocks = clocks
		c.updateAheadMs()
		if step.Abs() >= minDisplayedStep {
			tx.Later(func() {
				tx.j.logger.Warn("the wall clock was set: "+
					"delays, unique keys and retention follow elapsed time and are not affected",
					"by", step.Round(time.Millisecond))
			})
		}
	}
	return slept
}

// Rebooted reports whether the machine has rebooted since the latest WALL_CLOCK record. It returns false again once
// NoteClocks has appended a new one.
func (tx *Tx) Rebooted() bool {
	known := tx.State.Clocks
	return known != nil && known.Boot != tx.j.Delay.clocks.Boot
}

// ClocksBytes is the most that NoteClocks appends.
const ClocksBytes = 128

// NoteClocks appends a WALL_CLOCK record if the offsets of the clocks have changed since the last one.
func (tx *Tx) NoteClocks() {
	rec := tx.j.Delay.clocks
	if known := tx.State.Clocks; known == nil || *known != rec {
		// After a refusal the next call tries again.
		_, _ = tx.Write(Need{Bytes: ClocksBytes, Disk: ForState}, func(tx *Tx) { tx.Append(&rec) })
	}
}
