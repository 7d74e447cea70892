package keytable

import "cmp"

// Rate allows Starts messages to start in any window of PeriodMs. It serves a key and a whole group. The zero value is
// no limit.
//
// Without a burst, the starts are spaced evenly, so the whole state of a rate is nextUs, the earliest time of its next
// start on the lease clock. The methods of Rate compute with that number, and an activeKey stores it.
type Rate struct {
	Starts   uint32
	PeriodMs uint32 // 0 for a second
	Burst    uint32 // how many starts may follow an idle time at once (burst.go); 0 for even spacing
}

// KeyRate returns the rate of a key from the numbers of a record, in which NoLimit stands for no rate.
func KeyRate(starts, periodMs uint32) Rate {
	if starts == NoLimit {
		starts = 0
	}
	return Rate{Starts: starts, PeriodMs: periodMs}
}

// IsSet reports whether r limits anything.
func (r Rate) IsSet() bool { return r.Starts != 0 }

func (r Rate) hasBurst() bool { return r.Burst > 1 && r.IsSet() }

// spacesLike reports whether two rates differ at most in their bursts.
func (r Rate) spacesLike(other Rate) bool {
	return r.Starts == other.Starts && r.PeriodMs == other.PeriodMs
}

func (r Rate) periodMs() int64 { return int64(cmp.Or(r.PeriodMs, 1000)) }

// aheadUs returns how far a burst may run ahead of the even spacing.
func (r Rate) aheadUs() int64 {
	if !r.hasBurst() {
		return 0
	}
	return int64(min(r.Burst, r.Starts)-1) * r.spacingUs()
}

// Timers fire a few milliseconds late, so a rate may catch up on the starts that it missed in the last slackUs. To
// compensate, the spacing spreads one period's starts over the period plus slackUs. No period therefore contains more
// starts than the limit.
const slackUs = 10_000

// spreadUs returns the time over which the starts of one period are spread.
func (r Rate) spreadUs() int64 { return r.periodMs()*1000 + slackUs }

// spacingUs returns the time between two starts. Without a limit, that is one microsecond.
func (r Rate) spacingUs() int64 {
	starts := int64(cmp.Or(r.Starts, NoLimit))
	return (r.spreadUs() + starts - 1) / starts
}

// startsAt returns how many messages may start at nowMs if they may run aheadUs ahead of the spacing, or NoLimit.
func (r Rate) startsAt(nextUs, nowMs, aheadUs int64) uint32 {
	if !r.IsSet() {
		return NoLimit
	}
	lateUs := min(nowMs*1000-nextUs, slackUs) + aheadUs
	if lateUs < 0 {
		return 0
	}
	return uint32(lateUs/r.spacingUs()) + 1
}

// AfterStarts returns the time of the next start after n starts at atMs, if it was nextUs before them.
func AfterStarts(nextUs, atMs int64, n int, spacingUs int64) int64 {
	return max(nextUs, atMs*1000-slackUs) + int64(n)*spacingUs
}

// nextStart returns the new value of a key's nextUs after one message has started at atMs.
func (r Rate) nextStart(nextUs, atMs int64) int64 {
	// A reclaimed lease starts even if the rate forbids it. The cap keeps such starts from delaying other messages by
	// more than about one period.
	return min(AfterStarts(nextUs, atMs, 1, r.spacingUs()), atMs*1000+r.spreadUs())
}

// allowedAtMs returns the first millisecond at which a start is allowed.
func allowedAtMs(nextUs int64) int64 { return (nextUs + 999) / 1000 }

// dueStarts returns the number of starts that a rate has allowed from nextUs to nowMs, apart from those that a pop can
// still make up for. While a message is leased, the jobs have lasted that long, so each of these starts lacks a
// handler. Otherwise nothing is known about the length of the jobs, and it is taken to be one second.
func (r Rate) dueStarts(nextUs, nowMs int64, busy bool) uint64 {
	lateUs := nowMs*1000 - nextUs
	if lateUs < 0 {
		return 0
	}
	if lateUs = max(lateUs-slackUs, 0); !busy || nextUs == 0 {
		lateUs = min(lateUs, 1_000_000)
	}
	return uint64(lateUs/r.spacingUs()) + 1
}
