package lease

// Cause is why a message is given out again: how its lease before ended.
type Cause uint8

// The causes. Their names are part of the names of figures.
const (
	CauseOther     Cause = iota // there was no lease before, or the broker does not know
	CauseExpired                // by time, or since its holder was stalled
	CauseLost                   // with its session
	CauseFailed                 // its holder said that it has failed
	CausePostponed              // its holder wants it later
	CauseReleased               // its holder gave it back
	CauseUnseen                 // before its holder had begun with it
	Causes                      // how many there are
)

func (c Cause) String() string {
	return [Causes]string{"other", "expired", "session_lost", "failed", "postponed", "released", "unseen"}[c]
}

func (x ending) cause() Cause {
	switch x {
	case endedExpired, endedStalled:
		return CauseExpired
	case endedSession, endedAbandoned:
		return CauseLost
	case endedFailed, endedRejected:
		return CauseFailed
	case endedPostponed:
		return CausePostponed
	case endedReleased, endedGivenBack:
		return CauseReleased
	case endedTaken, endedUnseen, endedTooLate:
		return CauseUnseen
	}
	return CauseOther
}
