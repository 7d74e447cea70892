package client

import "sync/atomic"

// ConsumerStats counts what a Consumer has done since it was created.
type ConsumerStats struct {
	Popped  uint64 // messages received
	Handled uint64 // messages whose handler has returned

	// The outcomes that the broker has confirmed.
	Acked      uint64 // includes duplicates
	Duplicates uint64
	Failed     uint64
	Postponed  uint64
	Rejected   uint64 // made dead by ErrReject
	Returned   uint64 // released without a failure, because the handler never started or was cancelled
	Suspended  uint64 // released to wait for a step

	Refused   uint64 // handled, but the outcome was not recorded
	Panics    uint64
	Cancelled uint64 // handlers whose context was cancelled
	Stalled   uint64 // handlers that were cancelled for lack of progress

	Renewals       uint64
	RenewalsFailed uint64
	LeasesLost     uint64 // leases that ended before their handler had finished

	Sessions  uint64 // sessions registered
	Reclaimed uint64 // messages that were leased again after a lost session
}

// consumerCounters holds the atomic counters behind ConsumerStats.
type consumerCounters struct {
	popped, handled, acked, duplicates, failed, postponed, rejected, returned, refused, panics, cancelled, stalled,
	renewals, renewalsFailed, leasesLost, sessions, reclaimed, suspended atomic.Uint64
}

// Stats returns the consumer's counters. It may be called at any time. The counters are not read atomically as a set.
func (k *Consumer) Stats() ConsumerStats {
	c := &k.stats
	return ConsumerStats{
		Popped: c.popped.Load(), Handled: c.handled.Load(),
		Acked: c.acked.Load(), Duplicates: c.duplicates.Load(), Failed: c.failed.Load(),
		Postponed: c.postponed.Load(), Rejected: c.rejected.Load(), Returned: c.returned.Load(), Suspended: c.suspended.Load(),
		Refused: c.refused.Load(), Panics: c.panics.Load(), Cancelled: c.cancelled.Load(), Stalled: c.stalled.Load(),
		Renewals: c.renewals.Load(), RenewalsFailed: c.renewalsFailed.Load(), LeasesLost: c.leasesLost.Load(),
		Sessions: c.sessions.Load(), Reclaimed: c.reclaimed.Load(),
	}
}

// done counts an outcome that the broker has confirmed.
func (c *consumerCounters) done(kind Outcome) {
	switch kind {
	case OutcomeAcked:
		c.acked.Add(1)
	case OutcomeDuplicate:
		c.acked.Add(1)
		c.duplicates.Add(1)
	case OutcomeFailed:
		c.failed.Add(1)
	case OutcomePostponed:
		c.postponed.Add(1)
	case OutcomeRejected:
		c.rejected.Add(1)
	case OutcomeReturned:
		c.returned.Add(1)
	case OutcomeSuspended:
		c.suspended.Add(1)
	}
}
