package state

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// This file connects the steps of jobs with the lease table. Both apply the records that ack and retry messages.

// stepJobs implements steptable.Jobs.
type stepJobs struct{ *State }

var droppedLook = lease.Look{Progress: lease.Passed, Ending: protocol.EndingDropped}

func (st stepJobs) LookAtJob(p codec.JobPlace) lease.Look {
	slot, ok := st.Leases.Subs.SlotOf(p.Sub)
	if !ok || int(p.Queue) >= st.Leases.Queues(slot) {
		return droppedLook
	}
	return st.Leases.Look(slot, p.Queue, p.Offset)
}

func (st stepJobs) LookAtChild(p codec.ChildPlace) lease.Look {
	queueSlot, ok := st.Topics.QueueSlot(p.Topic, p.Queue)
	if !ok {
		return droppedLook
	}
	isDeleted := p.Offset < st.Topics.Queue(queueSlot).Begin
	if sub, ok := st.OwnSubscription(p.Topic); ok {
		l := st.Leases.Look(sub.Slot, p.Queue, p.Offset)
		if isDeleted && !l.Known && l.Ending == protocol.EndingSkipped { // a purge starts the group after the deleted messages
			return droppedLook
		}
		return l
	}
	if isDeleted {
		return droppedLook
	}
	return lease.Look{Progress: lease.NotReached}
}

// CanExpireSteps is false only for the records of a cluster that had not agreed on format 12 yet. Their replay must give
// the state that they gave then.
func (st stepJobs) CanExpireSteps() bool { return st.Format() == 0 || st.Format() >= 12 }

// OwnSubscription returns the subscription of the group that has a topic's name. Only that one counts for a child job.
func (st *State) OwnSubscription(topic uint32) (sub lease.Sub, ok bool) {
	slot, ok := st.Topics.WithID(topic)
	if !ok {
		return sub, false
	}
	x := st.Topics.At(slot)
	g, ok := st.Sessions.GroupNamed(string(x.name[:x.nameLen]))
	if !ok {
		return sub, false
	}
	return st.Leases.Find(g.ID, topic)
}

// OnlyOtherGroupsRead reports whether a topic has subscriptions, but not its OwnSubscription.
func (st *State) OnlyOtherGroupsRead(topic uint32) bool {
	_, ok := st.OwnSubscription(topic)
	return !ok && len(st.Leases.Subs.OfTopic(topic)) > 0
}

// stepsIn reports whether a subscription has jobs with steps. childTopic is its topic if it may also have children.
func (st *State) stepsIn(id uint32) (hasJobs bool, childTopic uint32) {
	if st.Steps.IsEmpty() {
		return false, 0
	}
	if slot, ok := st.Leases.Subs.SlotOf(id); ok && st.Steps.HasChildrenIn(st.Leases.At(slot).Topic) {
		if own, ok := st.OwnSubscription(st.Leases.At(slot).Topic); ok && own.ID == id {
			childTopic = own.Topic
		}
	}
	return st.Steps.HasJobsIn(id), childTopic
}

// awaitedIn implements lease.Table.AwaitedIn.
func (st *State) awaitedIn(sub uint32) []codec.ChildPlace {
	if _, topic := st.stepsIn(sub); topic != 0 {
		return st.Steps.AwaitedIn(topic)
	}
	return nil
}

func (st *State) applyStep(h *codec.Header, r *codec.Step) {
	switch r.Op {
	case codec.StepRestoreFailures:
		st.Leases.RestoreFailures(r.Job, r.Token, uint8(r.Ms))
		return
	case codec.StepResume:
		job := codec.HeldMessage{Queue: r.Job.Queue, Offset: r.Job.Offset, Token: r.Token}
		st.Leases.RetryNow(&codec.RetryNow{Sub: r.Job.Sub, Messages: []codec.HeldMessage{job}})
		return
	}
	if r.Op.AddsStep() && r.Token != 0 {
		st.Leases.StepAdded(r.Job, r.Token)
	}
	st.Steps.Step(r, h.Position)
}

// ackSteps completes the children among acked messages, and removes the steps of the others. It must precede the lease
// table's part of the record.
func (st *State) ackSteps(sub uint32, runs []codec.SettleRun, result steptable.Result) {
	hasJobs, childTopic := st.stepsIn(sub)
	if !hasJobs && childTopic == 0 {
		return
	}
	for _, run := range runs {
		for offset := run.Offset; offset < run.Offset+uint64(run.Count); offset++ {
			if childTopic != 0 {
				st.Steps.ChildAcked(codec.ChildPlace{Topic: childTopic, Queue: run.Queue, Offset: offset}, result)
			}
			if hasJobs {
				st.Steps.Finished(codec.JobPlace{Sub: sub, Queue: run.Queue, Offset: offset}, result.AckedMs)
			}
		}
	}
}

// applyResult applies a record that acks a message with a result.
func (st *State) applyResult(h *codec.Header, r *codec.Result) {
	result := steptable.Result{AckedMs: h.WallMs}
	if r.Kind != codec.ResultNone {
		result.Position, result.Bytes = h.Position, len(r.Data)
	}
	st.ackSteps(r.Sub, []codec.SettleRun{{Queue: r.Queue, Offset: r.Offset, Count: 1}}, result)
	st.Leases.Result(r, h.Position, h.LeaseMs)
}

// retrySteps passes the retry of dead letters on to their children.
func (st *State) retrySteps(h *codec.Header, r *codec.Retry) {
	hasJobs, childTopic := st.stepsIn(r.Sub)
	for _, m := range r.Messages {
		if childTopic != 0 {
			st.Steps.ChildRetried(codec.ChildPlace{Topic: childTopic, Queue: m.Queue, Offset: m.Offset})
		}
		if hasJobs {
			st.Steps.Retried(codec.JobPlace{Sub: r.Sub, Queue: m.Queue, Offset: m.Offset}, h.WallMs)
		}
	}
}

// retryStepsNow passes an early retry on to the steps of the jobs.
func (st *State) retryStepsNow(r *codec.RetryNow) {
	if hasJobs, _ := st.stepsIn(r.Sub); hasJobs {
		for _, m := range r.Messages {
			st.Steps.RetriedNow(codec.JobPlace{Sub: r.Sub, Queue: m.Queue, Offset: m.Offset})
		}
	}
}
