package steptable

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/cespare/xxhash/v2"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/slab"
	"github.com/leasemq/leasemq/protocol"
)

// View is a frozen copy of a Table, from which another goroutine can write a snapshot without the journal lock.
type View struct {
	jobs     *slab.Slab[job]
	steps    *slab.Slab[step]
	children *slab.Slab[child]
	finished []*finishedJob
}

// Freeze returns a view of the table, which is valid until Thaw.
func (t *Table) Freeze() *View {
	return &View{t.jobs.Rows.Freeze(), t.steps.Rows.Freeze(), t.children.Rows.Freeze(), t.finished.freeze()}
}

// Thaw releases the view that Freeze returned.
func (t *Table) Thaw() {
	t.jobs.Rows.Thaw()
	t.steps.Rows.Thaw()
	t.children.Rows.Thaw()
	t.finished.thaw()
}

// Rows calls emit with the children that have no parent, then with each job and its steps, and then with the finished
// jobs. It returns the first error from emit.
func (v *View) Rows(emit func(kind codec.RowKind, row []byte) error) (err error) {
	var b []byte
	write := func(kind codec.RowKind, row interface{ Append([]byte) []byte }) {
		if b = row.Append(b[:0]); err == nil {
			err = emit(kind, b)
		}
	}
	for i := uint32(1); i < v.children.End() && err == nil; i++ {
		if v.children.Used(i) && v.children.At(i).step == 0 {
			write(codec.RowStepChild, v.childRow(i))
		}
	}
	for ji := uint32(1); ji < v.jobs.End() && err == nil; ji++ {
		if !v.jobs.Used(ji) {
			continue
		}
		j := v.jobs.At(ji)
		write(codec.RowStepJob, &codec.StepJobRow{Job: j.place(), ID: j.id()})
		if j.retryToken != 0 {
			write(codec.RowJobTries, &codec.JobTriesRow{Token: j.retryToken, Excused: j.excused})
		}
		for i := j.first; i != 0; i = v.steps.At(i).next {
			s := v.steps.At(i)
			row := codec.StepRow{
				Kind: uint8(s.kind), Awaited: j.awaited == i, TimedOut: s.timedOut, Hash: s.hash, Position: s.position,
				ValueBytes: s.valueBytes, Ms: s.ms, DeadlineMs: s.deadlineMs,
			}
			if s.flags == 0 && s.signalHash == 0 {
				write(codec.RowStep, &row)
			} else {
				write(codec.RowFlaggedStep, &codec.FlaggedStepRow{StepRow: row, Flags: uint8(s.flags), SignalHash: s.signalHash})
			}
			if s.outputBytes > 0 {
				write(codec.RowStepOutput, &codec.StepOutputRow{Bytes: s.outputBytes})
			}
			if hasChild(s.kind) {
				write(codec.RowStepChild, v.childRow(s.link))
			} else if s.failures != 0 || s.isAwaited {
				write(codec.RowStepTries, &codec.StepTriesRow{Failures: s.failures, Awaited: s.isAwaited})
			}
		}
	}
	for _, j := range v.finished {
		write(codec.RowFinishedJob, &j.FinishedJobRow)
		for i := range j.steps {
			write(codec.RowFinishedStep, &j.steps[i])
		}
	}
	return err
}

func (v *View) childRow(i uint32) *codec.StepChildRow {
	c := v.children.At(i)
	row := &codec.StepChildRow{
		Child: c.place(), ID: codec.NewMessageID(c.epoch, c.serial), State: uint8(c.state), Ending: uint8(c.ending),
		Result: c.result, ResultBytes: c.resultBytes, EndedMs: c.endedMs,
	}
	if c.gather != 0 {
		row.GatherHash = v.steps.At(c.gather).hash
	}
	return row
}

// RowBytes returns an upper bound of the size of the table's snapshot rows. It takes constant time.
func (t *Table) RowBytes() int64 {
	return int64(t.jobs.Rows.Len())*jobRowBytes + int64(t.steps.Rows.Len())*stepRowBytes + int64(t.children.Rows.Len())*childRowBytes +
		int64(len(t.finished.queue))*finishedJobRowBytes + int64(t.finished.steps)*finishedStepRowBytes +
		int64(t.numOutputs)*outputRowBytes
}

// A row begins a block if the previous row is of another kind.
var (
	jobRowBytes   = codec.RowBytes(&codec.StepJobRow{}) + codec.RowBytes(&codec.JobTriesRow{}) + 2*codec.RowBlockBytes
	stepRowBytes  = codec.RowBytes(&codec.FlaggedStepRow{}) + codec.RowBytes(&codec.StepTriesRow{}) + 2*codec.RowBlockBytes
	childRowBytes = codec.RowBytes(&codec.StepChildRow{}) + codec.RowBlockBytes

	finishedJobRowBytes  = codec.RowBytes(&codec.FinishedJobRow{}) + 2*codec.RowBlockBytes
	finishedStepRowBytes = codec.RowBytes(&codec.FinishedStepRow{})
)

// Loader fills an empty table from the rows of a snapshot, in the order in which they were written.
type Loader struct {
	t         *Table
	job       uint32
	childless uint32 // the step whose child must come next, or 0
}

// Load returns a Loader for the empty table t.
func (t *Table) Load() *Loader { return &Loader{t: t} }

// Row loads one row. It returns an error if the row is malformed or contradicts earlier rows.
func (l *Loader) Row(kind codec.RowKind, b []byte) error {
	if kind == codec.RowStepChild {
		return l.child(b)
	}
	if err := l.Finish(); err != nil {
		return err
	}
	switch kind {
	case codec.RowStep, codec.RowFlaggedStep:
		return l.step(kind, b)
	case codec.RowJobTries:
		return l.jobTries(b)
	case codec.RowStepTries:
		return l.stepTries(b)
	case codec.RowFinishedJob:
		j := new(finishedJob)
		if err := j.Decode(b); err != nil {
			return err
		}
		l.t.finished.add(j)
		return nil
	case codec.RowStepOutput:
		return l.output(b)
	case codec.RowFinishedStep:
		return l.finishedStep(b)
	}
	var r codec.StepJobRow
	if err := r.Decode(b); err != nil {
		return err
	}
	if l.t.findJob(r.Job) != 0 {
		return fmt.Errorf("the job at offset %d of subscription %d appears twice", r.Job.Offset, r.Job.Sub)
	}
	l.job = l.t.addJob(r.Job, r.ID)
	return nil
}

func (l *Loader) jobTries(b []byte) error {
	var r codec.JobTriesRow
	if err := r.Decode(b); err != nil {
		return err
	}
	if l.job == 0 {
		return fmt.Errorf("the tries under the token %d have no job", r.Token)
	}
	j := l.t.jobs.Rows.Mut(l.job)
	j.retryToken, j.excused = r.Token, r.Excused
	return nil
}

func (l *Loader) stepTries(b []byte) error {
	var r codec.StepTriesRow
	if err := r.Decode(b); err != nil {
		return err
	}
	if l.job == 0 || l.t.jobs.Rows.At(l.job).last == 0 {
		return errors.New("the tries of a step do not follow a step")
	}
	s := l.t.steps.Rows.Mut(l.t.jobs.Rows.At(l.job).last)
	if !s.canBeAwaitedWithOthers() {
		return fmt.Errorf("the step at position %d can neither be awaited nor have tries", s.position)
	}
	l.t.countStep(s, -1)
	s.failures, s.isAwaited = r.Failures, r.Awaited
	l.t.countStep(s, 1)
	return nil
}

func (l *Loader) finishedStep(b []byte) error {
	var r codec.FinishedStepRow
	if err := r.Decode(b); err != nil {
		return err
	}
	f := &l.t.finished
	if len(f.queue) == 0 {
		return fmt.Errorf("the finished step at position %d has no job", r.Position)
	}
	j := f.queue[len(f.queue)-1]
	j.steps, f.steps = append(j.steps, r), f.steps+1
	return nil
}

func (l *Loader) step(rowKind codec.RowKind, b []byte) error {
	var r codec.FlaggedStepRow
	decode := r.Decode
	if rowKind == codec.RowStep {
		decode = r.StepRow.Decode
	}
	if err := decode(b); err != nil {
		return err
	}
	kind := protocol.StepKind(r.Kind)
	if l.job == 0 || !isValidStep(kind, r.Hash) || r.Awaited && !canBeAwaited(kind) || l.t.steps.Find(l.job, r.Hash) != 0 {
		return fmt.Errorf("the step at position %d is invalid, is a duplicate or has no job", r.Position)
	}
	i := l.t.addStep(step{
		job: l.job, hash: r.Hash, kind: kind, timedOut: r.TimedOut, position: r.Position, valueBytes: r.ValueBytes, ms: r.Ms,
		deadlineMs: r.DeadlineMs, flags: stepFlags(r.Flags), signalHash: r.SignalHash,
	})
	if r.Awaited {
		l.t.jobs.Rows.Mut(l.job).awaited = i
	}
	if hasChild(kind) {
		l.childless = i
	}
	return nil
}

func (l *Loader) child(b []byte) error {
	var r codec.StepChildRow
	if err := r.Decode(b); err != nil {
		return err
	}
	t, c := l.t, child{
		topic: r.Child.Topic, queue: r.Child.Queue, offset: r.Child.Offset, step: l.childless, state: childState(r.State),
		ending: protocol.Ending(r.Ending), result: r.Result, resultBytes: r.ResultBytes, endedMs: r.EndedMs,
	}
	c.epoch, c.serial = r.ID.Parts()
	hasOutcome := c.state == childDone || c.state == childClosed
	fits := t.findChild(r.Child) == 0 && c.state <= childAbandoned && (hasOutcome || c.resultBytes == 0)
	switch {
	case c.step == 0:
		fits = fits && l.job == 0 && c.state == childAbandoned && c.serial != 0
	case t.steps.Rows.At(c.step).kind == protocol.StepChild:
		c.gather = t.steps.Find(l.job, r.GatherHash)
		fits = fits && c.state != childSent && c.gather != 0 && t.steps.Rows.At(c.gather).kind == protocol.StepGather
	default:
		fits = fits && c.state == childSent
	}
	if !fits {
		return fmt.Errorf("the child at offset %d of topic %d is a duplicate or does not match its step", c.offset, c.topic)
	}
	t.addChild(c)
	l.childless = 0
	return nil
}

// Finish returns an error if the rows so far are incomplete.
func (l *Loader) Finish() error {
	if l.childless != 0 {
		return fmt.Errorf("the step at position %d has no child", l.t.steps.Rows.At(l.childless).position)
	}
	return nil
}

// StateHash returns a hash that is equal for equal tables, and 0 for an empty one. It reads the whole table.
func (t *Table) StateHash() (sum uint64) {
	var running uint64 // the order of jobs is not part of the state, but the order of a job's steps is
	inJob := false
	_ = t.view().Rows(func(kind codec.RowKind, row []byte) error { // it fails only if this function does
		if inJob = inJob || kind == codec.RowStepJob; kind == codec.RowStepJob || !inJob {
			running = 0
		}
		running = running*31 + xxhash.Sum64(row)
		sum += running
		return nil
	})
	return sum
}

// view omits the finished jobs.
func (t *Table) view() *View { return &View{t.jobs.Rows, t.steps.Rows, t.children.Rows, nil} }

// Audit rebuilds the table from its rows, and returns an error if its links or counters differ from the rebuilt ones.
func (t *Table) Audit() error {
	rebuilt := New(t.world, t.violate)
	l := rebuilt.Load()
	if err := cmp.Or(t.view().Rows(l.Row), l.Finish()); err != nil {
		return err
	}
	totals := func(t *Table) string {
		return fmt.Sprint(t.NumJobs(), t.Len(), t.children.Rows.Len(), t.abandoned, t.pending, t.logBytes,
			t.unsent != 0, t.jobsOfSub, t.childrenOfTopic)
	}
	if have, want := totals(t), totals(rebuilt); have != want {
		return fmt.Errorf("the counters are %s, but the rows give %s", have, want)
	}
	for i := uint32(1); i < rebuilt.jobs.Rows.End(); i++ {
		if p := rebuilt.jobs.Rows.At(i).place(); t.Usage(p) != rebuilt.Usage(p) {
			return fmt.Errorf("the job %v counts %+v, but has %+v", p, t.Usage(p), rebuilt.Usage(p))
		} else if have, want := t.jobs.Rows.At(t.findJob(p)).numAwaited, rebuilt.jobs.Rows.At(i).numAwaited; have != want {
			return fmt.Errorf("the job %v counts %d awaited steps, but has %d", p, have, want)
		}
	}
	for i := uint32(1); i < rebuilt.steps.Rows.End(); i++ {
		if s := rebuilt.steps.Rows.At(i); s.kind == protocol.StepWait {
			want := rebuilt.describe(i, 0)
			if have, _ := t.Find(want.Job, s.hash, 0); have.Signal != want.Signal {
				return fmt.Errorf("the wait at position %d has the signal %+v, but the rows give %+v", s.position, have.Signal, want.Signal)
			}
		}
	}
	return nil
}
