package outcomes

import (
	"iter"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

const quietCursor, busyCursor, otherCursor = 1, 2, 3

// newEndings also returns the offsets whose endings without an ack were forgotten.
func newEndings() (s *Endings, forgotten *[]uint64) {
	forgotten = new([]uint64)
	s = NewEndings(func(_ uint32, offset uint64) { *forgotten = append(*forgotten, offset) })
	s.AddSub(quiet, quietID)
	s.AddSub(busy, busyID)
	return s, forgotten
}

// finish adds a tombstone with attempts, whose time is its offset.
func finish(s *Endings, slot, cursor uint32, offset uint64) {
	s.KeepAttempts(Attempts{Cursor: cursor, Offset: offset, Count: 2})
	s.Add(slot, NewTombstone(cursor, offset, 1, int64(offset)))
	s.Trim()
}

func audit(s *Endings) error {
	return s.Audit(func(uint32, *Tombstone) bool { return true }, func(uint32, uint64) bool { return false })
}

func offsetsOf(tombstones iter.Seq[*Tombstone]) (offsets []uint64) {
	for m := range tombstones {
		offsets = append(offsets, m.Offset)
	}
	return offsets
}

func wantTombstones(t *testing.T, s *Endings, slot uint32, want ...uint64) {
	t.Helper()
	if got, err := offsetsOf(s.Of(slot)), audit(s); err != nil || !slices.Equal(got, want) {
		t.Errorf("slot %d has tombstones for the offsets %v, want %v (audit: %v)", slot, got, want, err)
	}
}

func TestTheSubscriptionWithTheMostTombstonesLosesItsOldest(t *testing.T) {
	s, _ := newEndings()
	s.Max = 3
	finish(s, quiet, quietCursor, 0)
	for offset := range uint64(4) {
		finish(s, busy, busyCursor, 1+offset)
	}
	wantTombstones(t, s, quiet, 0)
	wantTombstones(t, s, busy, 3, 4)
	if !s.KeepsAllSince(quiet, 0) || s.KeepsAllSince(busy, 2) || !s.KeepsAllSince(busy, 3) {
		t.Errorf("the horizons are %d and %d, want -1 and 2", s.HorizonMs(quiet), s.HorizonMs(busy))
	}
}

func TestOnlyAForgottenEndingWithoutAnAckIsReported(t *testing.T) {
	s, forgotten := newEndings()
	finish(s, busy, busyCursor, 1)
	m := NewTombstone(busyCursor, 2, 1, 2)
	m.SetNotAcked(0)
	s.Add(busy, m)
	if s.SetMark(busyCursor, 1, codec.MarkCancelled) || !s.SetMark(busyCursor, 2, codec.MarkCancelled) {
		t.Error("only the message without an ack may get a mark")
	}
	if got := s.At(busyCursor, 2); got.Mark() != codec.MarkCancelled || got.Cursor() != busyCursor {
		t.Errorf("the tombstone has the mark %d and the cursor %d", got.Mark(), got.Cursor())
	}
	s.Expire(busy, TombstoneLifeMs+1)
	wantTombstones(t, s, busy, 2)
	s.Expire(busy, TombstoneLifeMs+2)
	if !slices.Equal(*forgotten, []uint64{2}) {
		t.Errorf("the forgotten endings are %v, want only 2", *forgotten)
	}
}

func TestTheTombstonesOfDroppedCursorsAreFreedInSteps(t *testing.T) {
	s, _ := newEndings()
	for offset := range uint64(1000) {
		finish(s, busy, busyCursor, offset)
	}
	finish(s, busy, otherCursor, 7)
	view := s.Freeze()
	many := s.DropCursors(busy, func(cursor uint32) bool { return cursor == busyCursor })
	wantTombstones(t, s, busy, 7)
	one := s.DropSub(busy)
	s.FreeDropped(&one, 1)
	if first, second := s.FreeDropped(&many, 600), s.FreeDropped(&many, 600); first != 0 || second != 200 {
		t.Errorf("two steps leave %d and %d of their limit, want 0 and 200", first, second)
	}
	if tombstones, attempts := s.NumRows(); tombstones+attempts != 0 || s.tombstones.Chains() != 1 {
		t.Errorf("%d tombstones, %d attempts and %d chains remain", tombstones, attempts, s.tombstones.Chains())
	}
	if n := len(offsetsOf(view.Of(busy))); n != 1001 {
		t.Errorf("the view has %d of 1001 tombstones", n)
	}
	s.Thaw()
}

func TestAHistoryIsFoundInThePartOfTheLogThatItOverlaps(t *testing.T) {
	const MiB = 1 << 20
	s, _ := newEndings()
	p := Attempts{Cursor: busyCursor}
	p.SetHistory(2*MiB+MiB/2, 3*MiB)
	s.KeepAttempts(p)
	want := func(when string, parts ...uint64) {
		t.Helper()
		var got []uint64
		for part := range uint64(6) {
			s.EachAttemptsBetween(part*MiB, (part+1)*MiB, 0, 10, func(*Attempts) { got = append(got, part) })
		}
		if !slices.Equal(got, parts) {
			t.Errorf("%s: the history is in the parts %v, want %v", when, got, parts)
		}
	}
	s.MoveAttempts(busyCursor, 0, MiB, 4*MiB)
	want("after the copy of an older history", 2, 3)
	s.MoveAttempts(busyCursor, 0, 3*MiB, 5*MiB)
	want("after its copy", 5)
}

func TestAuditFindsDamagedEndings(t *testing.T) {
	for name, spoil := range map[string]func(*Endings){
		"a tombstone on no list":        func(s *Endings) { s.subs[busy].list = list{} },
		"a tombstone that is not found": func(s *Endings) { s.tombstones.Rows.Mut(s.subs[busy].head).cursor++ },
		"the total":                     func(s *Endings) { s.live++ },
		"the size in the heap":          func(s *Endings) { s.bySize.size[busy]++ },
		"the count of a list":           func(s *Endings) { s.subs[busy].count++ },
		"attempts without a message":    func(s *Endings) { s.KeepAttempts(Attempts{Cursor: otherCursor}) },
	} {
		s, _ := newEndings()
		finish(s, busy, busyCursor, 1)
		wantTombstones(t, s, busy, 1)
		if spoil(s); audit(s) == nil {
			t.Errorf("%s: not found", name)
		}
	}
}
