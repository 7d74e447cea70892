package steptable

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// Step describes one step. Its name and its value are in the log.
type Step struct {
	Kind       protocol.StepKind
	State      protocol.StepState
	Awaited    bool  // it is a sleep, a wait or a gather among the steps that the job has last waited for
	Alone      bool  // the job awaits nothing else
	Failures   uint8 // the failed tries of a function whose next try is due at DeadlineMs
	Reopened   bool  // a retry has undone the time-out of this gather, which can be added again with another one
	Ms         int64 // as in its record
	DeadlineMs int64
	EndedMs    int64 // 0 if it is open, or if only the log knows the time
	Records
	Signal         Records // of the signal that a wait has read
	MisroutedTopic uint32  // of a child that keeps a gather open, if only other groups than the child's read it

	Uncaught, KeepOpen, Unread bool // as in protocol.StepDetail
	Early                      bool // it is a signal without a key, and no step has its name yet

	// These fields are set for a step with a child.
	Child   codec.ChildPlace
	ChildID codec.MessageID
	Ending  protocol.Ending // unless the child is open or has timed out
}

// Records says where the log has a step.
type Records struct {
	Job      codec.JobPlace
	Hash     uint64
	Position uint64 // of its STEP record
	Result   uint64 // of the record with the result or the reason of its child, or 0
	Bytes    int    // an estimate of the size of a copy of both
}

// IsOverdue reports whether the step is open although its deadline has passed.
func (s *Step) IsOverdue(nowMs int64) bool {
	return s.State == protocol.StepOpen && hasPassed(s.DeadlineMs, nowMs)
}

// Find returns the step of a job that has a Hash.
func (t *Table) Find(p codec.JobPlace, hash uint64, nowMs int64) (s Step, ok bool) {
	i := t.findStep(p, hash)
	if i == 0 {
		return s, false
	}
	return t.describe(i, nowMs), true
}

// Awaited returns where the log has the latest step that a job has waited for.
func (t *Table) Awaited(p codec.JobPlace) (r Records, ok bool) {
	if !t.HasWaited(p) {
		return r, false
	}
	return t.records(t.jobs.Rows.At(t.findJob(p)).awaited), true
}

// Query selects steps of a job.
type Query struct {
	Name      string // only the step with this name, its children and the signals of that name; empty: all
	Forgotten bool   // instead, what a rewind to the step Name removes
	From      uint32 // how many of all steps to skip
}

// List calls visit with the selected steps of a job in the order in which they were added, until visit returns false. It
// returns the Query.From of the step that visit has refused, or 0.
func (t *Table) List(p codec.JobPlace, q Query, nowMs int64, visit func(*Step) bool) (next uint32) {
	name, n := NameHash(q.Name), uint32(0)
	isSelected := func(i uint32) bool { return q.Name == "" || t.nameOf(t.steps.Rows.At(i)) == name }
	if q.Forgotten {
		forgotten := t.forgottenFrom(t.findStep(p, name))
		isSelected = func(i uint32) bool { return forgotten[i] }
	}
	for i := range t.stepsOf(t.findJob(p)) {
		if n >= q.From && isSelected(i) {
			if x := t.describe(i, nowMs); !visit(&x) {
				return n
			}
		}
		n++
	}
	return 0
}

// nameOf returns the NameHash of s.
func (t *Table) nameOf(s *step) uint64 {
	switch s.kind {
	case protocol.StepChild:
		return t.steps.Rows.At(t.children.Rows.At(s.link).gather).hash
	case protocol.StepSignal:
		return s.signalName()
	}
	return s.hash
}

func (t *Table) describe(i uint32, nowMs int64) Step {
	s := *t.steps.Rows.At(i)
	j := t.jobs.Rows.At(s.job)
	x := Step{
		Kind: s.kind, State: protocol.StepDone, Ms: s.ms, DeadlineMs: s.deadlineMs, Failures: s.failures,
		Alone: j.numAwaited == 0 && j.awaited == i, Records: t.records(i), Reopened: s.isReopened(),
	}
	x.Awaited = x.Alone || s.isAwaited && canBeAwaited(s.kind)
	switch x.setFlags(s.flags); {
	case s.has(flagFailed):
		x.State = protocol.StepClosed
	case s.has(flagNoted):
		x.State = protocol.StepFailed
	case s.timedOut:
		x.State, x.EndedMs = protocol.StepTimedOut, s.deadlineMs
	case s.kind == protocol.StepSleep && !hasPassed(s.deadlineMs, nowMs), s.kind == protocol.StepWait && s.link == 0:
		x.State = protocol.StepOpen
	case s.kind == protocol.StepSleep:
		x.EndedMs = s.deadlineMs
	case s.kind == protocol.StepWait:
		x.Signal = t.records(s.link)
	case s.kind == protocol.StepSignal:
		x.Unread = s.link == 0
		x.Early = s.signalName() == s.hash&^signalBit && t.findStep(x.Job, s.signalName()) == 0
	case s.kind == protocol.StepGather:
		if x.State, x.EndedMs = t.stateOfGather(i); x.State == protocol.StepOpen {
			x.MisroutedTopic = t.misroutedTopic(i)
		}
	case hasChild(s.kind):
		c := t.children.Rows.At(s.link)
		x.Child, x.ChildID, x.EndedMs, x.DeadlineMs = c.place(), codec.NewMessageID(c.epoch, c.serial), c.endedMs, 0
		if s.kind == protocol.StepChild {
			x.State, x.Ending = t.stateOfChild(c)
		}
		if x.State == protocol.StepTimedOut {
			x.EndedMs = t.steps.Rows.At(c.gather).deadlineMs
		}
	}
	return x
}

func (s *Step) setFlags(flags stepFlags) {
	s.Uncaught, s.KeepOpen, s.Unread = flags&flagUncaught != 0, flags&flagKeepOpen != 0, flags&flagUnread != 0
}

// IsNote reports whether the step is the failure of a function that may run again.
func (s *Step) IsNote() bool { return s.Kind == protocol.StepRun && s.State == protocol.StepFailed }

func (t *Table) records(i uint32) Records {
	s := t.steps.Rows.At(i)
	r := Records{Job: t.jobs.Rows.At(s.job).place(), Hash: s.hash, Position: s.position, Bytes: stepRecordBytes + int(s.valueBytes)}
	r.Bytes += int(s.outputBytes)
	if s.kind == protocol.StepChild {
		c := t.children.Rows.At(s.link)
		r.Result, r.Bytes = c.result, r.Bytes+int(c.resultBytes)
	}
	return r
}

// RecordsOf returns where the log has the step of a job that has a Hash.
func (t *Table) RecordsOf(p codec.JobPlace, hash uint64) (r Records, ok bool) {
	i := t.findStep(p, hash)
	if i == 0 {
		return r, false
	}
	return t.records(i), true
}

// Between returns the steps that have a record in the log range [first, end). It examines at most limit steps, beginning
// at the index from. next is the index at which to continue, or 0 after the last step.
func (t *Table) Between(first, end uint64, from uint32, limit int) (list []Records, next uint32) {
	rows, within := t.steps.Rows, func(position uint64) bool { return position >= first && position < end && position != 0 }
	for i := max(from, 1); i < rows.End(); i++ {
		if limit--; limit < 0 {
			return list, i
		}
		if s := rows.At(i); rows.Used(i) && (within(s.position) || s.kind == protocol.StepChild && within(t.children.Rows.At(s.link).result)) {
			list = append(list, t.records(i))
		}
	}
	return list, 0
}

func (t *Table) stateOfGather(i uint32) (state protocol.StepState, endedMs int64) {
	if t.hasOpenChild(i) {
		return protocol.StepOpen, 0
	}
	state = protocol.StepDone
	for c := t.steps.Rows.At(i).link; c != 0; c = t.children.Rows.At(c).sibling {
		x := t.children.Rows.At(c)
		switch endedMs = max(endedMs, x.endedMs); {
		case x.isPending():
			return protocol.StepFailed, 0
		case x.state != childDone:
			state = protocol.StepClosed
		}
	}
	return state, endedMs
}

func (t *Table) stateOfChild(c *child) (protocol.StepState, protocol.Ending) {
	switch c.state {
	case childDone:
		return protocol.StepDone, protocol.EndingDone
	case childClosed:
		return protocol.StepClosed, c.ending
	case childAbandoned:
		if !t.steps.Rows.At(c.gather).timedOut { // it has missed its start deadline
			return protocol.StepClosed, protocol.EndingCancelled
		}
		return protocol.StepTimedOut, protocol.EndingNone
	}
	switch l := t.world.LookAtChild(c.place()); {
	case l.IsOpen(), l.Progress == lease.Dead && c.state == childMarked:
		return protocol.StepOpen, protocol.EndingNone
	case l.Ending == protocol.EndingDone: // an ack would have completed it, so the group's filter has excluded it
		return protocol.StepFailed, protocol.EndingSkipped
	default:
		return protocol.StepFailed, l.Ending
	}
}
