package keytable

import (
	"cmp"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/radix"
	"github.com/leasemq/leasemq/internal/container/slab"
	"github.com/leasemq/leasemq/internal/state/bookings"
)

// View is a frozen copy of a Table, from which another goroutine can write a snapshot.
type View struct {
	// Limits has the limits of individual keys, sorted by group and key. PeriodMs is 0 for a second.
	Limits []codec.KeyRate
	// Overrides has those limits and pauses that a KEY_OVERRIDE record has set, in the same order.
	Overrides []codec.KeyOverride
	// Accounts has the recent bookings of groups and keys.
	Accounts bookings.View

	cursors    *slab.Slab[cursor]
	keyQueues  *slab.Slab[keyQueue]
	keys       *slab.Slab[activeKey]
	keyMembers *slab.Slab[keyMember]
	holds      *slab.Slab[codec.KeyHold]
	index      radix.Index
	windows    frozenWindows
	grantedMs  int64

	membersByCursor map[uint32][]uint32 // indexes into keyMembers; built on first use
}

// Freeze returns a view of the current state. The view is valid until Thaw, and only one can exist at a time.
func (t *Table) Freeze() *View {
	limits, overrides := t.keyLimitRecords()
	return &View{
		Limits: limits, Overrides: overrides, cursors: t.cursors.Freeze(), keyQueues: t.keyQueues.Freeze(),
		keys: t.keys.Rows.Freeze(), keyMembers: t.keyMembers.Rows.Freeze(), holds: t.holds.rows.Freeze(),
		index: t.index.Freeze(), windows: t.freezeWindows(), grantedMs: t.grantedMs, Accounts: t.Bookings.Freeze(),
	}
}

// Thaw releases the view that Freeze returned.
func (t *Table) Thaw() {
	t.cursors.Thaw()
	t.keyQueues.Thaw()
	t.keys.Rows.Thaw()
	t.keyMembers.Rows.Thaw()
	t.holds.rows.Thaw()
	t.index.Thaw()
}

// Starts returns the next start of each key whose rate can still delay a message, and of each group with a rate.
func (v *View) Starts() []codec.KeyStartRow { return pendingStarts(v.keys, v.grantedMs) }

// Windows returns the recent starts of the rates that allow a burst.
func (v *View) Windows() []codec.KeyWindowRow { return v.windows.rows(v.grantedMs) }

// Holds returns all holds.
func (v *View) Holds() []codec.KeyHold { return sortedHolds(v.holds) }

func (v *View) hashOf(l uint32) uint64 { return v.keys.At(v.keyQueues.At(l).key).hash }

// EachReadyList calls visit for each key of cursor ci, with the id of its first ready message or 0.
func (v *View) EachReadyList(ci uint32, visit func(first uint32, hash uint64)) {
	for l := v.cursors.At(ci).firstQueue; l != 0; l = v.keyQueues.At(l).next {
		visit(v.keyQueues.At(l).ready.head, v.hashOf(l))
	}
}

// EachMember calls visit for each message of cursor ci that has joined a key queue.
func (v *View) EachMember(ci uint32, visit func(offset, hash uint64)) {
	if v.membersByCursor == nil {
		v.membersByCursor = map[uint32][]uint32{}
		for i := uint32(1); i < v.keyMembers.End(); i++ {
			if v.keyMembers.Used(i) {
				of := v.keyMembers.At(i).cursor
				v.membersByCursor[of] = append(v.membersByCursor[of], i)
			}
		}
	}
	for _, i := range v.membersByCursor[ci] {
		m := v.keyMembers.At(i)
		visit(m.offset, v.hashOf(m.keyQueue))
	}
}

// EachBlocked calls visit for the blocked messages of cursor ci in offset order, until visit returns false.
func (v *View) EachBlocked(ci uint32, visit func(offset, hash uint64) bool) {
	v.index.Walk(&v.cursors.At(ci).blocked, func(offset uint64, l uint32) bool { return visit(offset, v.hashOf(l)) })
}

// keyLimitRecords returns the limits and pauses of individual keys as the records that have set them, sorted by group
// and key.
func (t *Table) keyLimitRecords() (limits []codec.KeyRate, overrides []codec.KeyOverride) {
	for _, group := range slices.Sorted(maps.Keys(t.keyedGroups)) {
		list := t.OwnLimits(group)
		slices.SortFunc(list, func(a, b OwnLimit) int { return cmp.Compare(a.Key, b.Key) })
		for _, own := range list {
			if !own.fromKeyLimit {
				overrides = append(overrides, own.Record(group))
				continue
			}
			limits = append(limits, codec.KeyRate{PeriodMs: own.PeriodMs, KeyLimit: codec.KeyLimit{
				Op: codec.OpUpdate, Group: group, Running: own.Running, PerSecond: own.Starts, Key: []byte(own.Key),
			}})
		}
	}
	return limits, overrides
}

// pendingStarts returns the next start of each key whose rate can still delay a message, sorted by group and key hash.
// It always includes the next start of a whole group, because the group's rate may be lowered.
func pendingStarts(keys *slab.Slab[activeKey], grantedMs int64) []codec.KeyStartRow {
	list := make([]codec.KeyStartRow, 0, keys.Len())
	for i := uint32(1); i < keys.End(); i++ {
		if k := keys.At(i); keys.Used(i) && (k.hash == wholeGroup || delaysStartsAfter(grantedMs, k.nextUs)) {
			list = append(list, codec.KeyStartRow{Group: k.group, Key: k.hash, NextUs: k.nextUs})
		}
	}
	slices.SortFunc(list, func(a, b codec.KeyStartRow) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Key, b.Key))
	})
	return list
}

// Hash passes the next starts, the holds and the limits of individual keys to put, in a deterministic order. The owner
// hashes the keys of messages.
func (t *Table) Hash(put func(...uint64)) {
	for _, start := range pendingStarts(t.keys.Rows, t.grantedMs) {
		put(uint64(start.Group), start.Key, uint64(start.NextUs))
	}
	for _, row := range t.freezeWindows().rows(t.grantedMs) {
		put(uint64(row.Group), row.Key, uint64(row.SinceMs))
		for _, s := range row.Starts {
			put(uint64(s.UntilMs), s.Units)
		}
	}
	for _, h := range sortedHolds(t.holds.rows) {
		put(h.Session, h.Token, uint64(h.Queue), h.Offset, uint64(h.Group), h.Key, uint64(h.UntilMs))
	}
	limits, overrides := t.keyLimitRecords()
	for _, own := range overrides {
		put(uint64(own.Group), codec.TagHash(string(own.Key)), uint64(own.Running)<<32|uint64(own.Starts),
			uint64(own.PeriodMs), own.PauseEndMs, uint64(own.Budget)<<32|uint64(own.BudgetPeriodMs))
	}
	t.Bookings.Hash(put)
	for _, own := range limits {
		put(uint64(own.Group), codec.TagHash(string(own.Key)), uint64(own.Running)<<32|uint64(own.PerSecond))
		if own.PeriodMs != 0 {
			put(uint64(own.PeriodMs))
		}
	}
}

// These are upper bounds of the snapshot bytes that each kind of item takes.
var (
	keysRowBytes  = codec.RowBytes(&codec.KeysRow{})
	keyedBytes    = codec.RowBytes(&codec.KeysRow{Messages: make([]codec.KeyedMessage, 1)}) - keysRowBytes
	limitRowBytes = max(codec.RowBytes(&codec.KeyRate{}), codec.RowBytes(&codec.KeyOverride{}))
	holdRowBytes  = codec.RowBytes(&codec.KeyHolds{Holds: make([]codec.KeyHold, 1)})
	startRowBytes = codec.RowBytes(&codec.KeyStartRow{})

	windowRowBytes = codec.RowBytes(&codec.KeyWindowRow{})
	countedBytes   = codec.RowBytes(&codec.KeyWindowRow{Starts: make([]codec.CountedStarts, 1)}) - windowRowBytes
)

// RowBytes returns an upper bound of the size of the table's snapshot rows. It takes constant time.
func (t *Table) RowBytes() int64 {
	return int64(t.holds.rows.Len())*holdRowBytes + int64(t.cursors.Len())*(keysRowBytes+codec.RowBlockBytes) +
		int64(t.Members()+t.blocked)*keyedBytes +
		int64(len(t.windows)+t.numCountedSince)*windowRowBytes + int64(t.numWindowEntries)*countedBytes +
		int64(t.keyLimits)*limitRowBytes + t.keyLimitBytes + int64(t.keys.Rows.Len())*startRowBytes +
		int64(t.Bookings.Bytes())
}
