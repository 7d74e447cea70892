package flow

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Without prefetching, a worker waits one round trip for each message. Unless Config.Prefetch sets a fixed number, a
// consumer prefetches an amount of work measured in time, because a message that waits behind a long job could run
// elsewhere. Handlers that take microseconds get hundreds of prefetched messages, and those that take seconds get none.
const (
	// PrefetchTime is how much work is prefetched, judged by the handlers' average time per message. A worker whose
	// call has lasted that long counts as stuck.
	PrefetchTime = 50 * time.Millisecond
	// MaxPrefetchWait is how long a prefetched message may wait for a worker.
	MaxPrefetchWait = protocol.MaxPrefetchWaitMs * time.Millisecond
	// SuspectLosses is the number of session losses from which the broker may deliver a message alone. With a limit of
	// that many losses or fewer, the broker isolates no job before it becomes dead, so no job may wait in the buffer.
	SuspectLosses = 2

	// maxPrefetchTime is the most work that is prefetched while commits are slow.
	maxPrefetchTime = 5 * time.Second
	// In a group with key rules, a prefetched message blocks its key. A consumer therefore takes only the work of
	// keyedRoundTrips round trips, and leaves the other keys to other consumers.
	keyedRoundTrips = 4
	// maxPrefetch and maxPrefetchBytes limit the number and total size of prefetched messages.
	maxPrefetch      = 1024
	maxPrefetchBytes = 4 << 20
	// A consumer prefetches at most 1/prefetchShare of Group.MaxInFlight, to leave some for other consumers.
	prefetchShare = 10
	// While full pops arrive, the two limits on the number are multiplied by the window, up to maxWindowFactor, because
	// most of those messages are still on their way.
	maxWindowFactor = 3
)

// leaseShare returns how many of a queue's leases one consumer may use for prefetching.
func (g Group) leaseShare() int { return g.MaxInFlight / prefetchShare }

// prefetchLimit returns how many messages may wait for a worker. It is wantedPrefetch, if the group allows that.
func (g Group) prefetchLimit(wanted int) int {
	if g.MaxSessionLosses <= SuspectLosses {
		return 0
	}
	return wanted
}

// wantedPrefetch returns how many messages should wait for a worker.
func (c *Controller) wantedPrefetch(now time.Time, g Group) int {
	h, option := &c.handlers, c.config.Prefetch
	// The broker reports releases one by one, so that of a prefetched message may come first.
	isRevoked := c.numFreeWorkers() == 0 && (h.numRevoked == h.numBusy || c.isPrefetchRevoked)
	horizon := c.commits.horizon()
	switch {
	case option < 0, isRevoked:
		return 0
	case !c.prefetchesByTime(g):
		return c.fixedPrefetch
	case h.perMessage == 0, now.Before(h.pausedUntil), g.HasKeyRules && c.lastPop.isDrained:
		return 0
	case g.HasKeyRules:
		horizon = min(keyedRoundTrips*c.trips.average, PrefetchTime)
	case c.lastPop.isDrained: // the next pop may wait until commits are quick again
		horizon = PrefetchTime
	}
	perWorker := int(horizon / h.perMessage)
	if perWorker > c.config.Batch { // a partial batch would wait for one more call
		perWorker -= perWorker % c.config.Batch
	}
	most := min(maxPrefetch, g.leaseShare())
	if c.lastPop.isFull {
		most *= min(c.window(), maxWindowFactor)
	}
	workers := max(c.config.Workers-h.numSlow(now, c.commits.horizon()), 0)
	n := min(workers*perWorker, most, maxPrefetchBytes/max(c.lastPop.messageBytes, 1))
	if option > 0 {
		return min(n, c.fixedPrefetch)
	}
	return n
}

// prefetchesByTime reports whether the consumer prefetches by the speed of its handlers, and so releases the messages
// that wait too long.
func (c *Controller) prefetchesByTime(g Group) bool {
	return c.config.Prefetch == 0 || c.config.Prefetch > 0 && g.HasKeyRules
}

// PrefetchRevoked records that an operator or the broker has released the lease of a prefetched message.
func (c *Controller) PrefetchRevoked() { c.isPrefetchRevoked = true }

// LeasesRanShort records that n prefetched messages were released because they had waited for too much of their lease
// time. It lowers a fixed prefetch by that number.
func (c *Controller) LeasesRanShort(n int) { c.fixedPrefetch = max(c.fixedPrefetch-n, 0) }

// IsPrefetchLowered reports whether LeasesRanShort has lowered a fixed prefetch.
func (c *Controller) IsPrefetchLowered() bool { return c.fixedPrefetch < c.config.Prefetch }

// MessageStarted records how long a message has waited for its handler, and how long its lease can last. Each message
// that has waited for less than a quarter of that time raises a lowered prefetch by one.
func (c *Controller) MessageStarted(waited, maxLeaseTime time.Duration) {
	if c.IsPrefetchLowered() && waited < maxLeaseTime/4 {
		c.fixedPrefetch++
	}
}

// commits tracks whether the broker's commits are slow. Each pop then waits for one, and the handlers would be idle for
// most of that time. A consumer that finds a backlog therefore prefetches as much work as its latest pop has waited.
// The first quick pop ends that.
type commits struct {
	areSlow   bool          // the latest pop may have waited for a slow commit
	extraTime time.Duration // how much work is prefetched beyond PrefetchTime
}

// horizon returns how much work is prefetched during a backlog.
func (m *commits) horizon() time.Duration { return PrefetchTime + m.extraTime }

// maxWait returns how long a prefetched message may wait for a worker. It grows in proportion to the horizon.
func (m *commits) maxWait() time.Duration {
	return time.Duration(float64(m.horizon()) / float64(PrefetchTime) * float64(MaxPrefetchWait))
}

// noteCommitWait adjusts the horizon to the time for which p has waited, and reports whether it has shrunk.
func (c *Controller) noteCommitWait(p Pop, wait time.Duration, g Group) (hasShrunk bool) {
	m := &c.commits
	extra := max(min(wait, maxPrefetchTime)-PrefetchTime, 0)
	// A pop that could wait for a message gives only an upper bound, and one slow pop may be a single stall.
	if p.Waits || !m.areSlow {
		extra = min(extra, m.extraTime)
	}
	if g.HasKeyRules { // the group may have got its rules during slow commits
		extra = 0
	}
	hasShrunk = extra < m.extraTime
	m.areSlow, m.extraTime = wait > 0 && c.config.Prefetch == 0 && !g.HasKeyRules, extra
	return hasShrunk
}
