package bookings

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/window"
)

// View is a frozen copy of the stored part of all accounts, which another goroutine may read.
type View []storedAccount

type storedAccount struct {
	id       ID
	booked   window.Window
	sizes    [numSizes]uint32
	latestMs int64
}

// Freeze returns a view of the current state.
func (t *Table) Freeze() View {
	v := make(View, 0, len(t.accounts))
	for _, a := range t.accounts {
		if a.latestMs != 0 {
			v = append(v, storedAccount{a.id, a.booked, a.sizes, a.latestMs})
		}
	}
	return v
}

// Rows returns the snapshot rows, sorted by group and key.
func (v View) Rows() []codec.AccountRow {
	rows := make([]codec.AccountRow, 0, len(v))
	byID := func(a, b storedAccount) int { return a.id.compare(b.id) }
	for _, a := range slices.SortedFunc(slices.Values(v), byID) {
		row := codec.AccountRow{Group: a.id.Group, Key: a.id.Key, LatestMs: a.latestMs}
		row.Sizes = slices.DeleteFunc(a.sizes[:], func(size uint32) bool { return size == 0 })
		for _, e := range a.booked {
			row.Booked = append(row.Booked, codec.BookedUnits{AtMs: e.UntilMs, Units: e.Units})
		}
		rows = append(rows, row)
	}
	return rows
}

// Load applies a snapshot row, and reports whether it is valid.
func (t *Table) Load(r *codec.AccountRow) (ok bool) {
	if r.LatestMs <= 0 || len(r.Sizes) > numSizes {
		return false
	}
	var booked window.Window
	for _, b := range r.Booked {
		booked = append(booked, window.Entry{UntilMs: b.AtMs, Units: b.Units})
	}
	a := t.open(ID{r.Group, r.Key})
	copy(a.sizes[:], r.Sizes)
	t.store(a, booked, r.LatestMs)
	t.refresh(a)
	return true
}

// Hash passes the stored part of all accounts to put, in a deterministic order.
func (t *Table) Hash(put func(...uint64)) {
	for _, row := range t.Freeze().Rows() {
		put(uint64(row.Group), row.Key, uint64(row.LatestMs))
		for _, size := range row.Sizes {
			put(uint64(size))
		}
		for _, b := range row.Booked {
			put(uint64(b.AtMs), b.Units)
		}
	}
}
