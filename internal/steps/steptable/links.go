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

// removeJob removes job ji and its steps. The children that must still be cancelled stay, without a parent.
func (t *Table) removeJob(ji uint32) {
	j := *t.jobs.Rows.At(ji)
	for i := j.first; i != 0; {
		s := *t.steps.Rows.At(i)
		if hasChild(s.kind) {
			t.releaseChild(s.child)
		}
		t.removeStep(i)
		i = s.next
	}
	if i := t.ids.Find(j.epoch, j.serial); i != 0 && t.ids.Rows.At(i).job == ji {
		t.ids.Remove(i)
	}
	decrement(t.jobsOfSub, j.sub)
	t.jobs.Remove(ji)
}

func (t *Table) releaseChild(i uint32) {
	switch c := t.children.Rows.At(i); {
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
	if j.last == 0 {
		j.first = i
	} else {
		t.steps.Rows.Mut(j.last).next = i
	}
	j.last = i
	t.countStep(&s, 1)
	return i
}

// removeStep removes step i, but leaves the list of its job to the caller.
func (t *Table) removeStep(i uint32) {
	t.countStep(t.steps.Rows.At(i), -1)
	t.steps.Remove(i)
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
	t.logBytes += int64(n*stepRecordBytes + bytes)
}

func (t *Table) addChild(c child) {
	i := t.children.Add(c)
	if c.step != 0 {
		t.steps.Rows.Mut(c.step).child = i
	}
	if c.gather != 0 {
		g := t.steps.Rows.Mut(c.gather)
		t.children.Rows.Mut(i).sibling, g.child = g.child, i
	}
	if c.serial == 0 {
		t.unsent = i
	}
	if c.state == childAbandoned {
		t.abandoned++
	}
	t.childrenOfTopic[c.topic]++
	t.countResult(&c, 1)
}

func (t *Table) removeChild(i uint32) {
	c := t.children.Rows.At(i)
	if t.unsent == i {
		t.unsent = 0
	}
	if c.state == childAbandoned {
		t.abandoned--
	}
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
