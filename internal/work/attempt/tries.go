package attempt

import (
	"math"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// This file counts the tries of each step, and keeps a step from running before its time.

// defaultTries is how often a function is tried if neither its step, its task nor its group has a limit.
const defaultTries = 25

// tries holds what earlier attempts have stored about functions that have failed. Attempt.mu guards it.
type tries struct {
	byStep       map[string]*failedStep
	numUnreached int
	listedAt     time.Time
	// areShared says that the broker cannot count tries yet, so that each step has the failures of its job.
	areShared    bool
	hasScheduled bool // this attempt has stored a failed try
}

type failedStep struct {
	failures  int
	left      time.Duration // at listedAt
	isReached bool
}

// add takes in a stored failure that is not final. A worker of 0.12 has counted it only for the job.
func (t *tries) add(s *client.Step, jobsFailures int) {
	if t.byStep == nil {
		t.byStep = map[string]*failedStep{}
	}
	x := &failedStep{failures: s.Failures, left: s.Left}
	if x.failures == 0 {
		x.failures = jobsFailures
	}
	t.byStep[s.Name] = x
	t.numUnreached++
}

// hasPassed reports whether a time that was left when the steps were listed is over. The broker rounds it up to 1 ms.
func (t *tries) hasPassed(left time.Duration) bool {
	return left <= time.Millisecond || time.Since(t.listedAt) >= left
}

// reach notes that a step begins, and reports whether its next try is due.
func (t *tries) reach(name string) (isDue bool) {
	x := t.byStep[name]
	if x == nil {
		return true
	}
	if !x.isReached {
		x.isReached = true
		t.numUnreached--
	}
	return x.left == 0 || time.Since(t.listedAt) >= x.left
}

// Tries returns what decides whether a try of the step with a name is its last: its failed tries, and whether one more
// reaches the group's limit. The empty name stands for a step that has not failed.
func (a *Attempt) Tries(name string) (failures int, isAtGroupLimit bool) {
	a.mu.Lock()
	if x := a.tries.byStep[name]; x != nil {
		failures = x.failures
	} else if a.tries.areShared && a.firstNewCall == noCall {
		failures = a.d.Failures
	}
	a.mu.Unlock()
	limit := clienthook.Of(a.d).GroupLimit()
	return failures, limit > 0 && failures+1 >= limit
}

// IsLastTry reports whether a failure now is the last one of the step with a name. retries is nil if the step states no
// limit.
func (a *Attempt) IsLastTry(name string, retries *int) bool {
	failures, isAtGroupLimit := a.Tries(name)
	return isAtGroupLimit || failures >= a.retriesOrDefault(retries)
}

// retriesOrDefault returns the limit of a step, given the one that it states. The group's limit applies in addition.
func (a *Attempt) retriesOrDefault(stated *int) int {
	if stated != nil {
		return *stated
	}
	retries, isLimited := clienthook.Of(a.d).RetryLimit()
	switch kept := a.jobsRetries.Load(); { // in this order, because Fail lifts the limit after it has kept it
	case kept != nil:
		return *kept
	case isLimited:
		return retries
	}
	return defaultTries - 1
}

// scheduleRetry stores the failed try that note describes, and the time of the next one. cause may ask for a delay. It
// returns false if the broker cannot do that, so that the failure must count for the job. An error has stopped the attempt.
func (a *Attempt) scheduleRetry(note plumbing.StepChange, cause error) (isScheduled bool, err error) {
	failures, _ := a.Tries(note.Name)
	results, err := a.change(note, plumbing.StepChange{
		Op: protocol.ScheduleRetry, Name: note.Name, Value: []byte{uint8(min(failures+1, math.MaxUint8))},
		Duration: min(clienthook.Of(a.d).RetryDelay(cause), protocol.MaxStepMs*time.Millisecond),
	})
	if needsUpgrade(err) {
		return false, nil
	}
	if err != nil || !results[1].Added {
		return false, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.tries.hasScheduled = true
	a.noteAwaited(note.Name, awaitedStep{protocol.StepRun, true})
	return true, nil
}
