package prefetch

import "github.com/leasemq/leasemq/lease"

// A fair group serves the key with the fewest leased jobs. If a quick key had many prefetched jobs, a slow key would
// get as many, and so take every handler. Counting prefetched jobs apart would not prevent that, because they can turn
// out to be slow themselves. A prefetched job must therefore be the only leased job of its key. That key then looks busy
// although it has no handler, so while such a job may be waiting, no key gets a second job from the same topic.
//
// A topic that prefetches has spare idle keys for its other consumers. Another topic of the group may have none, so its
// pops are not restricted.

// A prefetch leaves a key without a leased job for each job that other consumers hold, because their handlers would
// otherwise be idle after those jobs. The upper limit bounds the time that counting such keys takes.
const minSpareIdleKeys, maxSpareIdleKeys = 8, 1024

// availableIdleKeys returns how many keys without a leased job a prefetching pop may take.
func (g *Grants) availableIdleKeys(p Pop) int {
	if topics := g.node.State.Topics; topics.At(topics.SlotOf(p.Topic)).LevelQueues() != 0 {
		return 0 // idle keys of a low priority would overtake the other keys
	}
	table := g.node.State.Leases
	ofOthers := int(table.At(p.Sub).Leased) - int(table.Held(p.Session))
	spare := min(max(ofOthers, minSpareIdleKeys), maxSpareIdleKeys)
	return table.Keys.CountIdleKeys(p.Sub, p.ForHandlers+p.Prefetch+spare) - spare
}

// NotePop is called for each new pop. A session that has a free handler has no prefetched jobs left.
func (g *Grants) NotePop(p Pop) {
	if p.ForHandlers > 0 {
		delete(g.newest[p.subscription()], p.Session)
	}
}

func (g *Grants) noteFairGrant(p Pop, prefetched grant) {
	if prefetched.jobs <= 0 || !g.node.State.Leases.Keys.IsFair(p.Group) {
		return
	}
	if g.newest[p.subscription()] == nil {
		g.newest[p.subscription()] = map[uint32]grant{}
	}
	g.newest[p.subscription()][p.Session] = prefetched
}

// IdleKeysLast returns how many jobs at the end of a plan of that many jobs must each be the only leased job of their key.
func (g *Grants) IdleKeysLast(p Pop, planned int, nowMs int64) int {
	switch {
	case p.Prefetch == 0 && len(g.newest) == 0, !g.node.State.Leases.Keys.IsFair(p.Group):
		return 0
	case g.mayBeWaiting(p.subscription(), nowMs):
		g.restricted[p.subscription()] = true
		return planned
	}
	return max(planned-p.ForHandlers, 0)
}

// mayBeWaiting reports whether a prefetched job of a fair group's subscription may still be waiting for a handler.
func (g *Grants) mayBeWaiting(sub subscription, nowMs int64) (isLeased bool) {
	for session, prefetched := range g.newest[sub] {
		if nowMs < prefetched.endMs {
			g.node.State.Leases.EachOf(session, prefetched.token, func(uint16, uint64, lease.Granted) { isLeased = true })
		}
		if isLeased {
			return true
		}
		delete(g.newest[sub], session)
	}
	delete(g.newest, sub)
	return false
}

// IsRestricted reports whether p may be waiting because it could get only idle keys.
func (g *Grants) IsRestricted(p Pop) bool { return g.restricted[p.subscription()] }

// EndRestrictions ends the restriction of each subscription whose prefetched jobs no longer wait, and calls wake with
// the slots of its group's subscriptions.
func (g *Grants) EndRestrictions(nowMs int64, wake func(slot uint32)) {
	for sub := range g.restricted {
		if !g.mayBeWaiting(sub, nowMs) {
			delete(g.restricted, sub)
			for _, slot := range g.node.State.Leases.Subs.OfGroup(sub.group) {
				wake(slot)
			}
		}
	}
}
