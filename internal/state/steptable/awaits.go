package steptable

import (
	"math"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// This file says which steps a job awaits, and when it can continue. A job that waits for one sleep, wait or gather has it in
// job.awaited. Retries, and steps that are awaited together, have step.isAwaited instead.

const (
	// never is the time of an event that no clock brings about.
	never = math.MaxInt64
	// maxSuspensionMs is how long a job is suspended if its steps have no deadline. It then suspends again.
	maxSuspensionMs = 365 * 24 * 60 * 60 * 1000
	// patiencePerStepMs lets the ends of many steps share a replay, whose cost grows with their number.
	patiencePerStepMs = 100
)

func (s *step) canBeAwaitedWithOthers() bool { return canBeAwaited(s.kind) || s.has(flagNoted) }

// awaitLatest makes step i the one that its job awaits. A retry of the same lease stays, because a worker that hangs could
// not name it again.
func (t *Table) awaitLatest(i uint32, r *codec.Step) {
	ji := t.steps.Rows.At(i).job
	if token := t.jobs.Rows.At(ji).retryToken; token != 0 && token == r.Token {
		t.addAwaited(i, r)
		return
	}
	t.clearAwaited(ji)
	t.jobs.Rows.Mut(ji).awaited = i
}

func (t *Table) clearAwaited(ji uint32) {
	if t.jobs.Rows.At(ji).numAwaited == 0 {
		return
	}
	t.jobs.Rows.Mut(ji).numAwaited = 0
	for i, s := range t.stepsOf(ji) {
		if s.isAwaited {
			t.steps.Rows.Mut(i).isAwaited = false
		}
	}
}

func (t *Table) addAwaited(i uint32, r *codec.Step) {
	s := t.steps.Rows.Mut(i)
	j := t.jobs.Rows.Mut(s.job)
	if !s.isAwaited {
		s.isAwaited = true
		j.numAwaited++
	}
	if j.awaitedMs = r.AddedMs; s.has(flagNoted) {
		j.retryToken = r.Token
	} else {
		j.awaited = i
	}
}

func (t *Table) scheduleRetry(i uint32, r *codec.Step) {
	s := t.steps.Rows.Mut(i)
	s.failures, s.deadlineMs = uint8(r.Ms), r.DeadlineMs
	if j := t.jobs.Rows.Mut(s.job); j.retryToken != r.Token { // the attempt fails once, however many of its steps do
		j.excused = uint8(min(int(j.excused)+1, math.MaxUint8))
		t.clearAwaited(s.job)
	}
	t.addAwaited(i, r)
}

// resetExcused follows the lease table, which forgets a job's failures at each new step. If another step has failed under
// the same lease, that failure is still to come.
func (t *Table) resetExcused(r *codec.Step) {
	if ji := t.findJob(r.Job); ji != 0 && t.jobs.Rows.At(ji).excused != 0 {
		j := t.jobs.Rows.Mut(ji)
		if j.excused = 0; j.retryToken == r.Token {
			j.excused = 1
		}
	}
}

// RetriedNow applies a RETRY_NOW record to a job, which makes the retries of its steps due. That record also resumes suspended
// jobs, whose steps keep their times.
func (t *Table) RetriedNow(p codec.JobPlace) {
	ji := t.findJob(p)
	if ji == 0 || t.jobs.Rows.At(ji).retryToken == 0 || t.world.LookAtJob(p).After == lease.CauseOther {
		return
	}
	for i, s := range t.stepsOf(ji) {
		if s.has(flagNoted) {
			t.steps.Rows.Mut(i).deadlineMs = 0
		}
	}
}

// Awaits describes what a job awaits.
type Awaits struct {
	IsSeveral  bool
	RetryToken uint64 // of the latest lease under which it has awaited a retry, or 0
	Excused    uint8  // how many of its failures were failed tries of its steps
}

// Awaits returns what a job awaits.
func (t *Table) Awaits(p codec.JobPlace) Awaits {
	ji := t.findJob(p)
	if ji == 0 {
		return Awaits{}
	}
	j := t.jobs.Rows.At(ji)
	return Awaits{j.numAwaited > 1, j.retryToken, j.excused}
}

// AwaitsOverlap reports whether a job awaits a sleep or a signal together with another sleep, signal or gather.
func (t *Table) AwaitsOverlap(p codec.JobPlace) bool {
	numWaits, areAllGathers := 0, true
	for _, s := range t.stepsOf(t.findJob(p)) {
		if s.isAwaited && canBeAwaited(s.kind) {
			numWaits++
			areAllGathers = areAllGathers && s.kind == protocol.StepGather
		}
	}
	return numWaits > 1 && !areAllGathers
}

// MostFailures returns the highest number of failed tries among the steps that a job awaits.
func (t *Table) MostFailures(p codec.JobPlace) (most uint8) {
	for _, s := range t.stepsOf(t.findJob(p)) {
		if s.isAwaited {
			most = max(most, s.failures)
		}
	}
	return most
}

// SuspensionMs returns for how long a job that suspends now must wait at most, or 0 if it can continue at once.
func (t *Table) SuspensionMs(p codec.JobPlace, nowMs int64) int64 {
	ji := t.findJob(p)
	if ji == 0 {
		return 0
	}
	if atMs := t.resumptionMs(ji, nowMs); atMs > nowMs {
		return min(atMs-nowMs, maxSuspensionMs-1) + 1 // the lease clock and the delay clock round differently
	}
	return 0
}

// resumptionMs returns when job ji can continue, unless a signal or a child makes that earlier. It can when half of the steps
// that it awaits have ended, or when one has and it has waited for patiencePerStepMs per step.
func (t *Table) resumptionMs(ji uint32, nowMs int64) int64 {
	j := *t.jobs.Rows.At(ji)
	switch {
	case j.numAwaited == 0 && j.awaited == 0:
		return 0
	case j.numAwaited == 0:
		return t.endOfWaitMs(j.awaited)
	}
	ends := make([]int64, 0, j.numAwaited)
	for i, s := range t.stepsOf(ji) {
		if s.isAwaited {
			ends = append(ends, t.endOfWaitMs(i))
		}
	}
	slices.Sort(ends)
	patienceMs := min(j.awaitedMs, nowMs) + int64(len(ends))*patiencePerStepMs
	return min(ends[(len(ends)-1)/2], max(ends[0], patienceMs))
}

// endOfWaitMs returns when step i no longer needs its job to wait. It is 0 if the step has ended before its deadline.
func (t *Table) endOfWaitMs(i uint32) int64 {
	s := *t.steps.Rows.At(i)
	switch {
	case s.has(flagNoted):
		return s.deadlineMs
	case s.timedOut,
		s.kind == protocol.StepWait && s.link != 0,
		s.kind == protocol.StepGather && (!t.hasOpenChild(i) || t.misroutedTopic(i) != 0):
		return 0
	case s.deadlineMs == 0:
		return never
	}
	return s.deadlineMs
}
