package steptable

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// This file adds and removes entries, and keeps the lists, indexes and counters in step with them.

// stepRecordBytes is the usual size of a STEP record without its value.
const stepRecordBytes = codec.HeaderBytes + codec.StepFieldBytes + 32

func (t *Table) addJob(p codec.JobPlace, id codec.MessageID) uint32 {
	epoch, serial := id.Parts()
	i := t.jobs.Add(job{sub: p.Sub, queue: p.Queue, offset: p.Offset, epoch: epoch, serial: serial})
	if t.ids.Find(epoch, serial) == 0 {
		t.ids.Add(jobID{serial: serial, epoch: epoch, job: i})
	}
	t.jobsOfSub[p.Sub]++
	return i
}

// removeSteps removes the steps of job ji that isRemoved selects, and the job itself if none remain. The selection must
// include the children of a gather, and the signal that a wait has read. The children that must still be cancelled stay,
// without a parent.
func (t *Table) removeSteps(ji uint32, isRemoved func(i uint32) bool) {
	j, first, last := t.jobs.Rows.Mut(ji), uint32(0), uint32(0)
	earlierWait := uint32(0)
	for i, s := range t.stepsOf(ji) {
		if isRemoved(i) {
			if hasChild(s.kind) {
				t.releaseChild(s.link)
			}
			if j.awaited == i {
				j.awaited = earlierWait // the job has still waited
			}
			t.countStep(s, -1)
			t.steps.Remove(i)
			continue
		}
		if t.appendStep(&first, &last, i); canBeAwaited(s.kind) {
			earlierWait = i
		}
		switch s := t.steps.Rows.Mut(i); s.kind {
		case protocol.StepGather:
			s.link, s.openChild = 0, 0
		case protocol.StepChild:
			t.joinGather(s.link)
		}
	}
	if j.first, j.last = first, last; first == 0 {
		t.removeJob(ji)
	}
}

func (t *Table) removeStep(i uint32) {
	t.removeSteps(t.steps.Rows.At(i).job, func(other uint32) bool { return other == i })
}

// removeJob removes job ji, which has no steps.
func (t *Table) removeJob(ji uint32) {
	j := *t.jobs.Rows.At(ji)
	if i := t.ids.Find(j.epoch, j.serial); i != 0 && t.ids.Rows.At(i).job == ji {
		t.ids.Remove(i)
	}
	decrement(t.jobsOfSub, j.sub)
	t.jobs.Remove(ji)
}

func (t *Table) releaseChild(i uint32) {
	switch c := t.children.Rows.At(i); {
	case i == t.unsent:
		t.removeChild(i)
		return
	case c.isPending():
		t.abandon(i)
	case c.state == childAbandoned:
		t.noteChange(Entry{index: i, isChild: true})
	default:
		t.removeChild(i)
		return
	}
	c := t.children.Rows.Mut(i)
	c.step, c.gather, c.sibling = 0, 0, 0
}

// addStep adds s to the end of its job's list.
func (t *Table) addStep(s step) uint32 {
	i, j := t.steps.Add(s), t.jobs.Rows.Mut(s.job)
	t.appendStep(&j.first, &j.last, i)
	j.hasUncaught = j.hasUncaught || s.has(marks)
	t.countStep(&s, 1)
	t.noteDeadline(&s)
	t.pair(i)
	return i
}

// appendStep makes step i the last one of a list.
func (t *Table) appendStep(first, last *uint32, i uint32) {
	if *last == 0 {
		*first = i
	} else {
		t.steps.Rows.Mut(*last).next = i
	}
	*last, t.steps.Rows.Mut(i).next = i, 0
}

// noteDeadline makes checks of the job of s look for overdue steps once the time-out of s has passed.
func (t *Table) noteDeadline(s *step) {
	if dueMs := t.jobs.Rows.At(s.job).dueMs; s.canTimeOut() && (dueMs == 0 || s.deadlineMs < dueMs) {
		t.jobs.Rows.Mut(s.job).dueMs = s.deadlineMs
	}
}

func (t *Table) countStep(s *step, n int) {
	j, bytes := t.jobs.Rows.Mut(s.job), n*int(s.valueBytes)
	switch s.kind {
	case protocol.StepSignal:
		j.signals += uint16(n)
		j.signalBytes += uint32(bytes)
	case protocol.StepChild:
		j.children += uint16(n)
	default:
		j.steps += uint16(n)
		j.bytes += uint64(bytes)
	}
	if s.isAwaited {
		j.numAwaited += uint16(n)
	}
	if s.needsRecovery() {
		j.recovery += uint16(n)
	}
	t.logBytes += int64(n*stepRecordBytes + bytes)
	t.countOutput(s, n)
}

func (t *Table) addChild(c child) {
	i := t.children.Add(c)
	if c.step != 0 {
		t.steps.Rows.Mut(c.step).link = i
	}
	if c.gather != 0 {
		t.joinGather(i)
	}
	if c.serial == 0 {
		t.unsent = i
	}
	t.countState(&c, 1)
	t.childrenOfTopic[c.topic]++
	t.countResult(&c, 1)
}

// joinGather makes child i the newest child of its gather.
func (t *Table) joinGather(i uint32) {
	c := t.children.Rows.Mut(i)
	g := t.steps.Rows.Mut(c.gather)
	c.sibling, g.link = g.link, i
}

func (t *Table) setState(i uint32, state childState) {
	c := t.children.Rows.Mut(i)
	t.countState(c, -1)
	c.state = state
	t.countState(c, 1)
}

func (t *Table) countState(c *child, n int) {
	if c.isPending() {
		t.pending += n
	} else if c.state == childAbandoned {
		t.abandoned += n
	}
}

func (t *Table) removeChild(i uint32) {
	c := t.children.Rows.At(i)
	if t.unsent == i {
		t.unsent = 0
	}
	t.countState(c, -1)
	decrement(t.childrenOfTopic, c.topic)
	t.countResult(c, -1)
	t.children.Remove(i)
}

func (t *Table) countResult(c *child, n int) {
	if bytes := n * int(c.resultBytes); bytes != 0 {
		t.jobs.Rows.Mut(t.steps.Rows.At(c.step).job).bytes += uint64(bytes)
		t.logBytes += int64(bytes)
	}
}

func decrement(counts map[uint32]int, key uint32) {
	if counts[key]--; counts[key] == 0 {
		delete(counts, key)
	}
}
