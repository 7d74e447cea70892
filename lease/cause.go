package lease

// Cause says how the previous lease of a redelivered message ended.
type Cause uint8

// The causes of a redelivery. Their String values appear in metrics, so they must not change.
const (
	CauseOther     Cause = iota // there was no previous lease, or the cause is unknown
	CauseExpired                // the lease expired, or its holder was stalled
	CauseLost                   // the holder's session was lost
	CauseFailed                 // the holder reported a failure
	CausePostponed              // the holder postponed the message
	CauseReleased               // the holder released the message
	CauseUnseen                 // the lease ended before a handler started the message
	Causes                      // the number of causes
)

// String returns the name of the cause as it appears in metrics.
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
	case endedReleased, endedRenewZero:
		return CauseReleased
	case endedRevoked, endedUnseen, endedTooLate:
		return CauseUnseen
	}
	return CauseOther
}
