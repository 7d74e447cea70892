package lease

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/slab"
)

// What snapshots have of order and limits by key.

// keysView is what the table knows of keys, as it was when it was frozen.
type keysView struct {
	lanes     *slab.Slab[lane]
	lines     *slab.Slab[line]
	keys      *slab.Slab[busyKey]
	members   *slab.Slab[member]
	holds     *slab.Slab[codec.KeyHold]
	limits    []codec.KeyLimit // of single keys, by group and name
	grantedMs int64

	ofCursor map[uint32][]uint32 // members by cursor; made when it is needed
}

func (t *Table) freezeKeys() keysView {
	return keysView{
		lanes: t.lanes.Freeze(), lines: t.lines.Freeze(), keys: t.keys.rows.Freeze(), members: t.members.rows.Freeze(),
		holds: t.holds.rows.Freeze(), limits: t.keyLimitRecords(), grantedMs: t.grantedMs,
	}
}

func (t *Table) thawKeys() {
	t.lanes.Thaw()
	t.lines.Thaw()
	t.keys.rows.Thaw()
	t.members.rows.Thaw()
	t.holds.rows.Thaw()
}

// keyLimitRecords are the limits of single keys, by group and name.
func (t *Table) keyLimitRecords() []codec.KeyLimit {
	list := make([]codec.KeyLimit, 0, t.keyLimits)
	for _, group := range slices.Sorted(maps.Keys(t.keyed)) {
		from := len(list)
		for _, own := range t.keyed[group].own {
			list = append(list, codec.KeyLimit{Op: codec.OpUpdate, Group: group, Running: own.Running, PerSecond: own.PerSecond, Key: []byte(own.name)})
		}
		slices.SortFunc(list[from:], func(a, b codec.KeyLimit) int { return slices.Compare(a.Key, b.Key) })
	}
	return list
}

// matteringStarts are the keys whose next start can still put off a message, by group and hash. The start of a whole
// group always can, because its rate may be lowered.
func matteringStarts(keys *slab.Slab[busyKey], grantedMs int64) (list []codec.KeyStartRow) {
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

// keyLimits gives out the limits of single keys.
func (w *rowWriter) keyLimits() {
	for i := range w.v.limits {
		w.row(codec.RowKeyLimit, w.v.limits[i].Append(w.buf))
	}
}

// keyStarts gives out when keys may start again.
func (w *rowWriter) keyStarts() {
	for _, row := range matteringStarts(w.v.keys, w.v.grantedMs) {
		w.row(codec.RowKeyStart, row.Append(w.buf))
	}
}

// keys gives out the messages of a cursor that have keys: those that came back in their order, the others that it knows,
// then those that are parked.
func (w *rowWriter) keys(ci uint32) {
	c := w.v.cursors.At(ci)
	if c.lane == 0 {
		return
	}
	if w.v.ofCursor == nil {
		w.v.ofCursor = map[uint32][]uint32{}
		for i := uint32(1); i < w.v.members.End(); i++ {
			if w.v.members.Used(i) {
				w.v.ofCursor[w.v.members.At(i).cursor] = append(w.v.ofCursor[w.v.members.At(i).cursor], i)
			}
		}
	}
	var row codec.KeysRow
	add := func(offset uint64, l uint32) bool {
		row.Messages = append(row.Messages, codec.KeyedMessage{Offset: offset, Key: w.v.keys.At(w.v.lines.At(l).key).hash})
		if len(row.Messages) == codec.MaxKeysRow {
			w.row(codec.RowKeys, row.Append(w.buf))
			row.Messages = row.Messages[:0]
		}
		return w.err == nil
	}
	lane := w.v.lanes.At(c.lane)
	for l := lane.lines; l != 0; l = w.v.lines.At(l).after {
		for i := w.v.lines.At(l).returned.head; i != 0; i = w.v.entries.At(i).next {
			add(w.v.entries.At(i).offset, l)
		}
	}
	for _, i := range w.v.ofCursor[ci] {
		m := w.v.members.At(i)
		if e := w.v.entries.At(w.v.index.get(ci, &c.tree, m.offset)); e.state != waiting || !e.ready {
			add(m.offset, m.line)
		}
	}
	w.v.index.walk(&lane.of, add)
	if len(row.Messages) > 0 {
		w.row(codec.RowKeys, row.Append(w.buf))
	}
}

// keyRow takes a row about keys.
func (l *Loader) keyRow(kind codec.RowKind, b []byte) error {
	t := l.t
	switch kind {
	case codec.RowKeyLimit:
		var r codec.KeyLimit
		if err := r.Decode(b); err != nil {
			return err
		}
		before := t.violations
		if t.ApplyKeyLimit(&r); t.violations != before {
			return fmt.Errorf("the limit of key %q of group %d", r.Key, r.Group)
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
			return fmt.Errorf("a hold on a key has no end")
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
			return fmt.Errorf("offset %d has the key %d", m.Offset, m.Key)
		}
		c := t.cursors.At(l.cursor)
		i := t.index.get(l.cursor, &c.tree, m.Offset)
		switch {
		case i != 0 && t.entries.At(i).state != settled && t.lineOf(i) == 0:
			t.join(i, m.Key)
		case i == 0 && m.Offset >= c.start && m.Offset < c.next && !t.isParked(l.cursor, m.Offset):
			t.park(l.cursor, m.Offset, m.Key)
			l.below++
		default:
			return fmt.Errorf("offset %d has a key, and is settled or stands there twice", m.Offset)
		}
	}
	return nil
}

// hashKeys gives put all that is not derived.
func (t *Table) hashKeys(put func(...uint64)) {
	for _, slot := range t.Subs() {
		for _, ci := range t.queues[slot] {
			c := t.cursors.At(ci)
			if c.lane == 0 || t.lanes.At(c.lane).lines == 0 {
				continue
			}
			put(uint64(t.subs.At(slot).id), uint64(c.queue))
			keyOf := func(l uint32) uint64 { return t.keys.rows.At(t.lines.At(l).key).hash }
			t.index.walk(&c.tree, func(offset uint64, i uint32) bool {
				if l := t.lineOf(i); l != 0 {
					put(offset, keyOf(l))
				}
				return true
			})
			t.index.walk(&t.lanes.At(c.lane).of, func(offset uint64, l uint32) bool {
				put(offset, keyOf(l))
				return true
			})
		}
	}
	for _, start := range matteringStarts(t.keys.rows, t.grantedMs) {
		put(uint64(start.Group), start.Key, uint64(start.NextUs))
	}
	for _, h := range sortedHolds(t.holds.rows) {
		put(h.Session, h.Token, uint64(h.Queue), h.Offset, uint64(h.Group), h.Key, uint64(h.UntilMs))
	}
	for _, own := range t.keyLimitRecords() {
		put(uint64(own.Group), codec.TagHash(string(own.Key)), uint64(own.Running)<<32|uint64(own.PerSecond))
	}
}

// auditKeys recomputes what the lines count and link, and whether the right ones are open.
func (t *Table) auditKeys() error {
	members, parked := 0, 0
	for _, slot := range t.Subs() {
		for q, ci := range t.queues[slot] {
			n, p, err := t.auditLane(ci)
			if err != nil {
				return fmt.Errorf("subscription %d queue %d: %w", t.subs.At(slot).id, q, err)
			}
			members, parked = members+n, parked+p
		}
	}
	if parked != t.parked {
		return fmt.Errorf("%d messages are parked, counted %d", parked, t.parked)
	}
	if len(t.gone.subs) == 0 && members != t.members.rows.Len() {
		return fmt.Errorf("%d messages have lines, counted %d", members, t.members.rows.Len())
	}
	return nil
}

func (t *Table) auditLane(ci uint32) (members, parked int, err error) {
	c := t.cursors.At(ci)
	if c.lane == 0 {
		return 0, 0, nil
	}
	lane := t.lanes.At(c.lane)
	type counts struct{ leased, waiting, returned, dead, parked uint32 }
	found := map[uint32]*counts{}
	of := func(l uint32) *counts {
		if found[l] == nil {
			found[l] = new(counts)
		}
		return found[l]
	}
	t.index.walk(&c.tree, func(_ uint64, i uint32) bool {
		l := t.lineOf(i)
		if l == 0 {
			return true
		}
		members++
		switch e := t.entries.At(i); {
		case e.state == leased:
			of(l).leased++
		case e.state == waiting:
			of(l).waiting++
			if e.ready {
				of(l).returned++
			}
		case e.state == dead:
			of(l).dead++
		default:
			err = fmt.Errorf("offset %d, in state %d, has a key", e.offset, e.state)
		}
		return err == nil
	})
	t.index.walk(&lane.of, func(_ uint64, l uint32) bool {
		of(l).parked++
		parked++
		return true
	})
	if err != nil {
		return members, parked, err
	}
	var returned, held, lines uint32
	for l := lane.lines; l != 0; l = t.lines.At(l).after {
		x := t.lines.At(l)
		if got := (counts{x.leased, x.waiting, x.returned.count, x.dead, x.parked}); x.cursor != ci || found[l] == nil || got != *found[l] {
			return members, parked, fmt.Errorf("key %x counts %+v, has %+v", t.keys.rows.At(x.key).hash, got, found[l])
		}
		if err := t.auditList(&x.returned, func(e *entry) bool { return e.ready && e.cursor == ci }); err != nil {
			return members, parked, err
		}
		chain, last := uint32(0), uint64(0)
		for offset, more := x.head, x.chain > 0; more; {
			if last = offset; !t.isParked(ci, offset) && chain == 0 {
				return members, parked, fmt.Errorf("offset %d is the first that is parked, and is not", offset)
			}
			chain++
			offset, more = following(&t.index, t.far, ci, lane, offset)
		}
		if chain != x.chain || chain > 0 && last != x.tail {
			return members, parked, fmt.Errorf("key %x links %d messages, counts %d; the last is %d, not %d", t.keys.rows.At(x.key).hash, chain, x.chain, last, x.tail)
		}
		room, _ := t.room(x.key, t.wheel.Now())
		// A start that the clock has come to since the last tick opens the line at the next one.
		if x.open && !x.hasMore() || t.unseenKeys <= 1 && x.hasMore() && room > 0 && !x.open && t.keys.rows.At(x.key).nextUs == 0 || x.held != (x.hasMore() && !x.open) {
			return members, parked, fmt.Errorf("key %x: open %t, held %t, room %d, more %t", t.keys.rows.At(x.key).hash, x.open, x.held, room, x.hasMore())
		}
		if x.held {
			held++
		}
		returned += x.returned.count
		lines++
	}
	open := uint32(0)
	for l := lane.open; l != 0; l = t.lines.At(l).openAfter {
		if open++; !t.lines.At(l).open || open > lines {
			return members, parked, fmt.Errorf("a line is on the list of open ones, and is not")
		}
	}
	if open != lane.nOpen {
		return members, parked, fmt.Errorf("%d keys are open, counted %d", open, lane.nOpen)
	}
	if returned != lane.returned || held != lane.held || parked != int(lane.nParked) || int(lines) != len(found) {
		return members, parked, fmt.Errorf("%d came back, counted %d; %d keys are held, counted %d; %d parked, counted %d; %d lines, linked %d",
			returned, lane.returned, held, lane.held, parked, lane.nParked, len(found), lines)
	}
	return members, parked, nil
}
