package lease

import "github.com/leasemq/leasemq/protocol"

// Progress says how far a subscription is with a message.
type Progress uint8

const (
	NotReached Progress = iota // no pop has come to it
	Leased                     // a session holds it
	Waiting                    // it was given back, or its lease ended
	Settled                    // by an ack, or in a way that is forgotten; see Look.Ending
	Passed                     // without an ack: damaged, removed by retention, dropped or cancelled
	Dead                       // a dead letter
	Parked                     // nobody was given it: it waits for its key
)

// Look is what is known of a message. Times are of the lease clock.
type Look struct {
	Progress Progress
	// Ending says how the message ended. Unless Known is set, EndingDone holds only if the filter accepts the message.
	Ending                     protocol.Ending
	Known                      bool   // what follows
	Attempts                   uint16 // that somebody may have begun with
	Token                      uint64 // of the newest grant
	Failures, Expiries, Losses uint8
	Holder                     uint32 // slot of the session, if it is Leased
	SinceMs                    int64  // of the newest grant (Leased), or of its end; 0: not known
	AtMs                       int64  // when the lease ends (Leased), or a pop gets it (Waiting)
	After                      Cause  // how the last lease ended
}

// Look tells how far a subscription is with a message of one of its queues.
func (t *Table) Look(slot uint32, queue uint16, offset uint64) (l Look) {
	e := t.find(slot, queue, offset)
	if e == nil {
		ci := t.queues[slot][queue]
		switch m, c := t.remembered(ci, offset), t.cursors.At(ci); {
		case m != nil && m.lost():
			l = Look{Progress: Passed, Ending: markedEndings[m.mark()], Known: true, Token: m.token, SinceMs: m.sinceMs}
		case m != nil:
			l = Look{Progress: Settled, Ending: protocol.EndingDone, Known: true, Token: m.token, SinceMs: m.sinceMs}
		case t.isParked(ci, offset):
			l.Progress = Parked
		case offset < c.next:
			l.Progress, l.Ending = Settled, c.inferEnding(offset)
		}
		return l
	}
	l = Look{
		Known: true, Attempts: e.begun(), Token: e.token, Failures: e.failures, Expiries: e.expiries, Losses: e.losses, SinceMs: e.sinceMs, AtMs: e.atMs,
		After: e.ending.cause(),
	}
	switch {
	case e.cancelled():
		l.Progress, l.Ending = Passed, protocol.EndingCancelled
	case e.state == leased:
		l.Progress, l.Holder = Leased, e.holder
	case e.state == waiting:
		l.Progress = Waiting
	case e.state == dead:
		l.Progress, l.Ending = Dead, protocol.EndingDead
	case e.passed():
		l.Progress, l.Ending = Passed, markedEndings[e.ending.mark()]
	default:
		l.Progress, l.Ending = Settled, protocol.EndingDone
	}
	return l
}
