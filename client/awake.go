package client

import (
	"sync"
	"time"
)

// awake uses a ticking timer to prove that this process was running recently. The answer to a waiting pop may have sat
// in the socket while the process was suspended, so its leases must be counted from a tick before that suspension.
//
// Leases that are long compared with the heartbeat interval need no ticks, because the latest answered heartbeat is
// recent enough.
type awake struct {
	mu             sync.Mutex
	waiting        int           // the number of pops that need the ticks
	every          time.Duration // the time between ticks; 0 if the timer is not running
	timer          *time.Timer
	newest, before time.Time // the last two ticks
}

const (
	// ticksPerLease is how often the timer ticks during one lease length.
	ticksPerLease = 20
	minTick       = 5 * time.Millisecond
	// longLease is the length, in heartbeat intervals, from which a lease needs no ticks.
	longLease = 8
)

// begin keeps the timer ticking, often enough for leases of the given length, until end is called.
func (a *awake) begin(lease time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.waiting++
	every := max(lease/ticksPerLease, minTick)
	if a.every > 0 && a.every <= every {
		return
	}
	if a.every == 0 {
		a.newest = time.Now()
		a.before = a.newest
	}
	if a.every = every; a.timer == nil {
		a.timer = time.AfterFunc(every, a.tick)
	} else {
		a.timer.Reset(every)
	}
}

func (a *awake) end() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.waiting--
}

func (a *awake) tick() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.waiting == 0 {
		a.every = 0
		return
	}
	a.before, a.newest = a.newest, time.Now()
	a.timer.Reset(a.every)
}

// since returns a lower bound on the time at which the broker sent the answer that is being read now. It returns the
// zero time if the timer is not running. The bound is the second-to-last tick: when a suspended process resumes, the
// timer may tick once before the client reads an answer that arrived during the suspension.
func (a *awake) since() time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.every == 0 {
		return time.Time{}
	}
	return a.before
}

// popTimes holds the times from which the deadlines of a pop's leases are computed.
type popTimes struct {
	grantedAfter time.Time     // a time known to precede the grants
	waited       bool          // the request may have waited at the broker
	long         time.Duration // leases at least this long are counted from grantedAfter even after a wait
	awakeSince   time.Time     // see awake.since
	arrivedAt    time.Time
}

// leaseStart returns the time from which to count the remaining time in the answer. See Delivery.Deadline.
func (t popTimes) leaseStart(remaining time.Duration) time.Time {
	if !t.waited || remaining >= t.long {
		return t.grantedAfter
	}
	recent := t.awakeSince
	if recent.IsZero() { // no ticks ran, because such short leases were not expected
		recent = t.arrivedAt.Add(-remaining / 10)
	}
	if recent.After(t.grantedAfter) {
		return recent
	}
	return t.grantedAfter
}

// needsTicks returns the expected lease length of a pop with o, and whether the pop needs ticks if it waits.
func (s *Session) needsTicks(o *PopOptions) (lease time.Duration, needed bool) {
	if lease = o.Invisible; lease == 0 {
		lease = s.invisible
	}
	if shortest := time.Duration(s.shortest.Load()); shortest > 0 {
		lease = min(lease, shortest)
	}
	return lease, lease > 0 && lease < longLease*s.interval
}

// noteShort remembers the shortest lease that the broker has granted, which may be shorter than requested.
func (s *Session) noteShort(lease time.Duration) {
	if known := s.shortest.Load(); lease < longLease*s.interval && (known == 0 || int64(lease) < known) {
		s.shortest.Store(int64(lease))
	}
}
