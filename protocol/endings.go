package protocol

// Ending says how a group finished with a message. Unlike GroupState, it never reports a message as done unless the
// broker knows that it was acked.
type Ending uint8

const (
	EndingNone      Ending = 0 // the message is ready, blocked, leased or retrying
	EndingDone      Ending = 1 // it was acked
	EndingCancelled Ending = 2 // it was cancelled
	EndingDead      Ending = 3 // it is a dead letter
	EndingDropped   Ending = 4 // it was damaged, deleted by retention, or a dead letter that was removed
	EndingSkipped   Ending = 5 // the group's filter or start position excludes it
	EndingUnknown   Ending = 6 // the group has finished with it, and the broker does not know how
)
