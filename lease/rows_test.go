package lease

import (
	"bytes"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

type row struct {
	kind codec.RowKind
	b    []byte
}

// rows returns the rows of a snapshot of the table.
func (s *story) rows() (rows []row) {
	s.t.Helper()
	emit := func(kind codec.RowKind, b []byte) error {
		rows = append(rows, row{kind, bytes.Clone(b)})
		return nil
	}
	v := s.table.Freeze()
	defer s.table.Thaw()
	if err := v.EpochRows(emit); err != nil {
		s.t.Fatal(err)
	}
	if err := v.Rows(bySlot, emit); err != nil {
		s.t.Fatal(err)
	}
	return rows
}

// inVersion1 converts rows to format version 1, which stores each tombstone as a message row of its cursor and lists
// their order separately.
func inVersion1(t *testing.T, rows []row) (old []row) {
	t.Helper()
	of := map[uint16][]codec.SettledMessage{}
	for _, r := range rows {
		var list codec.SettledRow
		if r.kind == codec.RowSettled {
			if err := list.Decode(r.b); err != nil {
				t.Fatal(err)
			}
		}
		for _, m := range list.Messages {
			of[m.Queue] = append(of[m.Queue], m)
		}
	}
	for _, r := range rows {
		switch r.kind {
		case codec.RowCursor:
			old = append(old, r)
			var c codec.CursorRow
			if err := c.Decode(r.b); err != nil {
				t.Fatal(err)
			}
			for _, m := range of[c.Queue] {
				x := codec.MessageRow{Offset: m.Offset, Token: m.Token, SinceMs: m.SinceMs, Attempts: 2,
					State: uint8(finished)}
				if m.Lost {
					x.Ending = uint8(endedDropped)
				}
				old = append(old, row{codec.RowMessage, x.Append(nil)})
			}
		case codec.RowSettled:
			var list codec.SettledRow
			if err := list.Decode(r.b); err != nil {
				t.Fatal(err)
			}
			var order codec.MemoryRow
			for _, m := range list.Messages {
				order.Messages = append(order.Messages, codec.QueueOffset{Queue: m.Queue, Offset: m.Offset})
			}
			old = append(old, row{codec.RowMemory, order.Append(nil)})
		default:
			old = append(old, r)
		}
	}
	return old
}

// TestSettledMessagesOfBothVersions checks that snapshots of both format versions restore the tombstones in order.
func TestSettledMessagesOfBothVersions(t *testing.T) {
	s := newStory(t, 3)
	var old, newer []Receipt
	for i := range 12 {
		a, b := s.settleTwice(uint16(i * 2 % 3))
		old, newer = append(old, a), append(newer, b)
		s.nowMs += second
	}
	s.send(1, 1)
	lost := s.pop(s.session(), 1, 1, second)[0]
	s.append(&codec.Unreadable{Sub: 1, Queue: 1, Offset: lost.Offset, Token: lost.Token}, holder{})
	rows := s.rows()
	for version, rows := range map[int][]row{1: inVersion1(t, rows), 2: rows} {
		table := New()
		l := table.Load(s.table.Subs.NextID(), func(session uint64) (uint32, bool) { return uint32(session), true })
		for _, r := range rows {
			if err := l.Row(r.kind, r.b); err != nil {
				t.Fatalf("version %d: row of kind %d: %v", version, r.kind, err)
			}
		}
		if err := l.Finish(); err != nil {
			t.Fatalf("version %d: %v", version, err)
		}
		if err := auditAll(table); err != nil {
			t.Errorf("version %d: %v", version, err)
		}
		if table.Endings.Len() != 13 || table.Hash(bySlot) != s.table.Hash(bySlot) {
			t.Errorf("version %d: %d settled messages, another hash", version, table.Endings.Len())
		}
		for i := range old {
			s.expect("a receipt that did not settle it", table.CheckAck(&old[i]), protocol.AlreadySettled, protocol.ReasonSettled)
			s.expectOK("one that did", table.CheckAck(&newer[i]))
		}
		s.expect("an unreadable one", table.CheckAck(&lost), protocol.AlreadySettled, protocol.ReasonSettled)
	}
}

// BenchmarkDropTopic measures how long the journal lock is held to delete a topic with a million leases of 250
// sessions.
func BenchmarkDropTopic(b *testing.B) {
	const leases, holders = 1 << 20, 250
	for b.Loop() {
		b.StopTimer()
		t := benchTable(b)
		for i := range uint32(leases / 1024) {
			t.Grant(&codec.Grant{Sub: 1, Number: i + 1, DeadlineMs: 30_000, Runs: []codec.GrantRun{{Kind: codec.RunNew, Count: 1024, Offset: uint64(i) * 1024}}}, 1, 0, 1+i%holders)
		}
		b.StartTimer()
		t.Drop(0, 1)
	}
}
