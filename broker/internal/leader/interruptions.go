package leader

import (
	"math/rand/v2"

	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// A shutdown of its worker is rarely a job's fault, so it counts no session loss. But a job can cause shutdowns, for
// example by making its worker fail a health check, and the broker cannot tell those from a deploy or from an outage that
// restarts all workers. So a job that is interrupted again and again waits ever longer between its attempts. It becomes
// dead only when it has been as patient as with failures under the profile "jobs", which is after about 18 hours.

const (
	// immediateInterruptions is how many interruptions are followed by no wait. A deploy often moves a job to a worker
	// that it stops next.
	immediateInterruptions = 2
	// Each further interruption adds interruptionWaitMs to the wait, which is about the time to replace a worker.
	interruptionWaitMs = 30_000
	// From interruption firstBackOff on, the wait is that of failure firstBackOffAsFailure and its successors. Its random
	// part separates a bad job from the healthy jobs that were interrupted with it. The count of a job that has made
	// progress stops here, so that job waits 90 s.
	firstBackOff          = 5
	firstBackOffAsFailure = 8
	// uncountedInterruptions is how many interruptions count no loss. Five losses follow by default, so the last
	// interruption corresponds to the 25th failure.
	uncountedInterruptions = 17
	// The count starts again with an attempt that has run for longAttemptMs, or after calmMs without an interruption.
	longAttemptMs = 3 * 60_000
	calmMs        = 60 * 60_000
)

var workerProfile, _ = protocol.ProfileNamed(protocol.WorkerProfile)

// interruptions counts the latest attempts of a job that have ended with their workers. It is not in the log.
type interruptions struct {
	count      int
	attempt    uint16 // the attempt that was interrupted last
	readyMs    int64  // the lease clock at which the latest wait ends
	deadlineMs int64  // the lease clock of the job's start deadline, or 0
	// checkpoint is the checksum of the latest checkpoint, and earlierCheckpoint is its value at the latest interruption.
	checkpoint, earlierCheckpoint uint32
	numSteps, earlierNumSteps     int
}

// hasNewCheckpoint reports whether the job's checkpoint has changed since its latest interruption.
func (past interruptions) hasNewCheckpoint() bool { return past.checkpoint != past.earlierCheckpoint }

// add returns the state after an attempt that ran for ranMs was interrupted at nowMs, and whether that counts as a loss
// even if the worker has shut down.
func (past interruptions) add(ranMs, nowMs int64, rnd *rand.Rand) (next interruptions, isLoss bool) {
	next = past
	next.count, next.earlierCheckpoint, next.earlierNumSteps = past.count+1, past.checkpoint, past.numSteps
	hasProgressed := past.hasNewCheckpoint() || past.numSteps != past.earlierNumSteps
	if ranMs >= longAttemptMs || nowMs-past.readyMs >= calmMs {
		next.count = 1
	} else if hasProgressed {
		next.count = min(next.count, firstBackOff)
	}
	waitMs := int64(next.count-immediateInterruptions) * interruptionWaitMs
	if next.count >= firstBackOff && !hasProgressed {
		waitMs = lease.FailureBackOffMs(&workerProfile.Rules, next.count-firstBackOff+firstBackOffAsFailure, rnd)
	}
	if past.deadlineMs > nowMs-ranMs { // the wait must not make the job dead; a retried dead letter has no deadline
		waitMs = min(waitMs, (past.deadlineMs-nowMs)/2)
	}
	next.readyMs = nowMs + max(waitMs, 0)
	return next, next.count > uncountedInterruptions
}
