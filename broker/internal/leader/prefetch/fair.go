package prefetch

import "github.com/leasemq/leasemq/lease"

// A fair group serves the key with the fewest leased jobs. If a quick key had many prefetched jobs, a slow key would
// get as many, and so take every handler. Counting prefetched jobs apart would not prevent that, because they can turn
// out to be slow themselves. A prefetched job must therefore be the only leased job of its key. That key then looks busy
// although it has no handler, so while such a job may be waiting, no key gets a second job.

// spareIdleKeys is how many keys without a leased job a prefetch leaves to the pops of other consumers.
const spareIdleKeys = 8

// availableIdleKeys returns how many keys without a leased job a prefetching pop may take.
func (g *Grants) availableIdleKeys(p Pop) int {
	if topics := g.node.State.Topics; topics.At(topics.SlotOf(p.Topic)).LevelQueues() != 0 {
		return 0 // idle keys of a low priority would overtake the other keys
	}
	return g.node.State.Leases.CountIdleKeys(p.Sub, p.ForHandlers+p.Prefetch+spareIdleKeys) - spareIdleKeys
}

// NotePop is called for each new pop. A session that has a free handler has no prefetched jobs left.
func (g *Grants) NotePop(p Pop) {
	if p.ForHandlers > 0 {
		delete(g.newest[p.Group], p.Session)
	}
}

func (g *Grants) noteFairGrant(p Pop, prefetched grant) {
	if prefetched.jobs <= 0 || !g.node.State.Leases.IsFair(p.Group) {
		return
	}
	if g.newest[p.Group] == nil {
		g.newest[p.Group] = map[uint32]grant{}
	}
	g.newest[p.Group][p.Session] = prefetched
}

// IdleKeysLast returns how many jobs at the end of a plan of that many jobs must each be the only leased job of their key.
func (g *Grants) IdleKeysLast(p Pop, planned int, nowMs int64) int {
	switch {
	case p.Prefetch == 0 && len(g.newest) == 0, !g.node.State.Leases.IsFair(p.Group):
		return 0
	case g.mayBeWaiting(p.Group, nowMs):
		g.restricted[p.Group] = true
		return planned
	}
	return max(planned-p.ForHandlers, 0)
}

// mayBeWaiting reports whether a prefetched job of a fair group may still be waiting for a handler.
func (g *Grants) mayBeWaiting(group uint32, nowMs int64) (isLeased bool) {
	for session, prefetched := range g.newest[group] {
		if nowMs < prefetched.endMs {
			g.node.State.Leases.EachOf(session, prefetched.token, func(uint16, uint64, lease.Granted) { isLeased = true })
		}
		if isLeased {
			return true
		}
		delete(g.newest[group], session)
	}
	delete(g.newest, group)
	return false
}

// IsRestricted reports whether the pops of a group may be waiting because they could get only idle keys.
func (g *Grants) IsRestricted(group uint32) bool { return g.restricted[group] }

// EndRestrictions calls wake with the slot of each subscription of the restricted groups whose prefetched jobs no longer
// wait.
func (g *Grants) EndRestrictions(nowMs int64, wake func(slot uint32)) {
	for group := range g.restricted {
		if !g.mayBeWaiting(group, nowMs) {
			delete(g.restricted, group)
			for _, slot := range g.node.State.Leases.SubsOfGroup(group) {
				wake(slot)
			}
		}
	}
}
