package waits

import (
	"github.com/leasemq/leasemq/broker/internal/holdup"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// AddFactsFunc adds what only the leader knows to the facts of the subscription in a slot. It is called under the journal
// lock.
type AddFactsFunc func(facts *holdup.Subscription, slot uint32, nowMs int64)

// explain adds to d what keeps the job of w from starting. sub may be nil.
func (ws *Waits) explain(w *wait, d *draft, sub *lease.Sub, nowMs int64) {
	due := d.State == protocol.JobReady || d.State == protocol.JobBlocked
	switch {
	case due && w.group == 0:
		d.Holdup = protocol.WaitNoGroup
	case due && sub == nil:
		d.Holdup = protocol.WaitNotSubscribed
	case due:
		ws.explainDue(w, d, sub, nowMs)
		if w.tasks && (d.Holdup == 0 || d.Holdup == protocol.WaitBusy) {
			ws.explainDeclined(w, d, sub)
		}
	case d.State == protocol.JobRetrying && w.tasks:
		if l := ws.State.Leases.Look(sub.Slot, w.found.Queue, w.found.Offset); l.After == lease.CausePostponed {
			d.Holdup, d.Error = protocol.WaitPostponed, ws.Reasons.Of(sub.ID, w.found.Queue, w.found.Offset, l.Token).Text
		}
	}
}

// explainDeclined adds the reason for which a worker has left the job to others, if the job is set aside.
func (ws *Waits) explainDeclined(w *wait, d *draft, sub *lease.Sub) {
	if ws.State.Leases.IsAside(sub.Slot, w.found.Queue, w.found.Offset) {
		if reason := ws.Reasons.Newest(sub.ID, w.found.Queue, w.found.Offset); reason.Text != "" {
			d.Holdup, d.Error = protocol.WaitPostponed, reason.Text
		}
	}
}

// numberedReasons are those that every client names by the number in WaitAnswer.Holdup.
const numberedReasons = holdup.Paused | holdup.NoConsumers | holdup.Memory

// explainDue is explain for a ready or blocked job.
func (ws *Waits) explainDue(w *wait, d *draft, sub *lease.Sub, nowMs int64) {
	facts := ws.SubscriptionFacts(sub, nowMs)
	ws.addFacts(&facts, sub.Slot, nowMs)
	ws.AddSessionFacts(&facts, sub.Group)
	facts.Suspects = 0 // other jobs overtake a waiting suspect
	if ws.State.Leases.IsSuspect(sub.Slot, w.found.Queue, w.found.Offset) {
		facts.Suspects = 1
	}
	why := facts.Reasons(ws.queueFactsOfJob(w, d, sub, &facts.Limits))
	switch {
	case why.Has(holdup.Paused):
		d.Holdup = protocol.WaitPaused
	case why.Has(holdup.NoConsumers):
		d.Holdup = protocol.WaitNoWorkers
	case why.Has(holdup.Memory) && w.tasks && w.memoryHold:
		d.Holdup = protocol.WaitMemory
	case why == 0 && w.tasks && sub.Leased > 0:
		d.Holdup = protocol.WaitBusy
	}
	if r := why.First(); r != nil && w.reasons && !numberedReasons.Has(r.Set) {
		d.HoldupCause, d.HoldupText = r.Cause, r.Sentence
		if r.Set == holdup.KeyPaused {
			d.HoldupText += ws.keyPauseText(w, sub)
		}
	}
}

// keyPauseText says how long the key of a job stays paused, in whole seconds. It is empty if the pause has no end.
func (ws *Waits) keyPauseText(w *wait, sub *lease.Sub) string {
	leases := ws.State.Leases
	leftMs := ws.KeyPauseLeft(leases.Keys.PauseEndMs(leases.KeyOfDue(sub.Slot, w.found.Queue, w.found.Offset)))
	if leftMs == protocol.PauseForever {
		return ""
	}
	return " for another " + protocol.TextOfMs((leftMs+999)/1000*1000)
}

// queueFactsOfJob returns the facts of the job's queue, with that job as its only due one.
func (ws *Waits) queueFactsOfJob(w *wait, d *draft, sub *lease.Sub, limits *holdup.Limits) holdup.Queue {
	pos := ws.State.Leases.Position(sub.Slot, w.found.Queue)
	all := node.QueueFacts(&pos, pos.Next+uint64(pos.Ahead), 0)
	q := holdup.Queue{Leased: all.Leased, Unsettled: all.Unsettled}
	if d.State == protocol.JobBlocked {
		group, key := ws.State.Leases.KeyOfDue(sub.Slot, w.found.Queue, w.found.Offset)
		keys := ws.State.Leases.Keys
		q.Blocked, q.KeyPaused, q.KeyAtBudget = 1, keys.PauseEndMs(group, key) != 0, keys.IsAtBudget(group, key)
		return q
	}
	q.Ready = 1
	// In an ordered group, a returned job that a reset has left ahead of the cursor waits for it, as a new job does.
	g, _ := ws.State.Sessions.GroupByID(sub.Group)
	awaitsCursor := g.Rules.Ordered && w.found.Offset >= pos.Next && !limits.CursorIsStuck(int(pos.Waiting))
	if awaitsCursor || ws.State.Leases.Look(sub.Slot, w.found.Queue, w.found.Offset).Token == 0 {
		q.New = 1
		if w.found.Offset >= pos.Next {
			q.Unread = 1
		}
	}
	return q
}
