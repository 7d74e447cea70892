package lease

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

var unseen = Change{Ordinal: 1, Cause: protocol.CauseUnseen}

// unseenOf returns the messages of a queue that were released unseen, and for each whether its next grant counts as a
// first delivery.
func unseenOf(table *Table, slot uint32) (offsets []uint64, first []bool) {
	table.EachUnseen(slot, 0, func(offset uint64, isFirst bool) bool {
		offsets, first = append(offsets, offset), append(first, isFirst)
		return true
	})
	return offsets, first
}

// TestUnseenKeepsItsPlace checks that messages released unseen are delivered in offset order, whatever the order of
// their release, and as first attempts.
func TestUnseenKeepsItsPlace(t *testing.T) {
	s := newStory(t, 1)
	s.send(0, 5)
	worker := s.session()
	got := s.pop(worker, 0, 4, 30*second)
	told := 0
	s.table.OnReady = func(uint32, uint16) { told++ }
	for _, i := range []int{2, 0, 3} {
		s.expectOK("unseen", s.change(worker, got[i], unseen).Verdict)
	}
	for name, table := range map[string]*Table{"the table": s.table, "after a start": s.loaded()} {
		offsets, first := unseenOf(table, s.slot())
		if !slices.Equal(offsets, []uint64{0, 2, 3}) || !slices.Equal(first, []bool{true, true, true}) {
			t.Errorf("%s: %d, first attempts: %t", name, offsets, first)
		}
		if p := table.Position(s.slot(), 0); p.Unseen != 3 || p.Ready != 3 || p.Waiting != 3 || p.Leased != 1 {
			t.Errorf("%s: %+v", name, p)
		}
		if table.Hash(bySlot) != s.table.Hash(bySlot) {
			t.Errorf("%s: another state", name)
		}
	}
	if told != 3 {
		t.Errorf("the broker was told of %d", told)
	}
	again := s.grant(worker, 30*second, codec.GrantRun{Kind: codec.RunAgain, Count: 1})
	if g, ok := s.table.Granted(s.slot(), 0, 0); !ok || g.Attempts != 1 {
		t.Errorf("granted again: %+v, %t", g, ok)
	}
	s.expect("the receipt that was given back", s.ack(got[0]), protocol.Stale, protocol.ReasonRegranted)
	s.expectOK("the new one", s.ack(again[0]))
	s.expect("the receipt that was given back, later", s.ack(got[0]), protocol.AlreadySettled, protocol.ReasonSettled)
	s.expectOK("the new one again", s.ack(again[0]))
}

// TestUnseenKeepsWhatWasCounted checks that the attempts before an unseen release still count.
func TestUnseenKeepsWhatWasCounted(t *testing.T) {
	s := newStory(t, 1)
	s.send(0, 2)
	worker := s.session()
	r := s.pop1(worker, 30*second)
	s.rules.BackOff = protocol.BackOffNone
	s.change(worker, r, Change{Ordinal: 1, Cause: protocol.CauseFailed})
	for range 3 {
		r = s.pop1(worker, 30*second)
		if g, _ := s.table.Granted(s.slot(), 0, 0); g.Attempts != 2 || g.Failures != 1 {
			t.Fatalf("%+v", g)
		}
		s.expectOK("unseen", s.change(worker, r, unseen).Verdict)
		if offsets, first := unseenOf(s.table, s.slot()); !slices.Equal(offsets, []uint64{0}) || first[0] {
			t.Fatalf("%d, first attempts: %t", offsets, first)
		}
	}
	s.expect("its ack", s.ack(r), protocol.Stale, protocol.ReasonReleased)
	if loaded := s.loaded(); loaded.Hash(bySlot) != s.table.Hash(bySlot) {
		t.Error("a start from a snapshot gives another state")
	}
}

// TestUnseenAfterACrash checks two cases. If a crash lost the grant, an unseen release has nothing to undo. If it lost
// only the release, the holder's repeated request applies it.
func TestUnseenAfterACrash(t *testing.T) {
	s := newStory(t, 1)
	s.send(0, 1)
	worker := s.session()
	before := s.mark()
	r := s.pop1(worker, 30*second)
	granted := s.mark()
	s.expectOK("unseen", s.change(worker, r, unseen).Verdict)
	s.crash(granted)
	if c := s.change(worker, r, unseen); !c.Apply || c.Status != protocol.OK {
		t.Errorf("the repetition: %+v", c)
	}
	s.crash(before)
	if c := s.change(worker, r, unseen); c.Apply || c.Status != protocol.OK {
		t.Errorf("without the grant: %+v", c)
	}
	if p := s.at(0); p.Next != 0 || p.Ahead != 0 {
		t.Errorf("%+v", p)
	}
}

// TestUnseenByTheBroker checks that after the broker has revoked a lease as unseen, every change by the holder is
// refused as released, even with an ordinal that the holder used before.
func TestUnseenByTheBroker(t *testing.T) {
	s := newStory(t, 1)
	s.send(0, 1)
	worker := s.session()
	r := s.pop1(worker, 30*second)
	s.expectOK("renewed", s.change(worker, r, Change{Ordinal: 1, InvisibleMs: 60 * second}).Verdict)
	s.append(&codec.Change{Sub: r.Sub, Entries: []codec.ChangeEntry{{Kind: codec.ChangeUnseen, Offset: r.Offset, Token: r.Token}}}, worker)
	if offsets, first := unseenOf(s.table, s.slot()); !slices.Equal(offsets, []uint64{0}) || first[0] {
		t.Errorf("%d; may be told before it is on the disk: %t", offsets, first)
	}
	for _, ordinal := range []uint32{1, 2} {
		s.expect("changed again", s.change(worker, r, Change{Ordinal: ordinal, InvisibleMs: 60 * second}).Verdict, protocol.Stale, protocol.ReasonReleased)
	}
	s.expect("given back", s.change(worker, r, Change{Ordinal: 1}).Verdict, protocol.Stale, protocol.ReasonReleased)
}
