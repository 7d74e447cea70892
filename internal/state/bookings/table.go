// Package bookings keeps the budgets of groups and keys. It decides whether a budget covers a booking, and how many
// jobs may start under it.
//
// An account holds what a group or a key has booked recently (account.go). Only BOOKING records change that part, so it
// is the same on all nodes of a cluster. A claim says that a leased job waits for units, or is expected to book some
// (claims.go). Claims are not stored: each ends with its lease, or lapses within seconds, and the clients of a new
// leader make theirs again.
//
// These invariants hold:
//
//   - Ask allows a booking only if it fits into both budgets, together with all that has been booked in the last period
//     and all bookings that have waited longer.
//   - A booking that waits for its key's budget has no claim on the group's, so it delays no other key.
//   - Owner.Changed follows each change of the result of Starts, except for a key that has no account.
//
// The package has no locks and reads no clock.
package bookings

import (
	"math"

	"github.com/leasemq/leasemq/codec"
)

// Unlimited is the result of Starts if a budget does not limit them.
const Unlimited = math.MaxUint32

// Budget allows Units to be booked in any window of PeriodMs. The zero value is no budget.
type Budget struct{ Units, PeriodMs uint32 }

// IsSet reports whether b limits anything.
func (b Budget) IsSet() bool { return b.Units != 0 }

// maxMarginMs bounds the margin of countsMs.
const maxMarginMs = 1000

// countsMs returns for how long a booking counts. A provider counts a call from its arrival, which is later than its
// booking, so the period has a margin.
func (b Budget) countsMs() int64 { return int64(b.PeriodMs) + min(int64(b.PeriodMs)/20, maxMarginMs) }

// ID names the budget of a key, or of the whole group if Key is 0.
type ID struct {
	Group uint32
	Key   uint64
}

func (id ID) wholeGroup() ID { return ID{Group: id.Group} }

// withGroup returns the budgets that apply to a job with the key of id, that of the key first.
func (id ID) withGroup() []ID {
	ids := []ID{id, id.wholeGroup()}
	if id.Key == 0 {
		return ids[1:]
	}
	return ids
}

// Owner is what a Table needs from the table of keys.
type Owner interface {
	// NowMs returns the lease clock at the latest tick.
	NowMs() int64
	// BudgetOf returns a budget. The owner calls Table.BudgetChanged or GroupChanged when the result changes.
	BudgetOf(ID) Budget
	// Changed is called when the result of Starts may have changed. It may read the Table.
	Changed(ID)
}

// Table holds the accounts and claims of all groups. It is not safe for concurrent use.
type Table struct {
	owner    Owner
	accounts map[ID]*account
	claims   map[codec.JobPlace][]*claim

	accountTimers timers[*account]
	claimTimers   timers[*claim]
	lapseTimers   timers[*lapse]

	bytes      int // see Bytes
	groupBytes map[uint32]int
}

// New returns an empty table.
func New(owner Owner) *Table { return &Table{owner: owner, groupBytes: map[uint32]int{}} }

// Applies reports whether a job with the key of id is under any budget.
func (t *Table) Applies(id ID) bool {
	return t.owner.BudgetOf(id).IsSet() || t.owner.BudgetOf(id.wholeGroup()).IsSet()
}

// Has reports whether a key has an account.
func (t *Table) Has(id ID) bool { return t.accounts[id] != nil }

// Starts returns how many more jobs may start under one budget at nowMs, or Unlimited.
//
// None may start while a booking waits. Otherwise as many may start as the rest of the budget covers, if each job that
// has not booked yet needs the estimate. A job that started without such cover would only occupy a handler.
func (t *Table) Starts(id ID, nowMs int64) uint32 {
	b := t.owner.BudgetOf(id)
	if !b.IsSet() {
		return Unlimited
	}
	a := t.accounts[id]
	if a == nil {
		a = &account{firstEstimate: t.estimateForNewKey(id, b)}
	}
	room, estimate := a.room(b, nowMs), a.estimate(b)
	switch {
	case len(a.waiting) > 0, room == 0:
		return 0
	case estimate == 0:
		return Unlimited
	}
	covered := room / estimate
	return covered - min(covered, a.numExpected)
}

// estimateForNewKey returns the estimate for a key that has not booked recently, which is that of its group.
func (t *Table) estimateForNewKey(id ID, b Budget) uint32 {
	if ofGroup := t.accounts[id.wholeGroup()]; ofGroup != nil {
		return ofGroup.estimate(b)
	}
	return 0
}

// Usage describes the state of one budget.
type Usage struct {
	Units   uint64 // booked in the last period; debts can make it exceed the budget
	Waiting int    // bookings that wait
}

// UsageOf returns the state of a budget at nowMs.
func (t *Table) UsageOf(id ID, nowMs int64) Usage {
	a, b := t.accounts[id], t.owner.BudgetOf(id)
	if a == nil || !b.IsSet() {
		return Usage{}
	}
	return Usage{math.MaxUint64 - a.booked.Room(math.MaxUint64, nowMs-b.countsMs()), len(a.waiting)}
}

// BudgetChanged must be called after the budget of one key has changed.
func (t *Table) BudgetChanged(id ID) {
	if a := t.accounts[id]; a != nil {
		t.refresh(a)
	}
}

// GroupChanged must be called after the budget of a group, or the one that it gives to each key, has changed.
func (t *Table) GroupChanged(group uint32) {
	for _, a := range t.accountsWhere(func(a *account) bool { return a.id.Group == group }) {
		t.refresh(a)
	}
	t.owner.Changed(ID{Group: group})
}

// DropGroup removes the accounts and claims of a deleted group.
func (t *Table) DropGroup(group uint32) {
	for _, a := range t.accountsWhere(func(a *account) bool { return a.id.Group == group }) {
		t.clear(a)
		t.remove(a)
	}
	for job, claims := range t.claims {
		if claims[0].account.id.Group == group {
			for _, c := range claims {
				t.claimTimers.cancel(c)
			}
			delete(t.claims, job)
		}
	}
}

// NextTimer returns the time at which Advance or Lapsed has work. ok is false if no timer is set.
func (t *Table) NextTimer() (atMs int64, ok bool) {
	atMs = min(t.accountTimers.nextMs(), t.claimTimers.nextMs(), t.lapseTimers.nextMs())
	return atMs, atMs != never
}

// Advance runs up to limit timers that are due at Owner.NowMs, and reports whether more are due.
func (t *Table) Advance(limit int) (more bool) {
	for nowMs := t.owner.NowMs(); limit > 0; limit-- {
		switch {
		case t.claimTimers.nextMs() <= nowMs:
			t.lapseClaim(t.claimTimers[0])
		case t.accountTimers.nextMs() <= nowMs:
			t.refresh(t.accountTimers[0])
		default:
			return false
		}
	}
	return true
}
