package leader

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/broker/internal/holdup"
	"github.com/leasemq/leasemq/broker/internal/leader/waitlist"
	"github.com/leasemq/leasemq/internal/state/assign"
	"github.com/leasemq/leasemq/internal/state/keytable"
)

// fullCheckEvery is the number of holds of the lock between two full checks.
const fullCheckEvery = 200

// verify panics if an invariant is broken. With Options.Verify it runs at the end of every hold of the lock, and checks
// that log positions are in order and that no pop waits beside a message that it could have. A full check also
// recomputes all counters and links. Unless only time has passed since the last one, it compares the state with a
// shadow that has replayed the records.
func (ld *Leader) verify() {
	appended, written, synced, committed := ld.Log.Appended(), ld.Log.Written(), ld.Log.Synced(), ld.Journal.Stable()
	if written > appended || committed > appended || synced > ld.Log.Appended() ||
		ld.Dispatched.Load() > ld.Journal.Stable() {
		panic(fmt.Sprintf("broker: appended %d, written %d, synced %d, committed %d, dispatched %d",
			appended, written, synced, committed, ld.Dispatched.Load()))
	}
	if ld.State.LeaseMs > ld.Lease.Now() {
		panic(fmt.Sprintf("broker: a record is stamped %d, the lease clock is at %d", ld.State.LeaseMs, ld.Lease.Now()))
	}
	if ld.waiting.Len() > 0 && ld.waiting.Len() < 64 {
		if err := ld.CheckWaitingPops(); err != nil {
			panic("broker: " + err.Error())
		}
	}
	if ld.holds%fullCheckEvery == 0 {
		check := ld.State.Audit
		if ld.Tx.Changes != ld.comparedChanges {
			check, ld.comparedChanges = ld.Tx.Check, ld.Tx.Changes
		}
		if err := errors.Join(check(), ld.CheckWaitingPops()); err != nil {
			panic("broker: " + err.Error())
		}
	}
}

// CheckWaitingPops searches all queues for a message that a waiting pop should have received. It trusts that a
// subscription which is parked under a limit of the whole broker will be woken.
func (ld *Leader) CheckWaitingPops() error {
	if !ld.waiting.IsIdle() || ld.workLeft.Load() || ld.Mender.Busy() || ld.subs.drainUntilMs.Load() != 0 {
		return nil // a retry is pending
	}
	if ld.waiting.AnyParked(endedByWake | holdup.Drain) {
		return errors.New("a subscription is parked under a reason for which nothing will call End")
	}
	for slot := range ld.subs.bySlot {
		searched := false // the result is the same for all pops of a subscription
		for _, w := range ld.waiting.OfSubscription(uint32(slot)) {
			hasRoom := int(ld.State.Leases.Held(w.sessSlot)) < ld.Limits.LeasesPerSession && !ld.State.Leases.RunsAlone(w.sessSlot)
			starts, _ := ld.State.Leases.Keys.StartRoom(w.group, ld.Lease.Now())
			places, _ := ld.State.Leases.Keys.RunningRoom(w.group)
			covered, _ := ld.State.Leases.Keys.BudgetRoom(w.group, ld.Lease.Now())
			switch {
			case w.Place() == waitlist.ForOutput && !w.conn.Gone() && !w.conn.waiting.WillWake(w.sub):
				return fmt.Errorf("a pop of session %d is set aside, and nothing will retry it", w.session)
			case w.Place() == waitlist.ForSession && hasRoom:
				return fmt.Errorf("session %d has room for a lease, and nothing will retry its pop", w.session)
			case w.Place() != waitlist.InLine, ld.subs.bySlot[slot].paused, starts == 0, !hasRoom, w.conn.waiting.IsFull(),
				places == 0, covered == 0, ld.prefetches.IsRestricted(w.prefetchTerms()),
				ld.planner.isReserved(w.session), ld.Log.RingFree()-int(ld.Journal.Promised()) < maxPopLogBytes:
			case w.pull.on:
				if ld.pullable(w) {
					return fmt.Errorf("session %d waits beside messages of its queue %d", w.session, w.pull.queue)
				}
			case w.isSelective && ld.State.Leases.Suspects(w.sub) > 0: // another tag's suspect may be first in its key
			case !searched:
				searched = true
				for q := range ld.State.Leases.Queues(uint32(slot)) {
					if ld.deliverable(w, uint16(q)) {
						return fmt.Errorf("session %d waits beside messages of queue %d that it could have", w.session, q)
					}
				}
			}
		}
	}
	return nil
}

// pullable reports whether a waiting PULL should have been answered. It uses only the index blocks in memory.
func (ld *Leader) pullable(w *Pop) bool {
	n := assign.Name{Group: w.group, Topic: w.topic}
	_, owns := ld.shares.Ownership(n, w.pull.queue, w.session, w.pull.claim)
	if !owns || ld.shares.MoveLeftMs(n, w.pull.queue) > 0 {
		return true
	}
	queueSlot := ld.State.Topics.SlotOfQueue(w.topic, w.pull.queue)
	first := max(w.pull.offset, ld.State.Topics.Queue(queueSlot).Begin)
	for offset := first; offset < ld.VisibleEnd(queueSlot); offset++ {
		entry, ok := ld.EntryOf(queueSlot, offset)
		if !ok || !ld.IsValidEntry(entry) {
			return false
		}
		if !ld.IsRemoved(entry) && ld.State.Leases.Accepts(w.sub, entry.TagHash) &&
			!ld.State.Leases.Known(w.sub, w.pull.queue, offset) {
			return true
		}
	}
	return false
}

// deliverable reports whether a queue has a message for w. It uses only the index blocks in memory.
func (ld *Leader) deliverable(w *Pop, q uint16) bool {
	pos := ld.State.Leases.Position(w.sub, q)
	unsettled := int(pos.Leased + pos.Waiting)
	if _, waits := ld.State.Leases.NextSuspect(w.sub, q, ld.NowMs(), nil); waits {
		pos.Leased++ // a place is kept free for the suspect
	}
	if g, _ := ld.State.Sessions.GroupByID(w.group); pos.Leased >= g.Rules.MaxInFlight {
		return false
	}
	found := false
	look := func(offset uint64) bool {
		entry, ok := ld.EntryOf(ld.State.Topics.SlotOfQueue(w.topic, q), offset)
		found = ok && ld.IsValidEntry(entry) && !ld.IsRemoved(entry) && !ld.State.Leases.IsSuspect(w.sub, q, offset)
		return !found
	}
	ld.State.Leases.EachReady(w.sub, q, look)
	if !found {
		ld.State.Leases.EachUnseen(w.sub, q, func(offset uint64, _ bool) bool { return look(offset) })
	}
	leases, nowMs := ld.State.Leases, ld.Lease.Now()
	allowsNew := unsettled < min(ld.Limits.UnsettledQueue, ld.Limits.Unsettled-leases.Unsettled()) &&
		!ld.waiting.IsParked(w.sub, holdup.Unsettled|holdup.Memory)
	if !found && pos.ByKey {
		leases.Keys.EachOpen(w.sub, q, nowMs, func(k keytable.OpenKey) bool {
			leases.Keys.EachOfKey(k, !allowsNew, func(offset uint64, _ bool) bool {
				if offset < pos.Next { // an ordered job ahead of the cursor waits for it
					look(offset)
				}
				return false
			})
			return !found
		})
	}
	if found || !allowsNew || ld.waiting.IsParked(w.sub, holdup.BlockedLimit|holdup.KeyMemory) {
		return found
	}
	queueSlot := ld.State.Topics.SlotOfQueue(w.topic, q)
	for offset := pos.Next; offset < ld.VisibleEnd(queueSlot); offset++ {
		entry, ok := ld.EntryOf(queueSlot, offset)
		if !ok || !ld.IsValidEntry(entry) {
			return false
		}
		if !ld.IsRemoved(entry) && leases.Accepts(w.sub, entry.TagHash) && !leases.Known(w.sub, q, offset) &&
			leases.Keys.KeyRoom(w.sub, q, entry.OrderHash, nowMs) > 0 {
			return true
		}
	}
	return false
}
