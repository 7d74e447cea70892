package keytable

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/bookings"
)

// This file connects the keys with package bookings, which holds what they have used of their budgets.

// budgetOf returns the budget of a key, or of wholeGroup.
func (g *keyedGroup) budgetOf(hash uint64) bookings.Budget {
	switch {
	case hash == wholeGroup:
		return g.Budget
	case hash == NoKey:
		return bookings.Budget{}
	case g.numOwnBudgets == 0:
		return g.KeyBudget
	}
	switch own := g.own[hash].Budget; own.Units {
	case 0:
		return g.KeyBudget
	case NoLimit:
		return bookings.Budget{}
	default:
		return own
	}
}

func (g *keyedGroup) hasKeyBudgets() bool { return g.KeyBudget.IsSet() || g.numOwnBudgets > 0 }

// HasBudgets reports whether a group, or one of its keys, has a budget.
func (t *Table) HasBudgets(group uint32) bool {
	g := t.keyedGroups[group]
	return g != nil && (g.Budget.IsSet() || g.hasKeyBudgets())
}

// BudgetOf returns the budget of the key with a hash, or that of the whole group if hash is 0.
func (t *Table) BudgetOf(group uint32, hash uint64) bookings.Budget {
	if g := t.keyedGroups[group]; g != nil {
		return g.budgetOf(hash)
	}
	return bookings.Budget{}
}

// BudgetRoom returns how many messages the budget of a whole group lets start at nowMs, and whether the group has one.
func (t *Table) BudgetRoom(group uint32, nowMs int64) (room int, limited bool) {
	const unlimited = 1 << 30
	if !t.BudgetOf(group, wholeGroup).IsSet() {
		return unlimited, false
	}
	return int(min(t.Bookings.Starts(bookings.ID{Group: group}, nowMs), unlimited)), true
}

// BudgetRoomOfKey returns how many messages the budget of a key lets start at nowMs, or NoLimit.
func (t *Table) BudgetRoomOfKey(group uint32, hash uint64, nowMs int64) uint32 {
	if t.numBudgeted == 0 {
		return NoLimit
	}
	return t.Bookings.Starts(bookings.ID{Group: group, Key: hash}, nowMs)
}

// IsAtBudget reports whether the budget of a key lets no message start now.
func (t *Table) IsAtBudget(group uint32, hash uint64) bool {
	return t.BudgetRoomOfKey(group, hash, t.owner.NowMs()) == 0
}

// countBudgeted must be called with -1 before the budgets of a group change, and with 1 afterwards.
func (t *Table) countBudgeted(group uint32, delta int) {
	if t.HasBudgets(group) {
		t.numBudgeted += delta
	}
}

// NoteLeased must be called after a message of cursor ci has been leased at atMs, and again if it joins a key
// queue only afterwards.
func (t *Table) NoteLeased(ci uint32, offset uint64, atMs int64) {
	if t.numBudgeted == 0 {
		return
	}
	id := bookings.ID{Group: t.subs[t.cursors.At(ci).sub].group}
	if l := t.QueueOf(ci, offset); l != 0 {
		_, id.Key = t.KeyOf(l)
	}
	t.Bookings.JobStarted(id, t.placeOf(ci, offset), atMs)
}

// NoteUnleased must be called when the lease of a message of cursor ci ends, while it still counts as leased.
func (t *Table) NoteUnleased(ci uint32, offset uint64) {
	if t.Bookings.HasClaims() {
		t.Bookings.JobStopped(t.placeOf(ci, offset))
	}
}

func (t *Table) placeOf(ci uint32, offset uint64) codec.JobPlace {
	c := t.cursors.At(ci)
	return codec.JobPlace{Sub: t.subs[c.sub].id, Queue: c.queue, Offset: offset}
}

// bookingsOwner implements bookings.Owner.
type bookingsOwner struct{ t *Table }

func (o bookingsOwner) NowMs() int64 { return o.t.owner.NowMs() }

func (o bookingsOwner) BudgetOf(id bookings.ID) bookings.Budget {
	return o.t.BudgetOf(id.Group, id.Key)
}

func (o bookingsOwner) Changed(id bookings.ID) {
	t := o.t
	if id.Key != wholeGroup {
		if k := t.keys.Find(id.Group, id.Key); k != 0 {
			t.refreshKey(k)
		}
	} else if room, _ := t.BudgetRoom(id.Group, t.owner.NowMs()); room > 0 {
		for _, slot := range t.owner.Subs(id.Group) {
			t.owner.RateOpened(slot)
		}
	}
}
