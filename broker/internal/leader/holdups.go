package leader

import "github.com/leasemq/leasemq/broker/internal/holdup"

// This file has the leader's facts for package holdup, and wakes waiting pops when a reason has ended. Pauses and drains do
// that in pause.go, and rates, budgets and max-running through lease.Table.OnStartRoom.

// groupFacts returns the facts that can stop every pop of the subscription in a slot, which belongs to group.
func (sb *subscriptions) groupFacts(slot, group uint32, nowMs int64) holdup.Group {
	room, rated := sb.State.Leases.Keys.StartRoom(group, nowMs)
	runningRoom, limited := sb.State.Leases.Keys.RunningRoom(group)
	budgetRoom, budgeted := sb.State.Leases.Keys.BudgetRoom(group, nowMs)
	return holdup.Group{
		Paused: sb.bySlot[slot].paused, Draining: sb.drainUntilMs.Load() != 0, Rated: rated, RateRoom: room,
		LimitsRunning: limited, RunningRoom: runningRoom, Budgeted: budgeted, BudgetRoom: budgetRoom,
	}
}

// endedByWake are the reasons whose end calls Wake or WakeSession directly, so no subscription is parked under them.
const endedByWake = holdup.Paused | holdup.Rate | holdup.Budget | holdup.MaxRunning | holdup.Suspects |
	holdup.SessionLeases

// park notes that reasons of its group have stopped a pop of the subscription in a slot.
func (sb *subscriptions) park(slot uint32, why holdup.Set) { sb.waiting.Park(slot, why&^endedByWake) }

// AddFacts adds what only the leader knows to the facts of the subscription in a slot.
func (ld *Leader) AddFacts(facts *holdup.Subscription, slot uint32, nowMs int64) {
	group := ld.State.Leases.At(slot).Group
	facts.Group = ld.subs.groupFacts(slot, group, nowMs)
	facts.ShortOfDisk = ld.planner.isShortOfDisk(slot)
	facts.Reserved = ld.planner.reservedSessionsOf(group)
}

// wakeEnded wakes the pops that waited for a suspect's reservation or for a limit on all groups, if that reason has ended.
// Many kinds of record make room under those limits, so Serve checks them instead of each writer.
func (pl *planner) wakeEnded(nowMs int64) {
	pl.reviewReservations(nowMs)
	pl.prefetches.EndRestrictions(nowMs, pl.waiting.Wake)
	if pl.waiting.AnyParked(holdup.BlockedLimit) &&
		pl.State.Leases.Keys.Parked() <= pl.Limits.Parked-max(1, pl.Limits.Parked/64) {
		pl.waiting.End(holdup.BlockedLimit)
	}
	if pl.waiting.AnyParked(holdup.Unsettled) && pl.State.Leases.Unsettled() <= pl.resumeBelow {
		pl.waiting.End(holdup.Unsettled)
	}
}

// wakeWithMemory wakes the subscriptions that have memory again. Almost any record can free some, so the ticker calls it.
func (pl *planner) wakeWithMemory() {
	pl.waiting.EndWhere(holdup.Memory, func(slot uint32) bool {
		if pl.subs.bySlot[slot].id == 0 {
			return true
		}
		sub := pl.State.Leases.At(slot)
		return !pl.HoldsForMemory(&sub)
	})
	pl.waiting.EndWhere(holdup.KeyMemory, func(slot uint32) bool {
		return pl.subs.bySlot[slot].id == 0 || !pl.HoldsNewKeys(pl.State.Leases.At(slot).Group)
	})
}

// leaseEnded wakes the pops that a limit on the leases of a queue or of a session may have stopped.
func (sb *subscriptions) leaseEnded(subID uint32, q uint16, session uint64) {
	if slot, ok := sb.State.Leases.Subs.SlotOf(subID); ok {
		sb.markActive(slot, q)
	}
	if s, ok := sb.State.Sessions.Session(session); ok {
		sb.waiting.WakeSession(s.Slot)
	}
}

// leasesEnded wakes the pops of some groups after many of their leases have ended at once. It includes pops of other
// topics, which a session's lease limit may have stopped.
func (sb *subscriptions) leasesEnded(groups []uint32) {
	for _, g := range groups {
		for _, slot := range sb.State.Leases.Subs.OfGroup(g) {
			sb.waiting.WakeWithSessions(slot)
		}
	}
}
