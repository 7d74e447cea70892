package bookings

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/window"
)

// numSizes is how many of the latest bookings the estimate considers.
const numSizes = 8

// account is what a group or a key has booked, and what its jobs claim. A key has one until its bookings no longer
// count and its claims have ended. A group keeps its account, because its estimate serves new keys.
type account struct {
	timer // when another job may start
	id    ID

	// booked has the units at the times of their bookings, and not at the ends of their periods. Its readers look one
	// period back instead, so a new period applies at once.
	booked   window.Window
	sizes    [numSizes]uint32 // of the latest bookings, newest first
	latestMs int64            // of the latest record that has added to the account; 0 if it has only claims

	// The remaining fields are derived.
	waiting       []*claim // oldest first
	numExpected   uint32
	firstEstimate uint32 // applies until the account has sizes
	lapse         lapse
	numSilent     uint32 // in the account of a group: the jobs since its latest booking that have booked nothing
}

// lapse is the timer for the removal of a key's account.
type lapse struct {
	timer
	id ID
}

func (a *account) room(b Budget, nowMs int64) uint32 {
	return uint32(a.booked.Room(uint64(b.Units), nowMs-b.countsMs()))
}

// fitsAtMs returns the time from which units fit into the budget, or never.
func (a *account) fitsAtMs(units uint64, b Budget) int64 {
	if units > uint64(b.Units) {
		return never
	}
	if bookedMs := a.booked.FitsAtMs(units, uint64(b.Units)); bookedMs != 0 {
		return bookedMs + b.countsMs()
	}
	return 0
}

// estimate returns the units that a job is expected to book, or 0 if nothing is known. It is the largest of the latest
// bookings. Only the newest counts for more than half of the budget, because each start would otherwise wait for nearly
// a whole period until one huge booking is forgotten.
func (a *account) estimate(b Budget) uint32 {
	estimate := max(a.sizes[0], min(slices.Max(a.sizes[:]), b.Units/2))
	return min(cmp.Or(estimate, a.firstEstimate), b.Units)
}

// open returns an account, and creates it if necessary. The caller must refresh it.
func (t *Table) open(id ID) *account {
	if t.accounts[id] == nil {
		if t.accounts == nil {
			t.accounts = map[ID]*account{}
		}
		estimate := t.estimateForNewKey(id, t.owner.BudgetOf(id))
		t.accounts[id] = &account{id: id, firstEstimate: estimate, lapse: lapse{id: id}}
	}
	return t.accounts[id]
}

func (t *Table) remove(a *account) {
	t.accountTimers.cancel(a)
	t.lapseTimers.cancel(&a.lapse)
	if delete(t.accounts, a.id); len(t.accounts) == 0 {
		t.accounts = nil // an empty map keeps its memory
	}
}

// Apply applies a BOOKING record, and reports whether its operation is known.
func (t *Table) Apply(r *codec.Booking) (ok bool) {
	id := ID{r.Group, r.Key}
	switch r.Op {
	case codec.BookingMade, codec.BookingWithdrawn:
		t.add(id, r)
		t.endClaims(r.Job, (*claim).isExpectation)
	case codec.BookingRaised:
		t.add(id, r)
	case codec.BookingLowered:
		for _, id := range id.withGroup() {
			if a, b := t.accounts[id], t.owner.BudgetOf(id); a != nil && b.IsSet() {
				t.store(a, a.booked.RefundAt(uint64(r.Units), r.AtMs, b.countsMs()), a.latestMs)
				t.refresh(a)
			}
		}
	case codec.BookingsLapsed:
		if a := t.accounts[id]; a != nil {
			t.clear(a)
			t.refresh(a)
		}
	default:
		return false
	}
	return true
}

// add adds the units of a record to the accounts of a key and its group, and its size to their estimates.
func (t *Table) add(id ID, r *codec.Booking) {
	for _, id := range id.withGroup() {
		b := t.owner.BudgetOf(id)
		if !b.IsSet() && id.Key != 0 {
			continue
		}
		a := t.open(id)
		booked := a.booked
		if b.IsSet() && r.Op != codec.BookingWithdrawn {
			booked = booked.Add(uint64(r.Units), r.AtMs-b.countsMs(), b.countsMs())
		}
		if r.Op != codec.BookingRaised {
			copy(a.sizes[1:], a.sizes[:])
			a.sizes[0], a.numSilent = r.Units, 0
		}
		t.store(a, booked, max(a.latestMs, r.AtMs))
		t.refresh(a)
	}
}

func (t *Table) clear(a *account) {
	t.store(a, nil, 0)
	a.firstEstimate, a.sizes = a.estimate(t.owner.BudgetOf(a.id)), [numSizes]uint32{}
}

// store replaces the bookings of an account, and counts their memory.
func (t *Table) store(a *account, booked window.Window, latestMs int64) {
	before := a.bytes()
	a.booked, a.latestMs = booked, latestMs
	t.bytes += a.bytes() - before
	if t.groupBytes[a.id.Group] += a.bytes() - before; t.groupBytes[a.id.Group] == 0 {
		delete(t.groupBytes, a.id.Group)
	}
}

// These are the approximate bytes of memory that an account takes apart from its bookings, and that each entry of those
// takes. They exceed the sizes in a snapshot.
const accountBytes, entryBytes = 256, 16

func (a *account) bytes() int {
	if a.latestMs == 0 {
		return 0
	}
	return accountBytes + len(a.booked)*entryBytes
}

// Bytes returns the approximate memory of all accounts, which is also an upper bound of the size of their rows.
func (t *Table) Bytes() int { return t.bytes }

// BytesOf returns a group's part of Bytes.
func (t *Table) BytesOf(group uint32) int { return t.groupBytes[group] }

// refresh must follow every change of an account. It sets the account's timers or removes it, and tells the owner.
func (t *Table) refresh(a *account) {
	defer t.owner.Changed(a.id)
	if a.latestMs == 0 && len(a.waiting) == 0 && a.numExpected == 0 {
		t.remove(a)
		return
	}
	b, nowMs, atMs := t.owner.BudgetOf(a.id), t.owner.NowMs(), never
	if b.IsSet() && len(a.waiting) == 0 {
		needed := max(uint64(a.estimate(b))*uint64(a.numExpected+1), 1)
		if startMs := a.fitsAtMs(needed, b); startMs > nowMs {
			atMs = startMs
		}
	}
	t.accountTimers.set(a, atMs)
	if a.id.Key == 0 || a.latestMs == 0 {
		t.lapseTimers.cancel(&a.lapse)
	} else {
		t.lapseTimers.set(&a.lapse, a.latestMs+b.countsMs())
	}
}

// lapsedRetryMs is the time after which Lapsed returns a record again if the caller has not applied it.
const lapsedRetryMs = 1000

// Lapsed returns the records that remove the accounts of up to limit keys whose bookings no longer count. That takes a
// record, so that all nodes remove an account at the same place in the log.
func (t *Table) Lapsed(limit int) (list []codec.Booking) {
	for nowMs := t.owner.NowMs(); len(list) < limit && t.lapseTimers.nextMs() <= nowMs; {
		due := t.lapseTimers[0]
		list = append(list, codec.Booking{Op: codec.BookingsLapsed, Group: due.id.Group, Key: due.id.Key})
		t.lapseTimers.set(due, nowMs+lapsedRetryMs)
	}
	return list
}

// accountsWhere returns the accounts that match, sorted so that runs with the same seed are identical.
func (t *Table) accountsWhere(match func(*account) bool) (list []*account) {
	for _, a := range t.accounts {
		if match(a) {
			list = append(list, a)
		}
	}
	slices.SortFunc(list, func(a, b *account) int { return a.id.compare(b.id) })
	return list
}

func (id ID) compare(other ID) int {
	return cmp.Or(cmp.Compare(id.Group, other.Group), cmp.Compare(id.Key, other.Key))
}
