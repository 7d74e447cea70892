package steptable

import (
	"strconv"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// This file applies the retry of a dead job. A plain retry undoes only failures on which the job has not acted. A rewind
// also forgets what the job has done since one of its steps.

// Retried applies the retry of a dead job. It undoes the uncaught failures and time-outs, marks the dead children whose
// failure is not final, and restarts the time-outs of the gathers. Even a gather without an unfinished child needs that,
// because a child may have been refused.
func (t *Table) Retried(p codec.JobPlace, nowMs int64) {
	j := t.findJob(p)
	if j == 0 {
		return
	}
	t.noteChange(Entry{index: j})
	t.jobs.Rows.Mut(j).excused = 0
	removed := map[uint32]bool{}
	for i, s := range t.stepsOf(j) {
		switch {
		case s.has(flagNoted), s.has(flagUncaught) && (s.has(flagFailed) || s.timedOut && s.kind == protocol.StepWait):
			removed[i] = true
		case s.has(flagUncaught) && s.timedOut:
			t.reopen(i, 0) // the time-out begins when the job sends its children again
			for c := s.link; c != 0; c = t.children.Rows.At(c).sibling {
				removed[t.children.Rows.At(c).step] = t.children.Rows.At(c).state != childDone
			}
		case t.isOpenGather(i) && s.deadlineMs != 0:
			t.reopen(i, nowMs+s.ms)
		case s.kind == protocol.StepChild:
			if c := t.children.Rows.At(s.link); c.isPending() && t.world.LookAtChild(c.place()).Progress == lease.Dead {
				t.setState(s.link, childMarked)
				t.noteChange(Entry{index: s.link, isChild: true})
			}
		}
	}
	if t.clearUncaught(j); len(removed) > 0 {
		t.removeSteps(j, func(i uint32) bool { return removed[i] })
	}
}

func (t *Table) reopen(i uint32, deadlineMs int64) {
	s := t.steps.Rows.Mut(i)
	s.timedOut, s.deadlineMs = false, deadlineMs
	t.noteDeadline(s)
}

// isReopened reports whether s is a gather whose time-out a retry has undone, and that has sent no child since.
func (s *step) isReopened() bool {
	return s.kind == protocol.StepGather && s.ms != 0 && s.deadlineMs == 0
}

// ChildRetried applies the retry of a dead message in the group that has its topic's name.
func (t *Table) ChildRetried(p codec.ChildPlace) {
	if i := t.findChild(p); i != 0 && t.children.Rows.At(i).isPending() {
		t.setState(i, childAwaited)
		t.watchDeadline(t.children.Rows.At(i).gather)
	}
}

// CanBeUncaught reports whether a job's step has ended in a way that can kill the job, and is not marked as uncaught yet.
func (t *Table) CanBeUncaught(p codec.JobPlace, hash uint64) bool {
	i := t.findStep(p, hash)
	if i == 0 {
		return false
	}
	switch s := t.steps.Rows.At(i); {
	case s.has(flagUncaught):
		return false
	case s.kind == protocol.StepWait: // the repair of an earlier wait would change which signals the later ones have read
		return !s.isUnpaired() && t.newestWait(s.job, s.signalName()) == i
	case s.has(flagFailed): // a later step may have compensated for it, in an attempt that this one does not repeat
		return !t.hasLaterStep(s)
	default:
		return s.kind == protocol.StepGather && (s.timedOut || !t.hasOpenChild(i))
	}
}

// hasLaterStep reports whether the job's code has stored a step after s.
func (t *Table) hasLaterStep(s *step) bool {
	for s.next != 0 {
		if s = t.steps.Rows.At(s.next); s.kind <= protocol.StepGather && !s.has(flagNoted) {
			return true
		}
	}
	return false
}

func (t *Table) clearUncaught(ji uint32) {
	if !t.jobs.Rows.At(ji).hasUncaught {
		return
	}
	t.jobs.Rows.Mut(ji).hasUncaught = false
	for i, s := range t.stepsOf(ji) {
		if s.has(marks) {
			t.steps.Rows.Mut(i).flags &^= marks
		}
	}
}

// RewindTo returns the record that makes a job forget its steps from the one with a name on, or nil if it has no such step.
func (t *Table) RewindTo(p codec.JobPlace, name string, nowMs int64) *codec.Step {
	if t.findStep(p, NameHash(name)) == 0 {
		return nil
	}
	earlier := 0
	for _, s := range t.stepsOf(t.findJob(p)) {
		if s.kind == protocol.StepRewind {
			earlier++
		}
	}
	return &codec.Step{
		Op: codec.StepRewind, Kind: uint8(protocol.StepRewind), Job: p, ID: t.IDOf(p), AddedMs: nowMs, Name: []byte(name),
		Hash: Hash(protocol.StepRewind, "", strconv.Itoa(earlier)), GatherHash: NameHash(name),
	}
}

// rewind removes step first and what has followed from it. It returns false if first is 0.
func (t *Table) rewind(first uint32) bool {
	if first == 0 {
		return false
	}
	forgotten := t.forgottenFrom(first)
	t.removeSteps(t.steps.Rows.At(first).job, func(i uint32) bool { return forgotten[i] })
	return true
}

// forgottenFrom returns the steps that a rewind to step first removes. A child shares the fate of its gather, and a signal
// that of the wait that has read it. Earlier rewinds stay, because their number is part of the idempotency keys.
func (t *Table) forgottenFrom(first uint32) map[uint32]bool {
	forgotten := map[uint32]bool{}
	for i := first; i != 0; i = t.steps.Rows.At(i).next {
		switch s := t.steps.Rows.At(i); s.kind {
		case protocol.StepSignal, protocol.StepRewind:
		case protocol.StepChild:
			forgotten[i] = forgotten[t.children.Rows.At(s.link).gather]
		case protocol.StepWait:
			forgotten[i], forgotten[s.link] = true, true
		default:
			forgotten[i] = true
		}
	}
	return forgotten
}

// Wakes returns the records that end the open sleeps of a job.
func (t *Table) Wakes(p codec.JobPlace, nowMs int64) (records []codec.Step) {
	for _, s := range t.stepsOf(t.findJob(p)) {
		if s.kind == protocol.StepSleep && !hasPassed(s.deadlineMs, nowMs) {
			records = append(records, codec.Step{Op: codec.StepWake, Kind: uint8(s.kind), Job: p, Hash: s.hash, AddedMs: nowMs})
		}
	}
	return records
}
