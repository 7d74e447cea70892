package steps

import (
	"cmp"
	"iter"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/steptable"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
)

// This file appends the records that checks of the table ask for. The step patrol (sweep in identifiers) checks all
// entries again and again. If a write is refused, its work is therefore dropped, and the next patrol finds it.

const (
	// sweepPerMs is how many entries the sweep checks per millisecond, on average.
	sweepPerMs = 50
	// sweepEveryMs is the least time between the beginnings of two sweeps.
	sweepEveryMs = 1000
	// timerHorizonMs is how near a time-out must be to get a timer. A sweep of the largest table takes less time.
	timerHorizonMs = 30 * 60 * 1000
)

// sweep is the progress of the step patrol.
type sweep struct {
	next   steptable.Entry
	budget int   // entries that may be checked now
	lastMs int64 // when budget was last raised
	dueMs  int64 // when the next sweep may begin
	tidyMs int64 // when finished jobs are next looked at
}

// Sweep checks the jobs whose time-outs have passed at nowMs on the lease clock, and continues the step patrol. It
// reports whether it should be called again at once.
func (ss *Steps) Sweep(nowMs int64) (more bool) {
	more = ss.timers.Advance(nowMs, node.EntriesPerHold, func(job uint32) { ss.changed = append(ss.changed, steptable.JobEntry(job)) })
	more = ss.CheckChanged() || more
	if nowMs >= ss.sweep.tidyMs {
		ss.sweep.tidyMs = nowMs + sweepEveryMs
		ss.warnOfUnread()
		ss.expireFinished()
	}
	return ss.continueSweep(nowMs) || more
}

// expireFinished forgets the steps of the finished jobs that are too old, or for which there is no memory.
func (ss *Steps) expireFinished() {
	if ss.table.NumFinishedSteps() == 0 {
		return
	}
	if rec := ss.table.Expired(ss.DelayNowMs(), ss.State.Topics.LogStart(), ss.FinishedStepsBudgetBytes()); rec != nil {
		need := journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForDrops, Extra: true}
		ss.TryWrite(need, func(tx *journal.Tx) { tx.Append(rec) })
	}
}

func (ss *Steps) continueSweep(nowMs int64) (more bool) {
	w := &ss.sweep
	w.budget, w.lastMs = min(w.budget+int(min(nowMs-w.lastMs, sweepEveryMs))*sweepPerMs, sweepPerMs*sweepEveryMs/2), nowMs
	if w.next == (steptable.Entry{}) {
		if ss.watchEndings(); ss.table.IsEmpty() || nowMs < w.dueMs {
			return false
		}
		w.dueMs = nowMs + sweepEveryMs
		if ss.StepsAreCrowded() {
			const what = "more than half of all steps are in use; new jobs with steps are postponed"
			ss.WarnLimit("steps", node.AtLimit(what, "steps", ss.Limits.Steps))
		}
	}
	var cost int
	w.next, cost = ss.table.Sweep(w.next, min(w.budget, node.EntriesPerHold), ss.DelayNowMs(), &ss.work)
	w.budget = max(w.budget-cost, 0)
	ss.carryOut()
	return w.next != (steptable.Entry{}) && w.budget >= node.EntriesPerHold
}

// CheckChanged checks some of the entries that records have changed, and reports whether more remain.
func (ss *Steps) CheckChanged() (more bool) {
	if len(ss.changed) == 0 {
		return false
	}
	for cost, nowMs := 0, ss.DelayNowMs(); len(ss.changed) > 0 && cost < node.EntriesPerHold; {
		n := 0
		for ; n < len(ss.changed) && cost < node.EntriesPerHold; n++ {
			if e := ss.changed[n]; n == 0 || e != ss.changed[n-1] { // siblings often end together
				cost += ss.table.Check(e, nowMs, &ss.work)
			}
		}
		ss.changed = ss.changed[n:]
		ss.carryOut() // its records may change further entries
	}
	return len(ss.changed) > 0
}

// CancelAbandoned cancels the abandoned children of a topic, or of steptable.AllTopics, before a pop can get them. They
// remain if no group has read their topic, or if a crash has cut off their cancellation.
func (ss *Steps) CancelAbandoned(topic uint32) {
	ss.table.NoteAbandoned(topic)
	for ss.CheckChanged() {
	}
}

// carryOut appends the records for ss.work, and empties it.
func (ss *Steps) carryOut() {
	w := &ss.work
	defer w.Reset()
	for sub, messages := range ss.bySubscription(w.Resume) {
		ss.write(journal.ForState, len(messages), func() { ss.Tx.Append(&codec.RetryNow{Sub: sub.ID, Messages: messages}) })
	}
	ss.hurry(w.Hurry)
	for sub, messages := range ss.bySubscription(ss.placesInGroups(w.Retry)) {
		ss.write(journal.ForState, len(messages), func() { ss.leader.Retry(sub, messages) })
	}
	for sub, messages := range ss.bySubscription(ss.placesInGroups(w.Cancel)) {
		ss.write(journal.ForDrops, len(messages), func() { ss.cancel(sub, messages) })
	}
	for _, c := range w.Late {
		// Only a group has dead letters. Without one, the child times out, unless another group may have run it.
		if sub, ok := ss.State.OwnSubscription(c.Topic); ok {
			ss.leader.EndMissed(codec.JobPlace{Sub: sub.ID, Queue: c.Queue, Offset: c.Offset}, nil)
		} else if rec := ss.table.TimeOutOf(c); rec != nil && !ss.State.OnlyOtherGroupsRead(c.Topic) {
			ss.write(journal.ForState, 0, func() { ss.Tx.Append(rec) })
		}
	}
	ss.watchDeadlines(w)
	if n := len(w.End.Jobs) + len(w.End.Children); n > 0 {
		ss.write(journal.ForDrops, n, func() { ss.Tx.Append(&w.End) })
	}
}

// watchDeadlines saves the time-outs that have passed, and sets timers for the next ones.
func (ss *Steps) watchDeadlines(w *steptable.Work) {
	if len(w.Overdue)+len(w.Timers) == 0 {
		return
	}
	leaseMs, nowMs := ss.NowMs(), ss.DelayNowMs()
	for _, job := range w.Overdue {
		_ = ss.timeOut(job, nowMs) // the next sweep tries again
	}
	for _, x := range w.Timers {
		if leftMs := x.DueMs - nowMs; leftMs < timerHorizonMs {
			ss.timers.Schedule(x.Job, leaseMs+leftMs)
		}
	}
}

// timeOut saves the time-outs of a job that have passed.
func (ss *Steps) timeOut(job codec.JobPlace, nowMs int64) error {
	need := journal.Need{Bytes: 2 * recordBytes, Disk: journal.ForState, Extra: true, What: "steps"}
	for _, rec := range ss.table.TimeOuts(job, nowMs) {
		_, err := ss.Tx.Write(need, func(tx *journal.Tx) {
			if c := rec.Child; rec.Op == codec.StepClose {
				sub, _ := ss.State.OwnSubscription(c.Topic)
				rec.FromResult = ss.State.Leases.NoteAt(sub.Slot, c.Queue, c.Offset).Newest
				ss.cancel(&sub, []codec.HeldMessage{{Queue: c.Queue, Offset: c.Offset}})
			}
			tx.Append(&rec)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// write calls do, which appends a record about n messages, unless the log refuses it.
func (ss *Steps) write(disk journal.DiskClass, n int, do func()) {
	need := journal.Need{Bytes: n*codec.HeldMessageBytes + node.SmallRecordBytes, Disk: disk, Extra: true}
	ss.TryWrite(need, func(*journal.Tx) { do() })
}

// placesInGroups returns the places of children in the groups of their topics. It omits those that have no group.
func (ss *Steps) placesInGroups(children []codec.ChildPlace) (jobs []codec.JobPlace) {
	for _, c := range children {
		if sub, ok := ss.State.OwnSubscription(c.Topic); ok {
			jobs = append(jobs, codec.JobPlace{Sub: sub.ID, Queue: c.Queue, Offset: c.Offset})
		}
	}
	return jobs
}

// bySubscription yields the distinct jobs of each subscription, with their tokens. It sorts jobs.
func (ss *Steps) bySubscription(jobs []codec.JobPlace) iter.Seq2[*lease.Sub, []codec.HeldMessage] {
	return func(yield func(*lease.Sub, []codec.HeldMessage) bool) {
		slices.SortFunc(jobs, func(a, b codec.JobPlace) int {
			return cmp.Or(cmp.Compare(a.Sub, b.Sub), cmp.Compare(a.Offset, b.Offset), cmp.Compare(a.Queue, b.Queue))
		})
		for rest := slices.Compact(jobs); len(rest) > 0; {
			slot, _ := ss.State.Leases.Subs.SlotOf(rest[0].Sub)
			sub := ss.State.Leases.At(slot)
			var messages []codec.HeldMessage
			for ; len(rest) > 0 && rest[0].Sub == sub.ID; rest = rest[1:] {
				token := ss.State.Leases.Look(slot, rest[0].Queue, rest[0].Offset).Token
				messages = append(messages, codec.HeldMessage{Queue: rest[0].Queue, Offset: rest[0].Offset, Token: token})
			}
			if !yield(&sub, messages) {
				return
			}
		}
	}
}
