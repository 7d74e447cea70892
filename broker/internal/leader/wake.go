package leader

// The methods of this file note which waiting pops may now get a message. The next Serve retries them.

// markDirty has Serve retry the waiting pops of a subscription.
func (wp *waitingPops) markDirty(slot uint32) {
	sub := &wp.bySub[slot]
	if sub.waiters[inLine].head != nil && !sub.dirty {
		sub.dirty = true
		wp.dirty = append(wp.dirty, slot)
	}
}

// awaitIndex has the pops of a subscription retried when the index has loaded a block.
func (wp *waitingPops) awaitIndex(slot uint32) popOutcome {
	if sub := &wp.bySub[slot]; !sub.loading {
		sub.loading = true
		wp.loading = append(wp.loading, slot)
	}
	return popLoading
}

// retryLoading has Serve retry the subscriptions that waited for the index.
func (wp *waitingPops) retryLoading() {
	for _, slot := range wp.loading {
		wp.bySub[slot].loading = false
		if wp.subs.bySlot[slot].id != 0 {
			wp.markDirty(slot)
		}
	}
	wp.loading = wp.loading[:0]
}

// leasesEnded retries the pops of some groups after many of their leases have ended at once. It includes pops of other
// topics, which a session's lease limit may have blocked.
func (wp *waitingPops) leasesEnded(groups []uint32) {
	for _, g := range groups {
		for _, sub := range wp.State.Leases.SubsOfGroup(g) {
			for full := &wp.bySub[sub].waiters[sessionFull]; full.head != nil; {
				wp.move(full.head, inLine)
			}
			wp.markDirty(sub)
		}
	}
}

// leaseEnded retries the pops that a limit on the leases of a queue or of a session may have blocked.
func (wp *waitingPops) leaseEnded(subID uint32, q uint16, session uint64) {
	if slot, ok := wp.State.Leases.SlotOf(subID); ok {
		wp.subs.markActive(slot, q)
	}
	if s, ok := wp.State.Sessions.Session(session); ok && len(wp.bySession[s.Slot]) > 0 {
		wp.retryPopsOf(s.Slot)
	}
}

// retryingMessageDied retries the pops that a limit on unsettled messages may have blocked.
func (wp *waitingPops) retryingMessageDied(slot uint32, q uint16) {
	wp.subs.markActive(slot, q)
}

// retryPopsOf has Serve retry the waiting pops of the session in a slot.
func (wp *waitingPops) retryPopsOf(slot uint32) {
	for _, w := range wp.bySession[slot] {
		if w.list == sessionFull {
			wp.move(w, inLine)
		}
		wp.markDirty(w.sub)
	}
}
