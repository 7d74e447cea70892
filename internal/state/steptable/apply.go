package steptable

import (
	"cmp"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// The exported methods in this file each apply one record, or the part of a record that concerns steps.

// Step applies the STEP record at a log position.
func (t *Table) Step(r *codec.Step, position uint64) {
	if r.Op.AddsStep() && r.Token != 0 {
		t.resetExcused(r)
	}
	i := t.findStep(r.Job, r.Hash)
	switch {
	case r.Op == codec.StepNote && i != 0 && t.steps.Rows.At(i).has(flagNoted):
		t.overwrite(i, r, position)
		s := t.steps.Rows.Mut(i)
		s.failures, s.deadlineMs = 0, 0
	case r.Op == codec.StepReplace && t.replaceSignal(i, r, position):
	case r.Op.AddsStep() && r.Op != codec.StepReplace && (i == 0 || t.steps.Rows.At(i).has(flagNoted)):
		t.add(r, position)
	case r.Op == codec.StepCopy:
		t.move(i, r, position)
	case i == 0 || !t.change(i, r, position):
		t.violate("operation %d does not fit step %x of offset %d of subscription %d", r.Op, r.Hash, r.Job.Offset, r.Job.Sub)
	}
}

var flagsOfOp = [codec.StepRewind + 1]stepFlags{codec.StepFail: flagFailed, codec.StepNote: flagNoted, codec.StepKeepOpen: flagKeepOpen}

func (t *Table) add(r *codec.Step, position uint64) {
	kind, gather := protocol.StepKind(r.Kind), uint32(0)
	if kind == protocol.StepChild {
		gather = t.findStep(r.Job, r.GatherHash)
	}
	if !isValidStep(kind, r.Hash) || hasChild(kind) && (t.unsent != 0 || t.findChild(r.Child) != 0) ||
		kind == protocol.StepChild && !t.isOpenGather(gather) || !t.removeReplaced(r) {
		t.violate("step %x of kind %d does not fit offset %d of subscription %d", r.Hash, kind, r.Job.Offset, r.Job.Sub)
		return
	}
	j := t.findJob(r.Job)
	if j == 0 {
		j = t.addJob(r.Job, r.ID)
	}
	s := step{
		job: j, hash: r.Hash, kind: kind, position: position, valueBytes: uint32(len(r.Value)), ms: r.Ms, deadlineMs: r.DeadlineMs,
		flags: flagsOfOp[r.Op], outputBytes: uint32(len(r.Output)),
	}
	if kind == protocol.StepWait || kind == protocol.StepSignal {
		s.signalHash = r.GatherHash
	}
	if kind != protocol.StepSignal && r.Op != codec.StepNote && r.Op != codec.StepRewind {
		t.clearUncaught(j)
	}
	i := t.addStep(s)
	c := child{topic: r.Child.Topic, queue: r.Child.Queue, offset: r.Child.Offset, step: i, gather: gather}
	switch kind {
	case protocol.StepSleep, protocol.StepWait:
		t.awaitLatest(i, r)
		t.watchDeadline(i)
	case protocol.StepSignal:
		t.noteChange(Entry{index: j})
	case protocol.StepChild:
		g := t.steps.Rows.Mut(gather)
		if g.isReopened() {
			g.deadlineMs = r.AddedMs + g.ms
		}
		t.watchDeadline(gather)
		c.state = childAwaited
		fallthrough
	case protocol.StepSend:
		t.addChild(c)
	}
}

// overwrite gives step i the value of r. The step keeps its place among the others.
func (t *Table) overwrite(i uint32, r *codec.Step, position uint64) {
	s := t.steps.Rows.Mut(i)
	t.countStep(s, -1)
	s.position, s.valueBytes, s.ms = position, uint32(len(r.Value)), r.Ms
	t.countStep(s, 1)
}

// removeReplaced removes the steps whose place the new step of r takes. It reports whether r fits.
func (t *Table) removeReplaced(r *codec.Step) bool {
	switch i := t.findStep(r.Job, r.Hash); {
	case r.Op == codec.StepRewind:
		return t.rewind(t.findStep(r.Job, r.GatherHash))
	case i != 0:
		t.removeStep(i)
	}
	return true
}

func hasChild(kind protocol.StepKind) bool {
	return kind == protocol.StepSend || kind == protocol.StepChild
}

func canBeAwaited(kind protocol.StepKind) bool {
	return kind == protocol.StepSleep || kind == protocol.StepWait || kind == protocol.StepGather
}

func isValidStep(kind protocol.StepKind, hash uint64) bool {
	return kind >= protocol.StepRun && kind <= protocol.StepRewind && (kind == protocol.StepSignal) == (hash&signalBit != 0)
}

func (t *Table) isOpenGather(i uint32) bool {
	return i != 0 && t.steps.Rows.At(i).kind == protocol.StepGather && !t.steps.Rows.At(i).timedOut
}

// change applies a record to the existing step i, and reports whether it fits.
func (t *Table) change(i uint32, r *codec.Step, position uint64) bool {
	s := t.steps.Rows.Mut(i)
	switch {
	case r.Op == codec.StepAwait && canBeAwaited(s.kind):
		t.awaitLatest(i, r)
	case r.Op == codec.StepRetry && s.has(flagNoted):
		t.scheduleRetry(i, r)
	case r.Op == codec.StepAwaitOnly && s.canBeAwaitedWithOthers():
		t.clearAwaited(s.job)
		t.addAwaited(i, r)
	case r.Op == codec.StepAwaitAlso && s.canBeAwaitedWithOthers():
		t.addAwaited(i, r)
	case r.Op == codec.StepTimeOut && s.kind == protocol.StepWait && s.link == 0:
		s.timedOut = true
		t.noteChange(Entry{index: s.job})
	case r.Op == codec.StepTimeOut && s.kind == protocol.StepGather:
		s.timedOut = true
		t.noteChange(Entry{index: s.job})
		for c := s.link; c != 0; c = t.children.Rows.At(c).sibling {
			if t.children.Rows.At(c).isPending() {
				t.abandon(c)
			}
		}
	case r.Op == codec.StepTimeOut && s.kind == protocol.StepChild && t.children.Rows.At(s.link).isPending():
		t.abandon(s.link)
		t.noteChange(Entry{index: s.job})
	case r.Op == codec.StepClose && s.kind == protocol.StepChild && t.children.Rows.At(s.link).isPending():
		t.endChild(s.link, childClosed, cmp.Or(r.FromResult, position), len(r.Value), r.AddedMs)
		t.children.Rows.Mut(s.link).ending = protocol.Ending(r.Ending)
	case r.Op == codec.StepAdd && s.isReopened(): // the code may have a new time-out
		t.overwrite(i, r, position)
	case r.Op == codec.StepUncaught:
		s.flags |= flagUncaught
		t.jobs.Rows.Mut(s.job).hasUncaught = true
	case r.Op == codec.StepWake && s.kind == protocol.StepSleep:
		s.deadlineMs = r.AddedMs
		t.noteChange(Entry{index: s.job})
	default:
		return false
	}
	return true
}

// move points step i, which may be 0, to a copy of its records.
func (t *Table) move(i uint32, r *codec.Step, position uint64) {
	if i == 0 || t.steps.Rows.At(i).position != r.From { // the job has finished, and may have started again
		return
	}
	s := t.steps.Rows.Mut(i)
	if s.position = position; s.kind == protocol.StepChild && r.FromResult != 0 && t.children.Rows.At(s.link).result == r.FromResult {
		t.children.Rows.Mut(s.link).result = position
	}
}

// Sent applies a MESSAGE record, which may be that of the newest child.
func (t *Table) Sent(p *codec.MessagePlace) {
	if t.unsent != 0 {
		t.childSent(p)
	}
}

func (t *Table) childSent(p *codec.MessagePlace) {
	if c := t.children.Rows.Mut(t.unsent); c.place() == (codec.ChildPlace{Topic: p.Topic, Queue: p.Queue, Offset: p.Offset}) {
		c.epoch, c.serial = p.ID.Parts()
		t.unsent = 0
		return
	}
	t.violate("the message of a child is missing before offset %d of topic %d", p.Offset, p.Topic)
	t.RemoveUnsent()
}

// RemoveUnsent applies an EPOCH record. It removes the newest step if a crash has cut off the message of its child.
func (t *Table) RemoveUnsent() {
	if t.unsent != 0 {
		t.removeStep(t.children.Rows.At(t.unsent).step)
	}
}

// Finished applies the ack of a job, which removes its steps. Only ListFinished shows them afterwards.
func (t *Table) Finished(p codec.JobPlace, nowMs int64) {
	if i := t.findJob(p); i != 0 {
		t.keepFinished(i, nowMs)
		t.removeSteps(i, func(uint32) bool { return true })
	}
}

// Result describes the record that acks a message.
type Result struct {
	Position uint64 // of the record, if it holds a result or the reason why there is none; otherwise 0
	Bytes    int
	AckedMs  int64
}

// ChildAcked applies the ack of a message in the group that has its topic's name. It must be called before the lease
// table applies the record.
func (t *Table) ChildAcked(p codec.ChildPlace, r Result) {
	// The ack of a cancelled message only ends its lease.
	if i := t.findChild(p); i != 0 && t.children.Rows.At(i).isPending() && t.world.LookAtChild(p).Progress != lease.Passed {
		t.endChild(i, childDone, r.Position, r.Bytes, r.AckedMs)
		t.noteChange(Entry{index: t.parentOf(i)})
	}
}

func (t *Table) endChild(i uint32, state childState, result uint64, resultBytes int, nowMs int64) {
	t.setState(i, state)
	c := t.children.Rows.Mut(i)
	c.result, c.resultBytes, c.endedMs = result, uint32(resultBytes), nowMs
	t.countResult(c, 1)
}

// End applies a STEPS_END record.
func (t *Table) End(r *codec.StepsEnd, nowMs int64) {
	for _, p := range r.Jobs {
		t.Finished(p, nowMs)
	}
	for _, p := range r.Children {
		if i := t.findChild(p); i != 0 && t.children.Rows.At(i).step == 0 {
			t.removeChild(i)
		}
	}
}

// watchDeadline has the job of step i checked now and at the step's time-out, if it has one.
func (t *Table) watchDeadline(i uint32) {
	if s := t.steps.Rows.At(i); s.canTimeOut() {
		t.noteDeadline(s)
		t.noteChange(Entry{index: s.job})
	}
}

func (t *Table) abandon(i uint32) {
	t.setState(i, childAbandoned)
	t.noteChange(Entry{index: i, isChild: true})
}

func (t *Table) noteChange(e Entry) {
	if t.OnChange != nil {
		t.OnChange(e)
	}
}
