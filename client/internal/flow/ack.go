package flow

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A request costs a flush and as much CPU time as several quick jobs, so outcomes wait for each other where that delays
// no handler.
const (
	// GatherTime is how long outcomes wait if AcksWait or FailuresWait says so.
	GatherTime = time.Millisecond
	// FullRequest is the number of outcomes that is worth a request.
	FullRequest = 32
	// BacklogRequest replaces FullRequest while a consumer works off a backlog with whole pops in advance.
	BacklogRequest = protocol.MaxPopMessages
	// Acks wait for running handlers only if a job takes at least slowJobWaits times GatherTime.
	slowJobWaits = 4
)

// AcksWait reports whether that many queued acks should wait GatherTime for more.
func (c *Controller) AcksWait(now time.Time, f Facts, queued int) bool {
	perJob, last := c.handlers.perMessage, &c.lastPop
	// Under a low limit on leases, the next pop may need these acks.
	hasSpareLeases := f.leaseShare() >= FullRequest
	expectsSave := c.SavesCarryAcks() && c.handlers.numBusy+f.Buffered > 0 && hasSpareLeases
	expectsReturn := perJob >= slowJobWaits*GatherTime && perJob <= time.Duration(c.handlers.numBusy)*GatherTime
	switch {
	case queued == 0, queued >= BacklogRequest:
		return false
	case f.MayHaveRates && !last.isDrained: // the next pop usually takes them before that time is over
		return true
	case f.HasKeyRules && !last.isFull: // the next jobs of their keys may be waiting for these acks
		return false
	case queued < FullRequest && (f.Buffered >= FullRequest || expectsSave):
		return true
	case queued < FullRequest && expectsReturn:
		return hasSpareLeases
	}
	// Whole pops are on their way, even if the buffer is empty for the moment.
	return last.isFull && min(f.prefetchLimit(c.wantedPrefetch(now, f.Group)), f.leaseShare()) >= BacklogRequest
}

// FailuresWait is AcksWait for failed attempts. In an outage, they come as fast as acks otherwise do.
func (c *Controller) FailuresWait(f Facts, queued int) bool {
	return queued > 0 && queued < FullRequest && f.Buffered >= FullRequest && !f.HasKeyRules
}

// AcksOverlap reports whether that many queued acks should be sent although numUnanswered requests of acks are under
// way. Otherwise they wait until all of those are answered.
func (c *Controller) AcksOverlap(queued, numUnanswered int) bool {
	return queued >= BacklogRequest && numUnanswered > 0 && numUnanswered < c.window()
}

// AcksAnswered records the time of a request of acks, and whether the broker has confirmed them.
func (c *Controller) AcksAnswered(took time.Duration, isConfirmed bool) {
	if isConfirmed {
		c.trips.succeeded(took)
	}
	addToAverage(&c.trips.average, min(took, PrefetchTime))
}

// Saved records that a handler saves a checkpoint or changes steps.
func (c *Controller) Saved() { c.hasSaves = true }

// SavesCarryAcks reports whether the queued acks are sent in the write of each save. A handler waits for the flush of
// its save. An ack that is sent on its own starts a flush, and a save that follows waits for that flush and then for
// its own. Where commits are quick, the additional requests would cost more than the flushes.
func (c *Controller) SavesCarryAcks() bool { return c.hasSaves && c.trips.average >= GatherTime }
