package lease

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/outcomes"
	"github.com/leasemq/leasemq/protocol"
)

const (
	isOpen, isDone, isCancelled     = protocol.EndingNone, protocol.EndingDone, protocol.EndingCancelled
	isDropped, isSkipped, isUnknown = protocol.EndingDropped, protocol.EndingSkipped, protocol.EndingUnknown
)

func (s *story) wantEndingsIn(table *Table, when string, want ...protocol.Ending) {
	s.t.Helper()
	slot, _ := table.Subs.SlotOf(1)
	var got []protocol.Ending
	for offset := range want {
		got = append(got, table.Look(slot, 0, uint64(offset)).Ending)
	}
	if !slices.Equal(got, want) {
		s.t.Errorf("%s: the endings are %v, want %v", when, got, want)
	}
}

// wantEndings checks the first messages of queue 0, also after a replay and in a snapshot.
func (s *story) wantEndings(when string, want ...protocol.Ending) {
	s.t.Helper()
	s.wantEndingsIn(s.table, when, want...)
	s.wantEndingsIn(s.shadow, when+", replayed", want...)
	s.wantEndingsIn(s.loaded(), when+", from a snapshot", want...)
}

func (s *story) discardFor(cause codec.DiscardCause, offset, token uint64) {
	s.t.Helper()
	s.append(&codec.Discard{Sub: 1, Cause: cause, Messages: []codec.HeldMessage{{Offset: offset, Token: token}}}, holder{})
}

// storyOfEndings returns a story whose messages are, in order: done, cancelled, dropped, done, ready, and cancelled
// ahead of the cursor.
func storyOfEndings(t *testing.T) *story {
	s := newStory(t, 2)
	s.send(0, 6)
	worker := s.session()
	got := s.pop(worker, 0, 4, hour)
	s.ack(got[0])
	s.discardFor(codec.DiscardCancelled, 1, got[1].Token)
	s.change(worker, got[2], Change{Ordinal: 1, Cause: protocol.CauseReject})
	s.discardFor(codec.DiscardDropped, 2, got[2].Token)
	s.ack(got[3])
	s.discardFor(codec.DiscardCancelled, 5, 0)
	s.wantEndings("at first", isDone, isCancelled, isDropped, isDone, isOpen, isCancelled)
	return s
}

func TestForgottenEndingsAreNotCalledDone(t *testing.T) {
	s := storyOfEndings(t)
	s.advance(outcomes.TombstoneLifeMs + second)
	s.ackOnce(1)
	s.wantEndings("a day later", isUnknown, isUnknown, isUnknown, isDone, isOpen, isCancelled)
}

func TestEndingsAfterAChangeOfTheFilter(t *testing.T) {
	s := storyOfEndings(t)
	s.append(&codec.Filter{Sub: 1}, holder{})
	s.ack(s.pop1(s.session(), hour))
	s.wantEndings("a new filter", isUnknown, isCancelled, isDropped, isUnknown, isDone, isCancelled)
}

func TestEndingsAfterAReset(t *testing.T) {
	s := newStory(t, 1)
	s.send(0, 4)
	got := s.pop(s.session(), 0, 2, hour)
	s.ack(got[0])
	s.discardFor(codec.DiscardCancelled, 1, got[1].Token)
	s.reset(false, codec.NewStart{Next: 3})
	s.wantEndings("forward", isUnknown, isUnknown, isSkipped, isOpen)
	s.reset(false, codec.NewStart{Next: 4})
	s.wantEndings("forward again", isUnknown, isUnknown, isSkipped, isSkipped)
	s.reset(false, codec.NewStart{Next: 1})
	s.ack(s.pop1(s.session(), hour))
	s.wantEndings("back", isUnknown, isDone, isOpen, isOpen)
}

// A commit and retention both move the cursor past messages that were not acked.
func TestPassedMessagesAreNotCalledDone(t *testing.T) {
	s := newStory(t, 1)
	s.table.Commit(&codec.Commit{Sub: 1, Queues: []codec.NewStart{{Next: 1}}}, 0)
	s.wantEndingsIn(s.table, "a commit", isUnknown, isOpen)
	s.table.Retain(s.table.At(s.slot()).Topic, 0, 0, 2, 0, func(uint64) bool { return false })
	s.wantEndingsIn(s.table, "retention", isUnknown, isUnknown, isOpen)
}

func TestEndingsInASnapshotOfAnOlderFormat(t *testing.T) {
	s := storyOfEndings(t)
	view, table := s.table.Freeze(), New()
	defer s.table.Thaw()
	l := table.Load(view.NextSub, func(session uint64) (uint32, bool) { return uint32(session), true })
	oldRow := func(kind codec.RowKind, b []byte) error {
		if kind == codec.RowEndings {
			return nil
		}
		return l.Row(kind, b)
	}
	for _, err := range []error{view.EpochRows(oldRow), view.Rows(bySlot, oldRow), l.Finish()} {
		if err != nil {
			t.Fatal(err)
		}
	}
	s.wantEndingsIn(table, "without marks", isUnknown, isUnknown, isUnknown, isUnknown, isOpen, isUnknown)
	if table.Hash(bySlot) != s.table.Hash(bySlot) {
		t.Error("the endings are part of the hash")
	}
	for _, mark := range []codec.EndingMark{
		{Queue: 2, Kind: codec.MarkKnownFrom}, {Kind: codec.MarkKnownFrom, Offset: 5}, {Kind: 9, Offset: 1},
		{Kind: codec.MarkCancelled, Offset: 0}, {Kind: codec.MarkSkipped, Offset: 5},
	} {
		if l.Row(codec.RowEndings, (&codec.EndingsRow{Marks: []codec.EndingMark{mark}}).Append(nil)) == nil {
			t.Errorf("the mark %+v is accepted", mark)
		}
	}
}
