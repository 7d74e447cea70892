package client

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// This file saves round trips and flushes where prefetching alone cannot hide them.
//
// In a fair or rated group, a free handler often waits for a pop, and each pop waits for a flush. An ack that is sent
// just before the pop would start a flush of its own, and the pop would wait for two. The pop therefore carries the
// acks in its write, and the broker decides both before it flushes. The acks come first, so the shares of a fair group
// no longer count those jobs.
//
// Over a slow link, two pops and one request of acks do not keep the handlers of short jobs busy. A run then sends more
// of both before the first are answered.

// A pop that cannot prefetch waits for running handlers if their calls take at most 1/tripShare of a round trip.
const tripShare = 4

// A link is slow if no pop or ack of the session has been quicker than slowTrip. Only then does a run have more jobs
// under way, because a crash repeats the finished ones among them. The average would grow with the number of requests
// itself.
const slowTrip = 800 * time.Microsecond

// noteTrip records the time of a pop or ack that has succeeded.
func (p *pace) noteTrip(took time.Duration) {
	if p.fastestTrip == 0 || took < p.fastestTrip {
		p.fastestTrip = max(took, 1)
	}
}

func (p *pace) isSlowLink() bool { return p.fastestTrip >= slowTrip }

// maxPops returns how many pops may be unanswered at once during a backlog.
func (p *pace) maxPops() int {
	if p.isSlowLink() {
		return maxJobs / 2 / protocol.MaxPopMessages // the other leases are for jobs whose acks are on their way
	}
	return 2
}

// mayOverlap reports whether the queued outcomes should be sent although a request is in flight. The caller holds r.mu.
func (q *settler) mayOverlap() bool {
	return len(q.queue) >= backlogRequest && q == &q.r.acks && q.numInFlight > 0 && !q.closed && q.r.pace.isSlowLink()
}

// marksPrefetch reports whether the run prefetches in a fair or rated group. Its pops then say which part would wait
// for a handler, and the broker decides how much of it they get. The caller holds r.mu.
func (r *consumerRun) marksPrefetch() bool {
	return r.popsCarryAcks() && r.pace.isSlowLink()
}

// popsCarryAcks reports whether the run sends its queued acks together with each pop. The caller holds r.mu.
func (r *consumerRun) popsCarryAcks() bool { return r.session != nil && r.session.mayHaveRates.Load() }

// beginAcks submits the queued acks of s for the write of the next request, and reports whether there were any.
func (r *consumerRun) beginAcks(s *Session) bool {
	var c *settlement
	r.mu.Lock()
	if r.session == s {
		c = r.acks.take()
	}
	r.mu.Unlock()
	if c == nil {
		return false
	}
	if c.hasBegun = !s.hasOutput(c.leases); c.hasBegun { // live output must arrive before the ack
		c.beginAck()
	}
	r.acks.exchangeInBackground(c)
	return true
}

// quickCallsEndBy returns the time by which the running handlers should have returned, if that is soon enough for a pop
// to wait for them. Otherwise it returns the zero time. A handler that misses a pop is idle until that pop is answered.
func (p *pace) quickCallsEndBy(now time.Time) time.Time {
	limit := p.roundTrip / tripShare
	if p.last == nil || p.drained || p.perCall > limit || now.Sub(p.last.began) >= limit {
		return time.Time{}
	}
	return p.last.began.Add(limit)
}
