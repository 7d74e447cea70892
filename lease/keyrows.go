package lease

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/slab"
)

// This file writes, loads, hashes and audits the state of ordering and limits by key.

// keysView is the part of a View that holds the frozen key state.
type keysView struct {
	cursorKeys *slab.Slab[cursorKeys]
	keyQueues  *slab.Slab[keyQueue]
	keys       *slab.Slab[activeKey]
	keyMembers *slab.Slab[keyMember]
	holds      *slab.Slab[codec.KeyHold]
	limits     []codec.KeyRate // limits of individual keys, sorted by group and key
	grantedMs  int64

	membersByCursor map[uint32][]uint32 // indexes into keyMembers; built on first use
}

func (t *Table) freezeKeys() keysView {
	return keysView{
		cursorKeys: t.cursorKeys.Freeze(), keyQueues: t.keyQueues.Freeze(), keys: t.keys.rows.Freeze(),
		keyMembers: t.keyMembers.rows.Freeze(),
		holds:      t.holds.rows.Freeze(), limits: t.keyLimitRecords(), grantedMs: t.grantedMs,
	}
}

func (t *Table) thawKeys() {
	t.cursorKeys.Thaw()
	t.keyQueues.Thaw()
	t.keys.rows.Thaw()
	t.keyMembers.rows.Thaw()
	t.holds.rows.Thaw()
}

// keyLimitRecords returns the limits of individual keys as records, sorted by group and key. PeriodMs is 0 for a second.
func (t *Table) keyLimitRecords() []codec.KeyRate {
	list := make([]codec.KeyRate, 0, t.keyLimits)
	for _, group := range slices.Sorted(maps.Keys(t.keyedGroups)) {
		from := len(list)
		for _, own := range t.keyedGroups[group].own {
			list = append(list, codec.KeyRate{PeriodMs: own.PeriodMs, KeyLimit: codec.KeyLimit{
				Op: codec.OpUpdate, Group: group, Running: own.Running, PerSecond: own.Starts, Key: []byte(own.name),
			}})
		}
		slices.SortFunc(list[from:], func(a, b codec.KeyRate) int { return slices.Compare(a.Key, b.Key) })
	}
	return list
}

// pendingStarts returns the next start of each key whose rate can still delay a message, sorted by group and key hash.
// It always includes the next start of a whole group, because the group's rate may be lowered.
func pendingStarts(keys *slab.Slab[activeKey], grantedMs int64) []codec.KeyStartRow {
	list := make([]codec.KeyStartRow, 0, keys.Len())
	for i := uint32(1); i < keys.End(); i++ {
		if k := keys.At(i); keys.Used(i) && (k.hash == wholeGroup || k.nextUs > max(grantedMs*1000-slackUs, 0)) {
			list = append(list, codec.KeyStartRow{Group: k.group, Key: k.hash, NextUs: k.nextUs})
		}
	}
	slices.SortFunc(list, func(a, b codec.KeyStartRow) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Key, b.Key))
	})
	return list
}

// keyLimits writes the limits of individual keys.
func (w *rowWriter) keyLimits() {
	for i := range w.v.limits {
		if r := &w.v.limits[i]; r.PeriodMs != 0 {
			w.row(codec.RowKeyRate, r.Append(w.buf))
		} else {
			w.row(codec.RowKeyLimit, r.KeyLimit.Append(w.buf))
		}
	}
}

// keyStarts writes the earliest next start of each rate-limited key.
func (w *rowWriter) keyStarts() {
	for _, row := range pendingStarts(w.v.keys, w.v.grantedMs) {
		w.row(codec.RowKeyStart, row.Append(w.buf))
	}
}

// keys writes the key of each message of cursor ci that has one: first the ready messages in list order, then the other
// entries, and then the blocked messages.
func (w *rowWriter) keys(ci uint32) {
	c := w.v.cursors.At(ci)
	if c.keys == 0 {
		return
	}
	if w.v.membersByCursor == nil {
		w.v.membersByCursor = map[uint32][]uint32{}
		for i := uint32(1); i < w.v.keyMembers.End(); i++ {
			if w.v.keyMembers.Used(i) {
				w.v.membersByCursor[w.v.keyMembers.At(i).cursor] = append(w.v.membersByCursor[w.v.keyMembers.At(i).cursor], i)
			}
		}
	}
	var row codec.KeysRow
	add := func(offset uint64, l uint32) bool {
		row.Messages = append(row.Messages,
			codec.KeyedMessage{Offset: offset, Key: w.v.keys.At(w.v.keyQueues.At(l).key).hash})
		if len(row.Messages) == codec.MaxKeysRow {
			w.row(codec.RowKeys, row.Append(w.buf))
			row.Messages = row.Messages[:0]
		}
		return w.err == nil
	}
	keys := w.v.cursorKeys.At(c.keys)
	for l := keys.firstQueue; l != 0; l = w.v.keyQueues.At(l).next {
		for i := w.v.keyQueues.At(l).ready.head; i != 0; i = w.v.entries.At(i).next {
			add(w.v.entries.At(i).offset, l)
		}
	}
	for _, i := range w.v.membersByCursor[ci] {
		m := w.v.keyMembers.At(i)
		if e := w.v.entries.At(w.v.index.Get(ci, &c.entries, m.offset)); e.state != requeued || !e.ready {
			add(m.offset, m.keyQueue)
		}
	}
	w.v.index.Walk(&keys.blocked, add)
	if len(row.Messages) > 0 {
		w.row(codec.RowKeys, row.Append(w.buf))
	}
}

// keyRow loads a row of kind RowKeys, RowKeyLimit, RowKeyRate, RowKeyStart or RowKeyHolds.
func (l *Loader) keyRow(kind codec.RowKind, b []byte) error {
	t := l.t
	switch kind {
	case codec.RowKeyLimit, codec.RowKeyRate:
		var r codec.KeyRate
		decode := r.Decode
		if kind == codec.RowKeyLimit {
			decode = r.KeyLimit.Decode
		}
		if err := decode(b); err != nil {
			return err
		}
		before := t.violations
		if t.ApplyKeyLimit(&r.KeyLimit, r.PeriodMs, 0); t.violations != before {
			return fmt.Errorf("invalid limit row for key %q of group %d", r.Key, r.Group)
		}
		return nil
	case codec.RowKeyStart:
		var r codec.KeyStartRow
		if err := r.Decode(b); err != nil {
			return err
		}
		t.ApplyKeyStart(&r)
		return nil
	case codec.RowKeyHolds:
		var r codec.KeyHolds
		if err := r.Decode(b); err != nil {
			return err
		}
		if slices.ContainsFunc(r.Holds, func(h codec.KeyHold) bool { return h.UntilMs == 0 }) {
			return fmt.Errorf("a key hold has no end time")
		}
		t.ApplyKeyHolds(&r)
		return nil
	}
	var r codec.KeysRow
	if err := r.Decode(b); err != nil {
		return err
	}
	for _, m := range r.Messages {
		if l.cursor == 0 || m.Key == 0 {
			return fmt.Errorf("offset %d has key hash %d, which is zero or precedes every cursor", m.Offset, m.Key)
		}
		c := t.cursors.At(l.cursor)
		i := t.index.Get(l.cursor, &c.entries, m.Offset)
		switch {
		case i != 0 && t.entries.At(i).state != finished && t.keyQueueOf(i) == 0:
			t.joinKey(i, m.Key)
			t.noteLoadedLease(i)
		case i == 0 && m.Offset >= c.start && m.Offset < c.next && !t.isBlocked(l.cursor, m.Offset):
			t.block(l.cursor, m.Offset, m.Key)
			l.unfinishedBelow++
		default:
			return fmt.Errorf("offset %d has a key, but is finished, out of range or listed twice", m.Offset)
		}
	}
	return nil
}

// hashKeys passes all key state that is not derived to put, in a deterministic order.
func (t *Table) hashKeys(put func(...uint64)) {
	for _, slot := range t.Subs() {
		for _, ci := range t.queues[slot] {
			c := t.cursors.At(ci)
			if c.keys == 0 || t.cursorKeys.At(c.keys).firstQueue == 0 {
				continue
			}
			put(uint64(t.subs.At(slot).id), uint64(c.queue))
			keyOf := func(l uint32) uint64 { return t.keys.rows.At(t.keyQueues.At(l).key).hash }
			t.index.Walk(&c.entries, func(offset uint64, i uint32) bool {
				if l := t.keyQueueOf(i); l != 0 {
					put(offset, keyOf(l))
				}
				return true
			})
			t.index.Walk(&t.cursorKeys.At(c.keys).blocked, func(offset uint64, l uint32) bool {
				put(offset, keyOf(l))
				return true
			})
		}
	}
	for _, start := range pendingStarts(t.keys.rows, t.grantedMs) {
		put(uint64(start.Group), start.Key, uint64(start.NextUs))
	}
	for _, h := range sortedHolds(t.holds.rows) {
		put(h.Session, h.Token, uint64(h.Queue), h.Offset, uint64(h.Group), h.Key, uint64(h.UntilMs))
	}
	for _, own := range t.keyLimitRecords() {
		put(uint64(own.Group), codec.TagHash(string(own.Key)), uint64(own.Running)<<32|uint64(own.PerSecond))
		if own.PeriodMs != 0 {
			put(uint64(own.PeriodMs))
		}
	}
}

// auditKeys recomputes the counters and links of all keyQueues, and checks that the right ones are open.
func (t *Table) auditKeys() error {
	members, blocked := 0, 0
	for _, slot := range t.Subs() {
		for q, ci := range t.queues[slot] {
			n, p, err := t.auditCursorKeys(ci)
			if err != nil {
				return fmt.Errorf("subscription %d queue %d: %w", t.subs.At(slot).id, q, err)
			}
			members, blocked = members+n, blocked+p
		}
	}
	if blocked != t.blocked {
		return fmt.Errorf("found %d blocked messages, but the counter is %d", blocked, t.blocked)
	}
	if len(t.garbage.subs) == 0 && members != t.keyMembers.rows.Len() {
		return fmt.Errorf("found %d entries with a key, but there are %d key members", members, t.keyMembers.rows.Len())
	}
	return nil
}

func (t *Table) auditCursorKeys(ci uint32) (members, blocked int, err error) {
	c := t.cursors.At(ci)
	if c.keys == 0 {
		return 0, 0, nil
	}
	keys := t.cursorKeys.At(c.keys)
	type counts struct{ leased, requeued, ready, dead, blocked uint32 }
	found := map[uint32]*counts{}
	of := func(l uint32) *counts {
		if found[l] == nil {
			found[l] = new(counts)
		}
		return found[l]
	}
	t.index.Walk(&c.entries, func(_ uint64, i uint32) bool {
		l := t.keyQueueOf(i)
		if l == 0 {
			return true
		}
		members++
		switch e := t.entries.At(i); {
		case e.state == leased:
			of(l).leased++
		case e.state == requeued:
			of(l).requeued++
			if e.ready {
				of(l).ready++
			}
		case e.state == dead:
			of(l).dead++
		default:
			err = fmt.Errorf("offset %d has a key, but is in state %d", e.offset, e.state)
		}
		return err == nil
	})
	t.index.Walk(&keys.blocked, func(_ uint64, l uint32) bool {
		of(l).blocked++
		blocked++
		return true
	})
	if err != nil {
		return members, blocked, err
	}
	var ready, stopped, queues uint32
	for l := keys.firstQueue; l != 0; l = t.keyQueues.At(l).next {
		x := t.keyQueues.At(l)
		if got := (counts{x.leased, x.requeued, x.ready.count, x.dead, x.blocked}); x.cursor != ci || found[l] == nil ||
			got != *found[l] {
			return members, blocked, fmt.Errorf("key %x has the counters %+v, but its messages add up to %+v",
				t.keys.rows.At(x.key).hash, got, found[l])
		}
		if err := t.auditList(&x.ready, func(e *entry) bool { return e.ready && e.cursor == ci }); err != nil {
			return members, blocked, err
		}
		chain, last := uint32(0), uint64(0)
		for offset, more := x.head, x.chainLen > 0; more; {
			if last = offset; !t.isBlocked(ci, offset) && chain == 0 {
				return members, blocked, fmt.Errorf("offset %d is first in a chain of blocked messages, but is not blocked",
					offset)
			}
			chain++
			offset, more = nextInChain(&t.index, t.farLinks, ci, keys, offset)
		}
		if chain != x.chainLen || chain > 0 && last != x.tail {
			return members, blocked, fmt.Errorf("key %x has a chain of %d messages, with counter %d; it ends at offset %d, with tail %d",
				t.keys.rows.At(x.key).hash, chain, x.chainLen, last, x.tail)
		}
		room, _ := t.roomOfKey(x.key, t.wheel.Now())
		// If a key's next start became due after the last tick, its keyQueue opens only at the next tick.
		if x.open && !x.hasMessages() ||
			t.recheckKeysBelow <= 1 && x.hasMessages() && room > 0 && !x.open && t.keys.rows.At(x.key).nextUs == 0 ||
			x.stopped != (x.hasMessages() && !x.open) {
			return members, blocked, fmt.Errorf("key %x has inconsistent flags: open %t, stopped %t, room %d, has messages %t",
				t.keys.rows.At(x.key).hash, x.open, x.stopped, room, x.hasMessages())
		}
		if x.stopped {
			stopped++
		}
		ready += x.ready.count
		queues++
	}
	open := uint32(0)
	for l := keys.firstOpen; l != 0; l = t.keyQueues.At(l).nextOpen {
		if open++; !t.keyQueues.At(l).open || open > queues {
			return members, blocked, fmt.Errorf("the list of open keys has a cycle or a key that is not open")
		}
	}
	if err := t.auditOpenOrder(ci); err != nil {
		return members, blocked, err
	}
	if open != keys.nOpen {
		return members, blocked, fmt.Errorf("found %d open keys, but the counter is %d", open, keys.nOpen)
	}
	if ready != keys.nReady || stopped != keys.nStopped || blocked != int(keys.nBlocked) || int(queues) != len(found) {
		return members, blocked, fmt.Errorf("found/stored: ready %d/%d, stopped %d/%d, blocked %d/%d, queues %d/%d",
			ready, keys.nReady, stopped, keys.nStopped, blocked, keys.nBlocked, len(found), queues)
	}
	return members, blocked, nil
}
