package lease

// Progress says how far a subscription is with a message.
type Progress uint8

const (
	NotReached Progress = iota // no pop has come to it
	Leased                     // a session holds it
	Waiting                    // it was given back, or its lease ended
	Settled                    // by an ack
	Passed                     // without an ack: damaged, removed by retention, dropped or cancelled
	Dead                       // a dead letter
	Parked                     // nobody was given it: it waits for its key
)

// Look is what is known of a message. Times are of the lease clock.
type Look struct {
	Progress                   Progress
	Known                      bool   // what follows
	Attempts                   uint16 // that somebody may have begun with
	Token                      uint64 // of the newest grant
	Failures, Expiries, Losses uint8
	Holder                     uint32 // slot of the session, if it is Leased
	SinceMs                    int64  // of the newest grant (Leased), or of its end; 0: not known
	AtMs                       int64  // when the lease ends (Leased), or a pop gets it (Waiting)
}

// Look tells how far a subscription is with a message of one of its queues.
func (t *Table) Look(slot uint32, queue uint16, offset uint64) (l Look) {
	e := t.find(slot, queue, offset)
	if e == nil {
		switch {
		case t.isParked(t.queues[slot][queue], offset):
			l.Progress = Parked
		case offset < t.Position(slot, queue).Next:
			l.Progress = Settled
		}
		return l
	}
	l = Look{
		Known: true, Attempts: e.begun(), Token: e.token, Failures: e.failures, Expiries: e.expiries, Losses: e.losses, SinceMs: e.sinceMs, AtMs: e.atMs,
	}
	switch {
	case e.cancelled():
		l.Progress = Passed
	case e.state == leased:
		l.Progress, l.Holder = Leased, e.holder
	case e.state == waiting:
		l.Progress = Waiting
	case e.state == dead:
		l.Progress = Dead
	case e.passed():
		l.Progress = Passed
	default:
		l.Progress = Settled
	}
	return l
}
