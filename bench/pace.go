package bench

import (
	"cmp"
	"math"
	"sync/atomic"
	"time"
)

// overtime is how long a sender that is behind its rate goes on after the end of the run.
const overtime = 5 * time.Second

// pacer schedules the messages of a run. With a rate, message n (from 0) is due n/rate after the start, however slow
// the answers are. A late sender sends at once; rig.SendTimer says from when the latency counts. Without a rate, a
// message is due when a sender asks for it.
//
// Two limits keep an overloaded run short and its rate true. The warm-up's messages are skipped once the warm-up is
// over, because they would take measured time without being counted. Sending stops when the overtime has passed.
type pacer struct {
	began time.Time
	from  time.Time // the end of the warm-up; zero if no message may be skipped
	until time.Time // the end of the run; zero for no limit
	rate  int       // messages per second; 0 for full speed
	most  uint64    // the total number of messages
	taken atomic.Uint64
}

// newPacer returns a pacer. A zero until means no time limit, and a zero most no limit on the count.
func newPacer(began, until time.Time, rate int, most uint64) *pacer {
	most = cmp.Or(most, math.MaxUint64)
	if rate > 0 && !until.IsZero() {
		most = min(most, uint64(dueBy(rate, until.Sub(began))))
	}
	return &pacer{began: began, until: until, rate: rate, most: most}
}

// next claims up to n messages for one batch, and returns their count and the due time of the first. The caller waits
// until then and sends them. A count of 0 means that the run is over.
func (p *pacer) next(now time.Time, n int) (due time.Time, _ int) {
	if p.isOver(now) {
		return now, 0
	}
	first := p.taken.Add(uint64(n)) - uint64(n)
	for first < p.most && p.skips(now, first) {
		first = p.taken.Add(uint64(n)) - uint64(n)
	}
	if first >= p.most {
		return now, 0
	}
	n = int(min(uint64(n), p.most-first))
	if p.rate == 0 {
		return now, n
	}
	return p.began.Add(dueAt(first, p.rate)), n
}

// isOver reports whether it is too late to send anything.
func (p *pacer) isOver(now time.Time) bool {
	last := p.until
	if p.rate > 0 {
		last = last.Add(overtime)
	}
	return !p.until.IsZero() && !now.Before(last)
}

// skips reports whether a message belongs to a warm-up that is over.
func (p *pacer) skips(now time.Time, number uint64) bool {
	return p.rate > 0 && !now.Before(p.from) && p.began.Add(dueAt(number, p.rate)).Before(p.from)
}

// unsent returns the number of scheduled messages that next has not given to a sender.
func (p *pacer) unsent() uint64 { return p.most - min(p.taken.Load(), p.most) }

// end returns the time at which one more message would be due, so that two messages at 2/s count as a whole second.
// Without a rate it returns the zero time, and the run ends with the last answer.
func (p *pacer) end() time.Time {
	if p.rate == 0 {
		return time.Time{}
	}
	return p.began.Add(dueAt(p.most, p.rate))
}

// dueAt returns the due time of message n, relative to the start.
func dueAt(n uint64, rate int) time.Duration {
	seconds, rest := n/uint64(rate), n%uint64(rate)
	return time.Duration(seconds)*time.Second + time.Duration(rest*uint64(time.Second)/uint64(rate))
}

// dueBy returns how many messages are due before at, which is relative to the start.
func dueBy(rate int, at time.Duration) int {
	if at <= 0 {
		return 0
	}
	seconds, rest := at/time.Second, at%time.Second
	return int(seconds)*rate + int((uint64(rest)*uint64(rate)+uint64(time.Second)-1)/uint64(time.Second))
}
