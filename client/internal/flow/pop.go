package flow

import (
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A pop that cannot prefetch waits for running handlers if their calls take at most 1/tripShare of a round trip.
const tripShare = 4

// Pop is the pop that a consumer has room for.
type Pop struct {
	Max int // how many messages to request; 0 if there is no room
	// Prefetch is the part of Max that would wait for a handler, in a fair or rated group. The broker decides how much
	// of it the consumer gets.
	Prefetch int
	// Waits says that the pop may wait at the broker. It does not while all workers are busy, because a message that
	// arrives then is better delivered to a consumer that is free.
	Waits bool
	// MaxUnanswered, if it is not 0, is how many pops may be unanswered at once. Further pops are then sent before this
	// one is answered, so that the broker and the consumer work at the same time.
	MaxUnanswered int
	// CarriesAcks says that the queued acks are sent in the same write. In a fair or rated group, each pop waits for a
	// flush. An ack that is sent just before the pop would start a flush of its own, and the pop would wait for two.
	// The acks come first, so the shares of a fair group no longer count those jobs.
	CarriesAcks bool
	// GatherUntil, if it is set, is the time until which the pop should wait for handlers that are about to return.
	GatherUntil time.Time
	// NeedsLossLimit says that the decision depends on Group.MaxSessionLosses, even if there is no room. Only such a
	// consumer has to ask the broker for that limit.
	NeedsLossLimit bool

	releaseSeq int // Controller.releaseSeq when the pop was decided
}

// Answer describes the answer to a pop.
type Answer struct {
	Messages   int
	Bytes      int           // the total size of their bodies
	LoneKey    string        // the order key of the only message, if there is just one
	Took       time.Duration // from the request to the answer
	CommitWait time.Duration // the part of Took that the pop may have waited for a slow commit, or 0
}

// lastPop is what the latest pop has shown about the backlog.
type lastPop struct {
	isDrained    bool   // it returned fewer messages than the free workers asked for
	isFull       bool   // it returned the maximum number of messages
	gotPrefetch  bool   // it marked a prefetched part, and got all of it
	messageBytes int    // the average body size in the latest pop that was not empty
	loneKey      string // Answer.LoneKey of the latest pop that was not empty
}

// NextPop returns a pop for the messages that free workers would start at once, and for those that may be prefetched.
// numUnanswered is the number of pops that are under way.
func (c *Controller) NextPop(now time.Time, f Facts, numUnanswered int) Pop {
	if f.IsPaused || c.keepsOrder() && c.numOpenReleases > 0 {
		return Pop{}
	}
	wanted := c.wantedPrefetch(now, f.Group)
	p := c.popFor(now, f, f.prefetchLimit(wanted), numUnanswered)
	p.NeedsLossLimit = wanted > 0
	return p
}

// popFor is NextPop for a consumer in which that many prefetched messages may wait.
func (c *Controller) popFor(now time.Time, f Facts, prefetch, numUnanswered int) Pop {
	batch, free, last := c.config.Batch, c.numFreeWorkers(), &c.lastPop
	isCollecting := f.Buffered < c.CollectLimit()
	extra := 0
	if f.MayHaveRates && !last.gotPrefetch {
		prefetch, extra = 0, prefetch // the broker may refuse again, so only a pop for free workers asks
	}
	if f.Buffered > 0 && prefetch == 0 && f.HasKeyRules && !isCollecting {
		return Pop{} // a pop for just one free worker would make the others wait for its answer
	}
	n, waits := prefetch, true
	workersNeeded := (f.Buffered + batch - 1) / batch
	if workersNeeded <= free && !isCollecting {
		n += (free - workersNeeded) * batch
	} else {
		n -= f.Buffered - free*batch
	}
	if c.prefetchesByTime(f.Group) && workersNeeded >= free && !isCollecting {
		lacksBatches := batch > 1 && f.Buffered < c.config.Workers*batch
		if last.isDrained || n < prefetch/2 && !lacksBatches {
			return Pop{} // the client asks again when a handler returns
		}
		waits = false
	}
	if n > 0 {
		n += extra
	}
	asked := numUnanswered * protocol.MaxPopMessages // only full pops overlap
	n = min(n, MaxJobs-f.Held) - asked
	// A single worker gets the messages of a queue in order, and the broker may decide two pops in either order.
	overlaps := last.isFull && n >= protocol.MaxPopMessages && prefetch > 0 && !c.keepsOrder()
	switch {
	case overlaps:
		waits = false // otherwise the next pop's answer would sit unused while this one waits
	case n <= 0, numUnanswered > 0:
		return Pop{}
	case c.commits.areSlow && !last.isDrained:
		waits = false // the pop measures a commit, and must not take a later burst from other consumers
	case prefetch > 0 && f.HasKeyRules && !isCollecting:
		waits = false // the pop then gets only keys that no idle consumer is waiting for
	}
	p := Pop{Max: min(n, protocol.MaxPopMessages), CarriesAcks: f.MayHaveRates, releaseSeq: c.releaseSeq}
	if overlaps {
		p.MaxUnanswered = c.maxPops()
	}
	if f.MayHaveRates {
		p.Prefetch = p.Max - min(max(free*batch-f.Buffered-asked, 0), p.Max)
	}
	p.Waits = waits && p.Prefetch < p.Max
	if p.CarriesAcks && prefetch == 0 {
		p.GatherUntil = c.quickCallsEndBy(now)
	}
	return p
}

// quickCallsEndBy returns the time by which the running handlers should have returned, if that is soon enough for a pop
// to wait for them. Otherwise it returns the zero time. A handler that misses a pop is idle until that pop is answered.
func (c *Controller) quickCallsEndBy(now time.Time) time.Time {
	h, limit := &c.handlers, c.trips.average/tripShare
	if h.last == nil || c.lastPop.isDrained || h.perCall > limit || now.Sub(h.last.began) >= limit {
		return time.Time{}
	}
	return h.last.began.Add(limit)
}

// PopAnswered records the answer to p. It returns true if the time that NextStale has returned may now be too late.
func (c *Controller) PopAnswered(p Pop, a Answer, g Group) (isStaleSooner bool) {
	c.trips.succeeded(a.Took)
	last := &c.lastPop
	last.isFull = a.Messages == protocol.MaxPopMessages
	last.gotPrefetch = p.Prefetch > 0 && a.Messages == p.Max
	last.isDrained = a.Messages < max(p.Max-p.Prefetch, 1) && a.Bytes < protocol.MaxPopBytes/2
	if a.Messages > 0 {
		last.messageBytes = a.Bytes / a.Messages
	}
	// A pop for one worker is always full, but it shows no backlog if it has the same key as the previous one.
	// Otherwise each job of a lone key would cost a second, empty pop.
	if a.Messages > 0 && g.HasKeyRules {
		last.isDrained = last.isDrained || a.LoneKey != "" && a.LoneKey == last.loneKey
		last.loneKey = a.LoneKey
	}
	return c.noteCommitWait(p, a.CommitWait, g)
}

// PopFailed records that p was refused or got no answer. Its result is that of PopAnswered.
func (c *Controller) PopFailed(p Pop, g Group) (isStaleSooner bool) {
	c.lastPop.isFull, c.lastPop.gotPrefetch = false, false
	return c.noteCommitWait(p, 0, g)
}
