package waits

import (
	"cmp"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// endingReasons explains each ending but done. The last attempt of a dead job has a better reason, if it was recorded.
var endingReasons = map[protocol.Ending]string{
	protocol.EndingDead:      "the broker has no record of its last attempt",
	protocol.EndingCancelled: "a client or an operator withdrew it",
	protocol.EndingDropped:   "it was deleted before it was done: by a limit, a purge, an operator or damage on the disk",
	protocol.EndingSkipped:   "the group started after it, or the group's filter excludes its tag",
	protocol.EndingUnknown:   "the broker no longer knows whether it was done",
}

// replacedReason explains the cancellation of a delayed job that a send has replaced.
const replacedReason = "it was replaced by a newer job with the same unique key"

// attemptReasons explains the death of a job whose last attempt has no error text.
var attemptReasons = map[codec.AttemptEnd]string{
	codec.AttemptFailed:   "its last attempt failed without an error message",
	codec.AttemptRejected: "its handler rejected it without an error message",
	codec.AttemptExpired:  "the lease of its last attempt expired",
	codec.AttemptLost:     "the worker of its last attempt lost its session",
	codec.AttemptTooLate:  "it could not start before its start deadline",
	codec.AttemptTaken:    "the lease of its last attempt was revoked",
}

// ReasonOf explains why a job has ended without an ack. attempts is the history of a dead job, and may be empty.
func ReasonOf(ending protocol.Ending, attempts []codec.Attempt) string {
	if len(attempts) > 0 {
		return reasonOfDeath(attempts)
	}
	return endingReasons[ending]
}

// reasonOfDeath explains the death of a job. attempts is its history, newest first, and must not be empty.
func reasonOfDeath(attempts []codec.Attempt) string {
	last := &attempts[0]
	if last.End == codec.AttemptTooLate && len(attempts) > 1 { // the caller needs to know why the job had to run again
		return "it could not start again before its start deadline: " + reasonOfDeath(attempts[1:])
	}
	return cmp.Or(string(last.Error), attemptReasons[last.End])
}

// unrecordedLoss is the reason for a discarded result if the log could not take a record of it.
const unrecordedLoss = "the broker had no disk space for results"
