package lease

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
)

// This file writes, loads, hashes and audits the state of Table.Keys together with the entries.

// keyLimits writes the limits of individual keys.
func (w *rowWriter) keyLimits() {
	for i := range w.v.keys.Limits {
		if r := &w.v.keys.Limits[i]; r.PeriodMs != 0 {
			w.row(codec.RowKeyRate, r.Append(w.buf))
		} else {
			w.row(codec.RowKeyLimit, r.KeyLimit.Append(w.buf))
		}
	}
	for i := range w.v.keys.Overrides {
		w.row(codec.RowKeyOverride, w.v.keys.Overrides[i].Append(w.buf))
	}
}

// keyStarts writes what keys and groups have used of their rates and budgets.
func (w *rowWriter) keyStarts() {
	for _, row := range w.v.keys.Starts() {
		w.row(codec.RowKeyStart, row.Append(w.buf))
	}
	for _, row := range w.v.keys.Windows() {
		w.row(codec.RowKeyWindow, row.Append(w.buf))
	}
	for _, row := range w.v.keys.Accounts.Rows() {
		w.row(codec.RowAccount, row.Append(w.buf))
	}
}

// keyHolds writes the snapshot rows of all holds.
func (w *rowWriter) keyHolds() {
	for part := range slices.Chunk(w.v.keys.Holds(), codec.MaxKeyHolds) {
		row := codec.KeyHolds{Holds: part}
		w.row(codec.RowKeyHolds, row.Append(w.buf))
	}
}

// keys writes the key of each message of cursor ci that has one: first the ready messages in list order, then the other
// entries, and then the blocked messages.
func (w *rowWriter) keys(ci uint32) {
	c := w.v.cursors.At(ci)
	if c.keys == 0 {
		return
	}
	var row codec.KeysRow
	add := func(offset, hash uint64) bool {
		row.Messages = append(row.Messages, codec.KeyedMessage{Offset: offset, Key: hash})
		if len(row.Messages) == codec.MaxKeysRow {
			w.row(codec.RowKeys, row.Append(w.buf))
			row.Messages = row.Messages[:0]
		}
		return w.err == nil
	}
	w.v.keys.EachReadyList(c.keys, func(first uint32, hash uint64) {
		for i := first; i != 0; i = w.v.entries.At(i).next {
			add(w.v.entries.At(i).offset, hash)
		}
	})
	w.v.keys.EachMember(c.keys, func(offset, hash uint64) {
		if e := w.v.entries.At(w.v.index.Get(ci, &c.entries, offset)); e.state != requeued || !e.ready {
			add(offset, hash)
		}
	})
	w.v.keys.EachBlocked(c.keys, add)
	if len(row.Messages) > 0 {
		w.row(codec.RowKeys, row.Append(w.buf))
	}
}

// keyRow loads a row that belongs to Table.Keys.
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
	case codec.RowKeyOverride:
		var r codec.KeyOverride
		if err := r.Decode(b); err != nil {
			return err
		}
		t.ApplyKeyOverride(&r, 0)
		return nil
	case codec.RowKeyStart:
		var r codec.KeyStartRow
		if err := r.Decode(b); err != nil {
			return err
		}
		t.Keys.ApplyKeyStart(&r)
		return nil
	case codec.RowKeyWindow:
		var r codec.KeyWindowRow
		if err := r.Decode(b); err != nil {
			return err
		}
		if !t.Keys.LoadWindow(&r) {
			return fmt.Errorf("invalid window row for key %016x of group %d", r.Key, r.Group)
		}
		return nil
	case codec.RowAccount:
		var r codec.AccountRow
		if err := r.Decode(b); err != nil {
			return err
		}
		if !t.Keys.Bookings.Load(&r) {
			return fmt.Errorf("invalid account row for key %016x of group %d", r.Key, r.Group)
		}
		return nil
	case codec.RowKeyHolds:
		var r codec.KeyHolds
		if err := r.Decode(b); err != nil {
			return err
		}
		if slices.ContainsFunc(r.Holds, func(h codec.KeyHold) bool { return h.UntilMs == 0 }) {
			return fmt.Errorf("a key hold has no end time")
		}
		t.Keys.ApplyKeyHolds(&r)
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
			if e := t.entries.At(i); e.state == leased {
				t.Keys.NoteLoadedLease(t.keyQueueOf(i), e.sinceMs)
			}
		case i == 0 && m.Offset >= c.start && m.Offset < c.next && !t.isBlocked(l.cursor, m.Offset):
			t.Keys.Block(t.ensureCursorKeys(l.cursor), m.Offset, m.Key)
			l.unfinishedBelow++
		default:
			return fmt.Errorf("offset %d has a key, but is finished, out of range or listed twice", m.Offset)
		}
	}
	return nil
}

// hashKeys passes all key state that is not derived to put, in a deterministic order.
func (t *Table) hashKeys(put func(...uint64)) {
	keyOf := func(l uint32) uint64 {
		_, hash := t.Keys.KeyOf(l)
		return hash
	}
	for _, slot := range t.Subs.All() {
		for _, ci := range t.queues[slot] {
			c := t.cursors.At(ci)
			if c.keys == 0 || !t.Keys.HasKeys(c.keys) {
				continue
			}
			put(uint64(t.subs.At(slot).id), uint64(c.queue))
			t.index.Walk(&c.entries, func(offset uint64, i uint32) bool {
				if l := t.keyQueueOf(i); l != 0 {
					put(offset, keyOf(l))
				}
				return true
			})
			t.Keys.EachBlocked(c.keys, 0, func(offset uint64, l uint32) bool {
				put(offset, keyOf(l))
				return true
			})
		}
	}
	t.Keys.Hash(put)
}

// auditKeys checks Table.Keys against the entries.
func (t *Table) auditKeys() error {
	return t.Keys.Audit(func(slot uint32, queue uint16, offset uint64) (s keytable.State, isReady bool) {
		if e := t.find(slot, queue, offset); e != nil {
			return e.keyState(), e.ready
		}
		return 0, false
	})
}
