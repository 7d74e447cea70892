package leader

// A shutdown of its worker is rarely a job's fault, so it counts no session loss. But a job can cause shutdowns, for
// example by making its worker fail a health check, and the broker cannot tell those from a deploy. So a job that is
// interrupted again and again waits between its attempts. That gives its workers time to return, and a deploy time to
// end. Only when the waits have outlasted any ordinary series of deploys do its interruptions count as losses.

const (
	// immediateInterruptions is how many interruptions are followed by no wait. A deploy often moves a job to a worker
	// that it stops next.
	immediateInterruptions = 2
	// Each further interruption adds interruptionWaitMs to the wait, which is about the time to replace a worker.
	interruptionWaitMs    = 30_000
	maxInterruptionWaitMs = 90_000
	// uncountedInterruptions is how many interruptions count no loss. Their waits add up to 13.5 minutes.
	uncountedInterruptions = 12
	// The count starts again with an attempt that has run for longAttemptMs, or after calmMs without an interruption.
	longAttemptMs = 3 * 60_000
	calmMs        = 60 * 60_000
)

// interruptions counts the latest attempts of a job that have ended with their workers. It is not in the log.
type interruptions struct {
	count      int
	readyMs    int64 // the lease clock at which the latest wait ends
	deadlineMs int64 // the lease clock of the job's start deadline, or 0
	// checkpoint is the checksum of the latest checkpoint, and earlierCheckpoint is its value at the latest interruption.
	checkpoint, earlierCheckpoint uint32
}

// hasProgressed reports whether the job's checkpoint has changed since its latest interruption.
func (past interruptions) hasProgressed() bool { return past.checkpoint != past.earlierCheckpoint }

// add returns the state after an attempt that ran for ranMs was interrupted at nowMs, and whether that counts as a loss
// even if the worker has shut down.
func (past interruptions) add(ranMs, nowMs int64) (next interruptions, isLoss bool) {
	next = past
	next.count, next.earlierCheckpoint = past.count+1, past.checkpoint
	if ranMs >= longAttemptMs || nowMs-past.readyMs >= calmMs {
		next.count = 1
	}
	waitMs := min(int64(next.count-immediateInterruptions)*interruptionWaitMs, maxInterruptionWaitMs)
	if past.deadlineMs > nowMs-ranMs { // the wait must not make the job dead; a retried dead letter has no deadline
		waitMs = min(waitMs, (past.deadlineMs-nowMs)/2)
	}
	next.readyMs = nowMs + max(waitMs, 0)
	return next, next.count > uncountedInterruptions && !past.hasProgressed()
}
