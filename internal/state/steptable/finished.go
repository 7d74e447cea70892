package steptable

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// This file remembers the steps of finished jobs, for people to read. No record depends on them, retention keeps no
// record for them, and they are not part of StateHash, because snapshots before format 12 lack them.

const (
	finishedForMs    = 24 * 60 * 60 * 1000
	maxFinishedSteps = 1 << 20
	// maxExpiredJobs bounds the work of one STEPS_EXPIRE record.
	maxExpiredJobs = 1 << 15
	// finishedJobBytes and finishedStepBytes estimate the memory of a job and of each of its steps.
	finishedJobBytes, finishedStepBytes = 110, 80
)

// finishedJob does not change once it is complete, so a View can share it.
type finishedJob struct {
	codec.FinishedJobRow
	steps []codec.FinishedStepRow
}

type finishedJobs struct {
	queue   []*finishedJob                  // oldest first
	byPlace map[codec.JobPlace]*finishedJob // the latest run of each job
	ofSub   map[uint32]int                  // the number of jobs in queue, by subscription
	steps   int
	shared  []*finishedJob // the queue as a View has it
	dropped int            // jobs that have left the queue since it was shared
}

func (f *finishedJobs) add(j *finishedJob) {
	if f.byPlace == nil {
		f.byPlace, f.ofSub = map[codec.JobPlace]*finishedJob{}, map[uint32]int{}
	}
	f.ofSub[j.Job.Sub]++
	f.queue, f.byPlace[j.Job], f.steps = append(f.queue, j), j, f.steps+len(j.steps)
	for f.steps > maxFinishedSteps {
		f.dropOldest()
	}
}

func (f *finishedJobs) dropOldest() {
	j := f.queue[0]
	decrement(f.ofSub, j.Job.Sub)
	if f.byPlace[j.Job] == j {
		delete(f.byPlace, j.Job)
	}
	if f.dropped++; f.dropped > len(f.shared) {
		f.queue[0] = nil
	}
	if f.queue, f.steps = f.queue[1:], f.steps-len(j.steps); len(f.queue) == 0 {
		f.queue, f.byPlace = nil, nil // a map never shrinks
	}
}

func (f *finishedJobs) freeze() []*finishedJob {
	f.shared, f.dropped = f.queue, 0
	return f.shared
}

func (f *finishedJobs) thaw() {
	clear(f.shared[:min(f.dropped, len(f.shared))])
	f.shared = nil
}

// keepFinished remembers the steps of job ji, which has just finished.
func (t *Table) keepFinished(ji uint32, nowMs int64) {
	j, unread := t.jobs.Rows.At(ji), 0
	kept := &finishedJob{codec.FinishedJobRow{Job: j.place(), EndedMs: nowMs}, make([]codec.FinishedStepRow, 0, j.numRows())}
	for i, s := range t.stepsOf(ji) {
		x, flags := t.describe(i, nowMs), s.flags
		if x.State == protocol.StepOpen {
			x.State, x.EndedMs = protocol.StepCancelled, nowMs
		}
		if x.Unread {
			flags |= flagUnread
			unread++
		}
		kept.steps = append(kept.steps, codec.FinishedStepRow{
			Kind: uint8(x.Kind), State: uint8(x.State), Ending: uint8(x.Ending), Flags: uint8(flags),
			Bytes: uint32(x.Bytes + x.Signal.Bytes), NameHash: t.nameOf(s), Position: x.Position,
			Result: max(x.Result, x.Signal.Position), EndedMs: x.EndedMs, Child: x.Child, ChildID: x.ChildID,
		})
	}
	if t.world.CanExpireSteps() {
		t.finished.add(kept)
	}
	if unread > 0 && t.OnUnread != nil {
		t.OnUnread(j.id(), unread)
	}
}

// HasFinished reports whether the table remembers the steps of a job that has finished, and has not started again.
func (t *Table) HasFinished(p codec.JobPlace) bool {
	return t.finished.byPlace[p] != nil && t.findJob(p) == 0 && hasFinished(t.world.LookAtJob(p))
}

// ListFinished is like List, for a job that HasFinished. The Records of its steps have no Hash.
func (t *Table) ListFinished(p codec.JobPlace, q Query, visit func(*Step) bool) (next uint32) {
	steps, name := t.finished.byPlace[p].steps, NameHash(q.Name)
	for n := q.From; n < uint32(len(steps)) && !q.Forgotten; n++ {
		r := &steps[n]
		if q.Name != "" && r.NameHash != name {
			continue
		}
		x := Step{
			Kind: protocol.StepKind(r.Kind), State: protocol.StepState(r.State), Ending: protocol.Ending(r.Ending), EndedMs: r.EndedMs,
			Records: Records{Job: p, Position: r.Position, Result: r.Result, Bytes: int(r.Bytes)}, Child: r.Child, ChildID: r.ChildID,
		}
		if x.setFlags(stepFlags(r.Flags)); x.Kind == protocol.StepWait {
			x.Result, x.Signal = 0, Records{Job: p, Position: r.Result}
		}
		if !visit(&x) {
			return n
		}
	}
	return 0
}

// UsesSteps reports whether a subscription has a job with steps, or has lately finished one.
func (t *Table) UsesSteps(sub uint32) bool { return t.HasJobsIn(sub) || t.finished.ofSub[sub] > 0 }

// NumFinishedSteps returns the number of remembered steps of finished jobs.
func (t *Table) NumFinishedSteps() int { return t.finished.steps }

// Expired returns the record that forgets the oldest finished jobs, or nil if all can stay. A job goes after a day, when
// the log starts after its last step, or while all of them take more than maxBytes of memory.
func (t *Table) Expired(nowMs int64, logStart uint64, maxBytes int64) *codec.StepsExpire {
	f, n := &t.finished, 0
	bytes := int64(len(f.queue))*finishedJobBytes + int64(f.steps)*finishedStepBytes
	for ; n < min(len(f.queue), maxExpiredJobs); n++ {
		j := f.queue[n]
		if bytes <= maxBytes && nowMs-j.EndedMs < finishedForMs && j.hasRecordFrom(logStart) {
			break
		}
		bytes -= finishedJobBytes + int64(len(j.steps))*finishedStepBytes
	}
	if n == 0 {
		return nil
	}
	return &codec.StepsExpire{UntilMs: f.queue[n-1].EndedMs}
}

func (j *finishedJob) hasRecordFrom(position uint64) bool {
	for i := range j.steps {
		if j.steps[i].Position >= position {
			return true
		}
	}
	return false
}

// Expire applies a STEPS_EXPIRE record.
func (t *Table) Expire(r *codec.StepsExpire) {
	for f := &t.finished; len(f.queue) > 0 && f.queue[0].EndedMs <= r.UntilMs; {
		f.dropOldest()
	}
}
