package keytable

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/slab"
	"github.com/leasemq/leasemq/internal/container/timingwheel"
)

// keyHolds holds keys on behalf of revoked leases. A lease that is revoked, for example by a reset, a purge or a
// release, ends in the table at once, but its handler needs time to stop. Until then, a hold counts against the key as
// the lease did.
//
// A hold belongs to no subscription, so it outlives the message and its topic. Only KEY_HOLDS records begin and end
// holds. Package broker/internal/leader/keyhold decides when to append them.
type keyHolds struct {
	rows *slab.Slab[codec.KeyHold]

	// Derived from rows.
	bySession map[uint64]map[heldLease]uint32
	perKey    map[groupKey]uint32
	perGroup  map[uint32]int
	wheel     *timingwheel.Wheel
}

// heldLease identifies a lease among those of one session.
type heldLease struct {
	token, offset uint64
	queue         uint16
}

type groupKey struct {
	group uint32
	hash  uint64
}

func newKeyHolds() keyHolds {
	return keyHolds{
		rows: slab.New[codec.KeyHold](), bySession: map[uint64]map[heldLease]uint32{}, perKey: map[groupKey]uint32{},
		perGroup: map[uint32]int{}, wheel: timingwheel.New(0),
	}
}

// ApplyKeyHolds applies a KEY_HOLDS record. It adds or replaces each listed hold, or removes it if its UntilMs is 0.
func (t *Table) ApplyKeyHolds(r *codec.KeyHolds) {
	for _, h := range r.Holds {
		i := t.holds.bySession[h.Session][heldLease{h.Token, h.Offset, h.Queue}]
		if i == 0 && h.UntilMs == 0 {
			t.violate("end of a hold of session %d on offset %d, which does not exist", h.Session, h.Offset)
			continue
		}
		if i != 0 {
			t.holds.remove(i)
		}
		if h.UntilMs != 0 {
			t.holds.add(h)
		} else {
			t.NoteStopped(h.Group, 1)
		}
		if k := t.keys.Find(h.Group, h.Key); k != 0 {
			t.refreshKey(k)
		}
	}
}

func (s *keyHolds) add(h codec.KeyHold) {
	i := s.rows.Alloc()
	*s.rows.Mut(i) = h
	if s.bySession[h.Session] == nil {
		s.bySession[h.Session] = map[heldLease]uint32{}
	}
	s.bySession[h.Session][heldLease{h.Token, h.Offset, h.Queue}] = i
	s.perKey[groupKey{h.Group, h.Key}]++
	s.perGroup[h.Group]++
	s.wheel.Schedule(i, h.UntilMs)
}

func (s *keyHolds) remove(i uint32) {
	h := s.rows.At(i)
	delete(s.bySession[h.Session], heldLease{h.Token, h.Offset, h.Queue})
	if len(s.bySession[h.Session]) == 0 {
		delete(s.bySession, h.Session)
	}
	key := groupKey{h.Group, h.Key}
	if s.perKey[key]--; s.perKey[key] == 0 {
		delete(s.perKey, key)
	}
	if s.perGroup[h.Group]--; s.perGroup[h.Group] == 0 {
		delete(s.perGroup, h.Group)
	}
	s.wheel.Cancel(i)
	s.rows.Free(i)
}

// HasKeyHolds reports whether a session has any hold.
func (t *Table) HasKeyHolds(session uint64) bool { return len(t.holds.bySession[session]) > 0 }

// KeyHoldOf returns the hold that replaced a lease of a session, if there is one.
func (t *Table) KeyHoldOf(session, token uint64, queue uint16, offset uint64) (h codec.KeyHold, ok bool) {
	if i := t.holds.bySession[session][heldLease{token, offset, queue}]; i != 0 {
		return *t.holds.rows.At(i), true
	}
	return h, false
}

// KeyHoldsOf returns the holds of a session.
func (t *Table) KeyHoldsOf(session uint64) (list []codec.KeyHold) {
	for _, i := range t.holds.bySession[session] {
		list = append(list, *t.holds.rows.At(i))
	}
	slices.SortFunc(list, compareHolds)
	return list
}

// DueKeyHolds returns at most limit holds whose time is over at the lease clock nowMs, and reports whether there are
// more. A hold that the caller does not end is returned again later.
func (t *Table) DueKeyHolds(nowMs int64, limit int) (due []codec.KeyHold, more bool) {
	more = t.holds.wheel.Advance(nowMs, limit, func(i uint32) {
		due = append(due, *t.holds.rows.At(i))
		t.holds.wheel.Schedule(i, nowMs+1)
	})
	return due, more
}

func compareHolds(a, b codec.KeyHold) int {
	return cmp.Or(cmp.Compare(a.Session, b.Session), cmp.Compare(a.Token, b.Token),
		cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.Offset, b.Offset))
}

// sortedHolds returns all holds in an order that does not depend on their slots.
func sortedHolds(rows *slab.Slab[codec.KeyHold]) (list []codec.KeyHold) {
	for i := uint32(1); i < rows.End(); i++ {
		if rows.Used(i) {
			list = append(list, *rows.At(i))
		}
	}
	slices.SortFunc(list, compareHolds)
	return list
}
