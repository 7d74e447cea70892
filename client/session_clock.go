package client

import (
	"context"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// leaseClock measures how long the broker's lease clock has been stopped, from the readings in the answers to heartbeats.
// That clock stops while a commit is slow, which is also when renewals get no answer. No lease runs meanwhile, so a lease
// outlasts its local deadline by the time that the clock has been stopped since the deadline was set.
//
// Readings give only bounds for that total. A lease is credited with the current lower bound, minus the upper bound at
// the time from which its deadline is counted. The client therefore still considers a lease ended before the broker does.
//
// Session.mu guards it.
type leaseClock struct {
	stopped time.Duration // the lower bound; it never decreases
	// The latest reading on this connection, and the local time at which the clock would have shown 0 if it had never
	// stopped. origin is zero before the first reading.
	reading time.Duration
	origin  time.Time
	askedAt time.Time // when the heartbeat of the latest reading was sent
	// roundTrip is how long that heartbeat took. Heartbeats do not wait for commits.
	roundTrip time.Duration
	// commitsAreSlow says that the clock has been stopped between the latest two readings.
	commitsAreSlow bool
}

// minStop is the shortest stop between two readings that the drift of two clocks cannot explain.
const minStop = 100 * time.Millisecond

// observe records a reading that the broker took between sentAt and arrivedAt.
func (c *leaseClock) observe(reading time.Duration, sentAt, arrivedAt time.Time) {
	// An origin that is too late would hide the next stop. It comes from a late answer, or from a slower local clock.
	if origin := arrivedAt.Add(-reading - c.stopped); c.origin.IsZero() || origin.Before(c.origin) {
		c.origin = origin
	}
	c.reading, c.askedAt, c.roundTrip = reading, sentAt, arrivedAt.Sub(sentAt)
	before := c.stopped
	c.stopped = max(c.stopped, sentAt.Sub(c.origin)-reading-protocol.LeaseClockErrorMs*time.Millisecond)
	c.commitsAreSlow = c.stopped-before >= minStop
}

// commitWait returns how much of the time that a request took it may have waited for a slow commit. It returns 0 unless
// the broker's lease clock shows that commits are slow, so the network alone never causes another result.
func (s *Session) commitWait(took time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if wait := took - s.clock.roundTrip; s.clock.commitsAreSlow && wait >= minStop {
		return wait
	}
	return 0
}

// stoppedAtMost returns the upper bound at the current time. It assumes that the clock has not run since its latest
// reading.
func (c *leaseClock) stoppedAtMost(now time.Time) time.Duration {
	if c.origin.IsZero() { // the time before the first reading is never counted
		return c.stopped
	}
	return max(c.stopped, now.Sub(c.origin)-c.reading)
}

// clockMark is a result of stoppedAtMost, and its time.
type clockMark struct {
	at      time.Time
	stopped time.Duration
}

// markClock is called before a request whose answer sets a deadline. That deadline is counted from the transmission, so
// the lease needs credit for the time in which the answer waits for its commit.
func (s *Session) markClock() clockMark {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	return clockMark{now, s.clock.stoppedAtMost(now)}
}

// stoppedAtMost returns the upper bound at a time after the mark.
func (m clockMark) stoppedAtMost(at time.Time) time.Duration { return m.stopped + at.Sub(m.at) }

// stoppedSince returns how long the clock is known to have been stopped since stoppedAtMost returned before.
func (c *leaseClock) stoppedSince(before time.Duration) time.Duration {
	return max(c.stopped-before, 0)
}

// restartClock is called for a new connection. Its readings are not comparable with earlier ones, because a restart or a
// new leader can set the lease clock back.
func (s *Session) restartClock() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.clock.origin = time.Time{}
}

const (
	// stopShowsAfter is how long after a commit has begun to stall a reading shows that.
	stopShowsAfter = 2 * time.Second
	// awaitReadingEvery is how often untilLost looks for such a reading.
	awaitReadingEvery = 250 * time.Millisecond
)

// withTimeout is like context.WithTimeout, but the timeout starts again if the lease clock has been stopped meanwhile.
// The answer is then most likely waiting for a slow commit, and a repeated request would wait just as long.
func (s *Session) withTimeout(parent context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	return s.watchAnswer(parent, timeout, false)
}

// untilLost is like withTimeout, but times out only when a heartbeat has shown that commits are quick, so that the request
// or its answer must have been dropped. The link itself repeats a request whose connection is lost.
func (s *Session) untilLost(parent context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	return s.watchAnswer(parent, timeout, true)
}

func (s *Session) watchAnswer(parent context.Context, timeout time.Duration, needsReading bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	s.mu.Lock()
	defer s.mu.Unlock()
	since, stopped := time.Now(), s.clock.stopped
	var timer *time.Timer
	timer = time.AfterFunc(timeout, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		switch {
		case ctx.Err() != nil:
		case s.clock.stopped > stopped:
			since, stopped = time.Now(), s.clock.stopped
			timer.Reset(timeout)
		case needsReading && s.clock.askedAt.Sub(since) < stopShowsAfter:
			timer.Reset(awaitReadingEvery)
		default:
			cancel(context.DeadlineExceeded)
		}
	})
	return timeoutContext{ctx}, func() {
		timer.Stop()
		cancel(nil)
	}
}

// timeoutContext reports a cancellation with the cause context.DeadlineExceeded as that error.
type timeoutContext struct{ context.Context }

func (c timeoutContext) Err() error {
	err := c.Context.Err()
	if err != nil && context.Cause(c.Context) == context.DeadlineExceeded {
		return context.DeadlineExceeded
	}
	return err
}
