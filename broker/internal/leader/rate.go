package leader

import "slices"

// The topics of a group with a rate (lease/grouprate.go) compete for its starts. They take turns, so that the topic
// whose pops happen to be served first cannot use up the rate.

// rivals lists, in turn, the subscriptions of such a group whose waiting pops may have a message now.
func (sb *subscriptions) rivals(group uint32, nowMs int64) []uint32 {
	return slices.DeleteFunc(sb.State.Leases.RateTurns(group, nowMs), func(slot uint32) bool {
		return !sb.bySlot[slot].mayServeWaiter()
	})
}

// mayServeWaiter reports whether a pop is in line and some queue may have a ready message.
func (sub *subState) mayServeWaiter() bool {
	return sub.waiters[inLine].head != nil && slices.ContainsFunc(sub.active, func(b uint64) bool { return b != 0 })
}

// lineUpRivals has serve retry the rivals of a subscription in turn. It reports whether they include the subscription.
func (sb *subscriptions) lineUpRivals(slot uint32, nowMs int64) bool {
	if sb.bySlot[slot].linedUp {
		sb.bySlot[slot].linedUp = false
		return false
	}
	if !sb.bySlot[slot].mayServeWaiter() { // each start retries all topics, so idle ones must not each list the rivals
		return false
	}
	rivals := sb.rivals(sb.State.Leases.At(slot).Group, nowMs)
	for _, rival := range slices.Backward(rivals) { // serve takes the last entry first
		sb.bySlot[rival].linedUp, sb.bySlot[rival].dirty = true, true
		sb.dirty = append(sb.dirty, rival)
	}
	return len(rivals) > 0
}
