package lease

import "github.com/leasemq/leasemq/protocol"

// Progress is the state of a message in one subscription.
type Progress uint8

// The values of Progress.
const (
	NotReached Progress = iota // ready: no pop has reached the message yet
	Leased                     // a session holds the message
	Waiting                    // retrying, or ready again after its lease ended
	Settled                    // done, or finished in a way that is no longer known; see Look.Ending
	Passed                     // finished without an ack: damaged, deleted, filtered out, dropped or cancelled
	Dead                       // a dead letter
	Parked                     // blocked: the message waits for its key and has never been delivered
)

// Look describes a message in one subscription. Its times are on the lease clock.
type Look struct {
	Progress Progress
	// Ending says how the message ended. Unless Known is set, EndingDone holds only if the filter accepts the message.
	Ending                     protocol.Ending
	Known                      bool   // the message has an entry or a tombstone, which fills the following fields
	Counted                    bool   // Attempts, Failures, Expiries and Losses are known
	Attempts                   uint16 // grants in which a handler may have started
	Token                      uint64 // fencing token of the latest grant
	Failures, Expiries, Losses uint8
	Holder                     uint32 // slot of the holder's session, if Leased
	SinceMs                    int64  // when the lease began (Leased) or ended (otherwise); 0 if unknown
	AtMs                       int64  // when the lease ends (Leased), or when the message is ready (Waiting)
	After                      Cause  // how the last lease ended
	Retried                    bool   // it was retried as a dead letter, so its start deadline does not apply
	Suspended                  bool   // it is Waiting for one of its steps, until AtMs at the latest
	BacksOff                   bool   // it is Waiting after a failure, and is not ready yet
	HasWaited                  bool   // it has waited for one of its steps, so it has started and its start deadline does not apply

	unsuccessful bool // see AwaitsRetry
}

// Look returns the state of the message at an offset in one of a subscription's queues.
func (t *Table) Look(slot uint32, queue uint16, offset uint64) (l Look) {
	e := t.find(slot, queue, offset)
	if e == nil {
		ci := t.queues[slot][queue]
		m, c := t.Endings.At(ci, offset), t.cursors.At(ci)
		switch {
		case m != nil && m.NotAcked():
			l = Look{Progress: Passed, Ending: markedEndings[m.Mark()], Known: true, Token: m.Token, SinceMs: m.SinceMs}
		case m != nil:
			l = Look{Progress: Settled, Ending: protocol.EndingDone, Known: true, Token: m.Token, SinceMs: m.SinceMs}
		case t.isBlocked(ci, offset):
			l.Progress = Parked
		case offset < c.next:
			l.Progress, l.Ending = Settled, c.inferEnding(offset)
		}
		if m != nil {
			p := t.Endings.AttemptsAt(ci, offset)
			l.Counted = p != nil || m.Token == 0 // a message without a token never had a grant
			if p != nil {
				l.Attempts, l.Failures, l.Expiries, l.Losses = p.Count, p.Failures, p.Expiries, p.Losses
			}
		}
		return l
	}
	l = Look{
		Known: true, Counted: true, Attempts: e.countedAttempts(), Token: e.token,
		Failures: e.failures, Expiries: e.expiries, Losses: e.losses, SinceMs: e.sinceMs, AtMs: e.atMs,
		After: e.ending.cause(), Retried: t.notes.wasRetried(e), unsuccessful: e.unsuccessful(),
		Suspended: e.suspended(), HasWaited: t.hasWaited(e),
		BacksOff: e.state == requeued && e.ending == endedFailed && !e.ready,
	}
	switch {
	case e.cancelled():
		l.Progress, l.Ending = Passed, protocol.EndingCancelled
	case e.state == leased:
		l.Progress, l.Holder = Leased, e.holder
	case e.state == requeued:
		l.Progress = Waiting
	case e.state == dead:
		l.Progress, l.Ending = Dead, protocol.EndingDead
	case e.finishedWithoutAck():
		l.Progress, l.Ending = Passed, markedEndings[e.ending.mark()]
	default:
		l.Progress, l.Ending = Settled, protocol.EndingDone
	}
	return l
}

// IsOpenOrDead reports whether the Progress of a message is neither Settled nor Passed. It is much faster than Look.
// hasEntry is false for a message that still waits for its first delivery.
func (t *Table) IsOpenOrDead(slot uint32, queue uint16, offset uint64) (yes, hasEntry bool) {
	ci := t.queues[slot][queue]
	c := t.cursors.At(ci)
	if i := t.index.Get(ci, &c.entries, offset); i != 0 {
		e := t.entries.At(i)
		return e.state != finished && !e.cancelled(), true
	}
	return offset >= c.next || c.keys != 0 && t.isBlocked(ci, offset), false
}
