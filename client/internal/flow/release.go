package flow

import "time"

// A message that no handler has started is released as unseen, which keeps its position in its queue. A consumer with a
// single worker must handle each queue in order. When it releases a message, it therefore releases all later ones too,
// and does not pop until the broker has confirmed the release.

// Buffer has the messages that wait for a handler, oldest first.
type Buffer interface {
	Len() int
	ArrivedAt(i int) time.Time
}

// NextStale returns the earliest time at which Stale may name a message. ok is false if it cannot.
func (c *Controller) NextStale(now time.Time, g Group, b Buffer) (at time.Time, ok bool) {
	// Even without prefetching, the pop for the rest of a batch can be answered after that batch has started.
	releases := c.prefetchesByTime(g) || c.config.WaitsForBatch && c.config.Prefetch < 0
	first := c.CollectLimit()
	if !releases || b.Len() <= first {
		return at, false
	}
	at = b.ArrivedAt(first).Add(c.commits.maxWait())
	if stuckAt := c.stuckAt(now); stuckAt.Before(at) {
		at = stuckAt
	}
	return at, true
}

// Stale returns the range of the messages that will not start soon, and must be released. Those are all if the workers
// are stuck, and otherwise the ones that have waited too long. Messages that a free worker collects are never stale.
func (c *Controller) Stale(now time.Time, b Buffer) (from, to int) {
	areStuck := !now.Before(c.stuckAt(now))
	from = min(b.Len(), c.CollectLimit())
	to = from
	for to < b.Len() && (areStuck || now.Sub(b.ArrivedAt(to)) >= c.commits.maxWait()) {
		to++
	}
	if to > from {
		to = c.ReleaseEnd(to-1, b)
	}
	return from, to
}

// stuckAt returns the time at which the workers count as stuck, unless one of them starts another handler first.
func (c *Controller) stuckAt(now time.Time) time.Time {
	if c.numFreeWorkers() > 0 { // a free worker is about to start the next message
		return now.Add(c.commits.horizon())
	}
	return c.handlers.last.began.Add(c.commits.horizon())
}

// ReleaseEnd returns the end of the range of messages that must be released together with the message i.
func (c *Controller) ReleaseEnd(i int, b Buffer) int {
	if c.keepsOrder() {
		return b.Len()
	}
	return i + 1
}

// Buffered records that the messages of p have joined the buffer, and reports whether the whole buffer must be
// released. firstLosses is the number of session losses of the first message in the buffer.
func (c *Controller) Buffered(p Pop, f Facts, firstLosses int) (releasesAll bool) {
	switch {
	case f.IsPaused:
		return true
	case c.keepsOrder() && p.releaseSeq != c.releaseSeq: // earlier messages were just released, and must come first
		return true
	case f.Buffered == 1 && firstLosses >= SuspectLosses && c.numFreeWorkers() == 0:
		// The broker gives a suspect to a session that holds nothing, but handlers can outlive their leases.
		c.isPrefetchRevoked = true
		return true
	}
	return false
}

// Released records that n messages have left the buffer, and are being released as unseen.
func (c *Controller) Released(n int) {
	c.releaseSeq++
	c.numOpenReleases += n
}

// Declined records that a message has left the buffer because an earlier delivery of it is still running. It will be
// released as unseen, but later messages need not wait for it.
func (c *Controller) Declined() { c.numOpenReleases++ }

// ReleaseEnded records that the release of one message of Released or Declined is confirmed, or has failed for good.
func (c *Controller) ReleaseEnded() { c.numOpenReleases-- }
