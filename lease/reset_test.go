package lease

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/protocol"
)

func (s *story) reset(dropDead bool, queues ...codec.NewStart) {
	s.t.Helper()
	s.append(&codec.Reset{Sub: 1, DropDead: dropDead, Queues: queues}, holder{})
}

// No receipt from before a reset gets OK, whether its message was leased, acked or delivered again. Other queues are
// not affected.
func TestResetVoidsReceipts(t *testing.T) {
	s := newStory(t, 2)
	s.send(0, 6)
	s.send(1, 2)
	worker := s.session()
	settled, held, late, other := s.pop1(worker, hour), s.pop1(worker, hour), s.pop1(worker, second), s.pop(worker, 1, 1, hour)[0]
	s.ack(settled)
	s.advance(2 * second)
	s.reset(false, codec.NewStart{Queue: 0, Next: 0})
	for name, r := range map[string]Receipt{"settled": settled, "held": held, "expired": late} {
		s.expect(name, s.ack(r), protocol.Stale, protocol.ReasonReset)
		s.expect(name+", renewed", s.change(worker, r, Change{Ordinal: 1, InvisibleMs: hour}).Verdict, protocol.Stale, protocol.ReasonReset)
	}
	if n := s.table.Held(worker.slot); n != 1 {
		t.Errorf("the worker holds %d leases", n)
	}
	again := s.pop1(worker, hour)
	if again.Offset != 0 {
		t.Errorf("offset %d comes first", again.Offset)
	}
	s.expect("the receipt of before, when the message is leased again", s.ack(settled), protocol.Stale, protocol.ReasonReset)
	s.expect("the new lease", s.ack(again), protocol.OK, protocol.ReasonNone)
	s.expect("the new lease, repeated", s.ack(again), protocol.OK, protocol.ReasonNone)
	s.expect("the other queue", s.ack(other), protocol.OK, protocol.ReasonNone)
}

// A dead letter keeps its offset and its note, and the cursor passes it. If the reset drops it, it is delivered like
// any other message.
func TestResetAndDeadLetters(t *testing.T) {
	for _, drop := range []bool{false, true} {
		s := newStory(t, 1)
		s.send(0, 4)
		worker := s.session()
		s.rules.MaxFailures = 1
		s.pop1(worker, hour)
		dead := s.pop1(worker, hour)
		s.append(&codec.Change{Sub: 1, Session: worker.id, Entries: []codec.ChangeEntry{
			{Kind: codec.ChangeRejected, Offset: dead.Offset, Token: dead.Token, Ordinal: 1, AtMs: codec.DeadAtMs},
		}}, worker)
		s.append(&codec.Attempts{Messages: []codec.Attempted{{Sub: 1, Offset: dead.Offset, Token: dead.Token}}}, holder{})
		note := s.table.NoteAt(s.slot(), 0, dead.Offset)
		s.reset(drop, codec.NewStart{Next: 3}) // past the dead letter
		d, is := s.table.DeadAt(s.slot(), 0, dead.Offset)
		if is == drop || is && (d.Token != dead.Token || d.Note != note || note.Newest == 0) {
			t.Fatalf("drop %t: %+v, %t; its note was %+v", drop, d, is, note)
		}
		s.reset(false, codec.NewStart{Next: 0}) // and back
		var offsets []uint64
		for _, r := range s.pop(worker, 0, 9, hour) {
			offsets = append(offsets, r.Offset)
		}
		if want := map[bool]int{false: 3, true: 4}[drop]; len(offsets) != want {
			t.Errorf("drop %t: offsets %v come", drop, offsets)
		}
		if drop {
			continue
		}
		s.expect("a receipt of a dead letter", s.ack(dead), protocol.Stale, protocol.ReasonReset)
		s.reset(false, codec.NewStart{Next: 4})
		if got, want := s.at(0), (Position{Start: 4, Next: 4, Dead: 1, Kept: 1}); got != want {
			t.Errorf("%+v, want %+v", got, want)
		}
		s.append(&codec.Retry{Sub: 1, Messages: []codec.HeldMessage{{Offset: dead.Offset, Token: dead.Token}}}, holder{})
		s.expect("the dead letter, retried", s.ack(s.pop1(worker, hour)), protocol.OK, protocol.ReasonNone)
	}
}

// CheckReset correctly predicts which messages a group receives twice, and which it never receives.
func TestCheckResetTellsWhatComes(t *testing.T) {
	r := newRand(t)
	for range 200 {
		s := newStory(t, 1)
		s.send(0, 30)
		worker := s.session()
		const settledOnce, heldOnce = 1, 2
		done := map[uint64]int{}
		for _, m := range s.pop(worker, 0, r.IntN(25), hour) {
			switch r.IntN(5) {
			case 0:
				s.ack(m)
				done[m.Offset] = settledOnce
			case 1:
				s.change(worker, m, Change{Ordinal: 1, Cause: protocol.CauseFailed})
			case 2:
				s.append(&codec.Change{Sub: 1, Session: worker.id, Entries: []codec.ChangeEntry{
					{Kind: codec.ChangeRejected, Offset: m.Offset, Token: m.Token, Ordinal: 1, AtMs: codec.DeadAtMs},
				}}, worker)
			default:
				done[m.Offset] = heldOnce
			}
		}
		for range r.IntN(4) { // cancelled before a pop has reached them
			if at := s.at(0).Next + r.Uint64N(5); at < 30 && !s.table.Known(s.slot(), 0, at) {
				s.append(&codec.Discard{Sub: 1, Messages: []codec.HeldMessage{{Offset: at}}}, holder{})
				done[at] = settledOnce
			}
		}
		dead := uint64(s.at(0).Dead)
		to, drop := r.Uint64N(31), r.IntN(2) == 0
		want := ResetRange{}
		deadAt := map[uint64]bool{}
		for at := range uint64(30) {
			if _, is := s.table.DeadAt(s.slot(), 0, at); is {
				deadAt[at] = true
			}
			if done[at] == heldOnce {
				want.Leased++
			}
		}
		told := s.table.CheckReset(s.slot(), 0, to, 0, drop)
		s.reset(drop, codec.NewStart{Next: to})
		comes := map[uint64]bool{}
		for _, m := range s.pop(worker, 0, 100, hour) {
			comes[m.Offset] = true
		}
		for at := range uint64(30) {
			switch {
			case comes[at] && (done[at] != 0 || deadAt[at]):
				want.Again++
			case !comes[at] && done[at] != settledOnce && !deadAt[at]:
				want.Passed++
			}
		}
		if drop {
			want.Dead = dead
		}
		if told != want {
			t.Fatalf("to %d, drop %t: %+v was told, %+v came; done %v, dead %v", to, drop, told, want, done, deadAt)
		}
	}
}

// After a filter change, requeued messages that no longer match are skipped.
func TestFilteredOnItsWayBack(t *testing.T) {
	s := newStory(t, 1)
	s.send(0, 2)
	worker := s.session()
	m := s.pop1(worker, hour)
	s.change(worker, m, Change{Ordinal: 1})
	s.append(&codec.Filter{Sub: 1, Filter: []uint64{3, 5}}, holder{})
	if !s.table.Accepts(s.slot(), 5) || s.table.Accepts(s.slot(), 4) {
		t.Error("the filter is another one")
	}
	s.advance(hour)
	s.grant(worker, hour, codec.GrantRun{Kind: codec.RunFiltered, Offset: m.Offset, Count: 1})
	if at := s.at(0); at.Skipped != 1 || at.Waiting != 0 || at.Ready != 0 {
		t.Errorf("%+v", at)
	}
	s.expect("its receipt", s.ack(m), protocol.AlreadySettled, protocol.ReasonSettled)
}

// The ready lists of a dropped cursor still link entries that were freed, and that other messages may use by now.
func TestBecomingOrderedLeavesTheEntriesOfADroppedCursorAlone(t *testing.T) {
	s := newStory(t, 1)
	s.send(0, 2)
	worker := s.session()
	got := s.pop(worker, 0, 2, 30*second)
	s.release(worker, got[1], 1)
	s.release(worker, got[0], 1)
	table, sub := s.table, s.table.At(s.slot())
	first, _ := table.lookup(s.slot(), 0, 0)
	last, _ := table.lookup(s.slot(), 0, 1)
	table.joinKey(last, 7)
	table.joinKey(first, 7)
	table.Renew(sub.Topic, []uint64{2})
	before := *table.entries.At(first)
	table.SetKeyRules(sub.Group, keytable.Rules{Ordered: true, PerKey: keytable.Unlimited}, 0)
	if after := *table.entries.At(first); after != before {
		t.Errorf("the entry has changed from %+v to %+v", before, after)
	}
}
