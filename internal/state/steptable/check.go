package steptable

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// This file finds the records that the leader must append so that jobs make progress. A check reads only the table and
// the state of messages, so it can be repeated at any time. The step patrol (Sweep) alone is enough for progress, also
// after events that end many jobs at once, and after a change of leader. Checking the entries that have changed only
// saves time.

// Entry is a job or a child to be checked. It may outlive its entry, in which case a check of it does no harm.
type Entry struct {
	index   uint32
	isChild bool
}

// Work is what checks have found. If an entry was checked twice, its work appears twice.
type Work struct {
	Resume  []codec.JobPlace   // suspended jobs whose step can continue
	Hurry   []codec.JobPlace   // retrying jobs that can continue
	Overdue []codec.JobPlace   // open jobs that have TimeOuts
	Timers  []Timer            // open jobs that may become overdue, or be able to continue
	Retry   []codec.ChildPlace // dead children whose parent was retried
	Cancel  []codec.ChildPlace // open or dead children that nothing awaits any more
	Late    []codec.ChildPlace // children that have missed their start deadline
	End     codec.StepsEnd
}

// Timer says when the job with a number should be checked again.
type Timer struct {
	Job   uint32 // see JobEntry
	DueMs int64
}

// JobEntry returns the entry of the job of a Timer.
func JobEntry(job uint32) Entry { return Entry{index: job} }

// Reset empties w and keeps its memory.
func (w *Work) Reset() {
	*w = Work{
		w.Resume[:0], w.Hurry[:0], w.Overdue[:0], w.Timers[:0], w.Retry[:0], w.Cancel[:0], w.Late[:0],
		codec.StepsEnd{Jobs: w.End.Jobs[:0], Children: w.End.Children[:0]},
	}
}

// NoteEnded calls OnChange for the entries that depend on a message whose lease or life has just ended. topic is the
// topic of the job's subscription.
func (t *Table) NoteEnded(p codec.JobPlace, topic uint32) {
	if i := t.findJob(p); i != 0 {
		t.noteChange(Entry{index: i})
	}
	if i := t.findChild(codec.ChildPlace{Topic: topic, Queue: p.Queue, Offset: p.Offset}); i != 0 {
		if c := t.children.Rows.At(i); c.isPending() {
			t.noteChange(Entry{index: t.parentOf(i)})
		} else if c.step == 0 {
			t.noteChange(Entry{index: i, isChild: true})
		}
	}
}

// AllTopics selects the children of every topic. No topic has this id.
const AllTopics = 0

// NoteAbandoned calls OnChange for the children of a topic that must be cancelled.
func (t *Table) NoteAbandoned(topic uint32) {
	if t.abandoned == 0 || topic != AllTopics && !t.HasChildrenIn(topic) {
		return
	}
	for i, rows := uint32(1), t.children.Rows; i < rows.End(); i++ {
		if c := rows.At(i); rows.Used(i) && c.state == childAbandoned && (topic == AllTopics || c.topic == topic) {
			t.noteChange(Entry{index: i, isChild: true})
		}
	}
}

// Check adds the work that an entry needs to w. It returns the cost of the check and of that work, in entries.
func (t *Table) Check(e Entry, nowMs int64, w *Work) (cost int) {
	switch {
	case e.isChild && t.children.Rows.Used(e.index):
		t.checkChild(t.children.Rows.At(e.index), nowMs, w)
	case !e.isChild && t.jobs.Rows.Used(e.index):
		cost = t.checkJob(e.index, nowMs, w)
	}
	return cost + 1
}

func hasFinished(l lease.Look) bool { return !l.IsOpen() && l.Progress != lease.Dead }

func (t *Table) checkJob(ji uint32, nowMs int64, w *Work) (cost int) {
	j := t.jobs.Rows.At(ji)
	l := t.world.LookAtJob(j.place())
	switch {
	case hasFinished(l):
		w.End.Jobs = append(w.End.Jobs, j.place())
		return j.numRows()
	case l.Progress == lease.Dead:
	case hasPassed(j.dueMs, nowMs):
		cost = j.numRows()
		t.updateDue(ji, nowMs)
		j = t.jobs.Rows.At(ji)
	}
	nextMs := int64(never)
	if l.IsOpen() && hasPassed(j.dueMs, nowMs) {
		w.Overdue = append(w.Overdue, j.place())
	} else if l.IsOpen() && j.dueMs != 0 {
		nextMs = j.dueMs
	}
	if l.Suspended || l.BacksOff && l.Token == j.retryToken {
		switch atMs := t.resumptionMs(ji, nowMs); {
		case atMs <= nowMs && l.Suspended:
			w.Resume = append(w.Resume, j.place())
		case atMs <= nowMs:
			w.Hurry = append(w.Hurry, j.place())
		case j.numAwaited > 1: // the end of a step may have brought the time forward
			nextMs = min(nextMs, atMs)
		}
		if j.numAwaited > 0 {
			cost += j.numRows()
		}
	}
	if nextMs != never {
		w.Timers = append(w.Timers, Timer{ji, nextMs})
	}
	return cost
}

// canTimeOut reports whether s is a wait or a gather whose time-out still matters.
func (s *step) canTimeOut() bool {
	return s.deadlineMs != 0 && !s.timedOut && (s.kind == protocol.StepGather || s.isUnpaired())
}

func (t *Table) isOverdue(i uint32, nowMs int64) bool {
	s := t.steps.Rows.At(i)
	return s.canTimeOut() && hasPassed(s.deadlineMs, nowMs) && (s.kind == protocol.StepWait || t.hasOpenChild(i))
}

// updateDue derives the dueMs of job ji again, without the steps that have ended in time.
func (t *Table) updateDue(ji uint32, nowMs int64) {
	t.jobs.Rows.Mut(ji).dueMs = 0
	for i, s := range t.stepsOf(ji) {
		if !hasPassed(s.deadlineMs, nowMs) || t.isOverdue(i, nowMs) {
			t.noteDeadline(s)
		}
	}
}

// TimeOuts returns the records that end the overdue waits and gathers of a job. A dead job's gathers do not time out,
// because its retry restarts them. A time-out cancels dead children, which forgets their errors, so a StepClose for each
// of them comes first. The caller must cancel that child, and give the record the reason.
func (t *Table) TimeOuts(p codec.JobPlace, nowMs int64) (records []codec.Step) {
	ji := t.findJob(p)
	if ji == 0 || !hasPassed(t.jobs.Rows.At(ji).dueMs, nowMs) {
		return nil
	}
	for i, s := range t.stepsOf(ji) {
		if !t.isOverdue(i, nowMs) || s.kind == protocol.StepGather && !t.IsOpen(p) {
			continue
		}
		for ci := s.link; ci != 0; ci = t.children.Rows.At(ci).sibling { // an open wait has no link
			c := t.children.Rows.At(ci)
			if state, ending := t.stateOfChild(c); state == protocol.StepFailed && ending == protocol.EndingDead {
				records = append(records, codec.Step{
					Op: codec.StepClose, Kind: uint8(protocol.StepChild), Job: p, Hash: t.steps.Rows.At(c.step).hash, AddedMs: nowMs,
					Child: c.place(), Ending: uint8(protocol.EndingCancelled),
				})
			}
		}
		records = append(records, codec.Step{Op: codec.StepTimeOut, Kind: uint8(s.kind), Job: p, Hash: s.hash, AddedMs: nowMs})
	}
	return records
}

func (t *Table) checkChild(c *child, nowMs int64, w *Work) {
	switch c.state {
	case childMarked:
		if t.world.LookAtChild(c.place()).Progress == lease.Dead {
			w.Retry = append(w.Retry, c.place())
		}
	case childAbandoned:
		if l := t.world.LookAtChild(c.place()); l.IsOpen() || l.Progress == lease.Dead {
			w.Cancel = append(w.Cancel, c.place())
		} else if c.step == 0 {
			w.End.Children = append(w.End.Children, c.place())
		}
	case childAwaited: // otherwise only a pop would notice, and the child's topic may have no worker
		if hasPassed(t.steps.Rows.At(c.step).deadlineMs, nowMs-1) {
			if l := t.world.LookAtChild(c.place()); l.IsOpen() && l.Progress != lease.Leased && !l.Retried && !l.HasWaited {
				w.Late = append(w.Late, c.place())
			}
		}
	}
}

// Sweep checks entries, beginning at from, until their cost reaches budget. It returns where to continue, which is the
// zero Entry after the last one, and the cost.
func (t *Table) Sweep(from Entry, budget int, nowMs int64, w *Work) (next Entry, cost int) {
	for e := from; ; e.index++ {
		if !e.isChild && e.index >= t.jobs.Rows.End() {
			e = Entry{isChild: true}
		}
		if e.isChild && e.index >= t.children.Rows.End() {
			return Entry{}, cost
		}
		if cost >= budget {
			return e, cost
		}
		cost += t.Check(e, nowMs, w)
	}
}

func hasPassed(deadlineMs, nowMs int64) bool { return deadlineMs != 0 && deadlineMs <= nowMs }

// misroutedTopic returns the topic of the child that hasOpenChild has just found for gather i, if only other groups than
// the child's read it, and otherwise 0. Their acks do not count, so the parent could wait forever.
func (t *Table) misroutedTopic(i uint32) uint32 {
	if topic := t.children.Rows.At(t.steps.Rows.At(i).openChild).topic; t.world.OnlyOtherGroupsRead(topic) {
		return topic
	}
	return 0
}

// hasOpenChild reports whether any child of gather i is open. It begins where it has last found one, so that the ends of
// many children do not each look at all the others.
func (t *Table) hasOpenChild(i uint32) bool {
	g := *t.steps.Rows.At(i)
	for _, part := range [...][2]uint32{{g.openChild, 0}, {g.link, g.openChild}} {
		for c := part[0]; c != part[1]; c = t.children.Rows.At(c).sibling {
			if state, _ := t.stateOfChild(t.children.Rows.At(c)); state == protocol.StepOpen {
				if c != g.openChild {
					t.steps.Rows.Mut(i).openChild = c
				}
				return true
			}
		}
	}
	return false
}
