package leader

import (
	"github.com/leasemq/leasemq/broker/internal/holdup"
)

// groupFacts returns the facts that can stop every pop of the subscription in a slot, which belongs to group.
func (sb *subscriptions) groupFacts(slot, group uint32, nowMs int64) holdup.Group {
	room, rated := sb.State.Leases.StartRoom(group, nowMs)
	return holdup.Group{Paused: sb.bySlot[slot].paused, Draining: sb.drainUntilMs.Load() != 0, Rated: rated, RateRoom: room}
}

// AddFacts adds what only the leader knows to the facts of the subscription in a slot.
func (ld *Leader) AddFacts(facts *holdup.Subscription, slot uint32, nowMs int64) {
	group := ld.State.Leases.At(slot).Group
	facts.Group = ld.subs.groupFacts(slot, group, nowMs)
	facts.ShortOfDisk = ld.planner.isShortOfDisk(slot)
	facts.Reserved = ld.planner.reservesSessionOf(group)
}
