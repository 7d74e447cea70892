package keytable

// This file has Rules.MaxRunning. A message counts as running while it is leased, and while a hold stands for its
// revoked lease (holds.go). The count is derived from the owner's leases, so the rule has no state of its own.

// LimitsRunning reports whether a group has the rule Rules.MaxRunning.
func (t *Table) LimitsRunning(group uint32) bool {
	g := t.keyedGroups[group]
	return g != nil && g.MaxRunning != 0
}

// ForbidsPrefetch reports whether a leased message takes something from the other messages of its group even before it
// starts: a place under Rules.MaxRunning, or the units that it is expected to book.
func (t *Table) ForbidsPrefetch(group uint32) bool {
	return t.LimitsRunning(group) || t.HasBudgets(group)
}

// RunningRoom returns how many more messages of a group may run, and whether the group has Rules.MaxRunning.
func (t *Table) RunningRoom(group uint32) (room int, limited bool) {
	const unlimited = 1 << 30
	g := t.keyedGroups[group]
	if g == nil || g.MaxRunning == 0 {
		return unlimited, false
	}
	return max(int(min(g.MaxRunning, unlimited))-t.owner.Leased(group)-t.holds.perGroup[group], 0), true
}

// NoteStopped must be called after n leases or holds of a group have ended. It tells the owner if the group was at
// Rules.MaxRunning, and now has room.
func (t *Table) NoteStopped(group uint32, n int) {
	if room, limited := t.RunningRoom(group); limited && 0 < room && room <= n {
		for _, slot := range t.owner.Subs(group) {
			t.owner.RateOpened(slot)
		}
	}
}
