package lease

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

func (s *story) keep(runs ...codec.GrantRun) {
	s.append(&codec.Keep{Sub: s.table.At(s.slot()).ID, Runs: runs}, holder{})
}

// TestKeptMessagesWaitInTheirPlace checks that the messages of a KEEP record are delivered in offset order, each as a
// first attempt.
func TestKeptMessagesWaitInTheirPlace(t *testing.T) {
	s := newStory(t, 1)
	s.send(0, 9)
	worker := s.session()
	s.expectOK("an ack", s.ack(s.pop1(worker, 30*second)))
	s.keep(codec.GrantRun{Offset: 1, Count: 3}, codec.GrantRun{Offset: 4, Count: 2, Kind: codec.RunSkipped}, codec.GrantRun{Offset: 6, Count: 1})
	for name, table := range map[string]*Table{"the table": s.table, "after a start": s.loaded()} {
		offsets, first := unseenOf(table, s.slot())
		if !slices.Equal(offsets, []uint64{1, 2, 3, 6}) || slices.Contains(first, true) {
			t.Errorf("%s: %d, told before they are on the disk: %t", name, offsets, first)
		}
		if p := table.Position(s.slot(), 0); p.Next != 7 || p.Waiting != 4 || p.Ready != 4 || p.Skipped != 2 || p.Settled != 1 {
			t.Errorf("%s: %+v", name, p)
		}
	}
	got := s.grant(worker, 30*second, codec.GrantRun{Kind: codec.RunAgain, Offset: 2, Count: 1})
	if g, ok := s.table.Granted(s.slot(), 0, 2); !ok || g.Attempts != 1 {
		t.Errorf("%+v, %t", g, ok)
	}
	s.expectOK("its ack", s.ack(got[0]))
	s.expectOK("its ack again", s.ack(got[0]))
	if s.table.Known(s.slot(), 0, 2) {
		t.Error("it is remembered, though it was granted once")
	}
}

// TestAKeptMessageWhoseGrantWasLost checks that the holder of a kept message can ack it after a crash lost the grant,
// and that no other worker then receives it.
func TestAKeptMessageWhoseGrantWasLost(t *testing.T) {
	for name, keepFirst := range map[string]bool{"kept before the ack": true, "kept after the ack": false} {
		t.Run(name, func(t *testing.T) {
			s := newStory(t, 1)
			s.send(0, 2)
			worker := s.session()
			mark := s.mark()
			r := s.pop1(worker, 30*second)
			s.crash(mark)
			if keepFirst {
				s.keep(codec.GrantRun{Count: 2})
			}
			s.expectOK("the ack", s.ack(r))
			if !keepFirst {
				s.keep(codec.GrantRun{Count: 1, Kind: codec.RunKnown}, codec.GrantRun{Offset: 1, Count: 1})
			}
			if offsets, _ := unseenOf(s.table, s.slot()); !slices.Equal(offsets, []uint64{1}) {
				t.Errorf("%d can be given out", offsets)
			}
			s.expectOK("the ack again", s.ack(r))
		})
	}
}

func TestMessagesThatCannotBeKept(t *testing.T) {
	s := newStory(t, 1)
	s.send(0, 5)
	worker := s.session()
	s.pop(worker, 0, 2, 30*second)
	sub := s.table.At(s.slot()).ID
	for what, rec := range map[string]*codec.Keep{
		"another subscription":     {Sub: sub + 1, Runs: []codec.GrantRun{{Offset: 2, Count: 1}}},
		"another queue":            {Sub: sub, Runs: []codec.GrantRun{{Queue: 1, Count: 1}}},
		"messages that are leased": {Sub: sub, Runs: []codec.GrantRun{{Offset: 1, Count: 1}}},
		"messages further on":      {Sub: sub, Runs: []codec.GrantRun{{Offset: 3, Count: 1}}},
		"a grant":                  {Sub: sub, Runs: []codec.GrantRun{{Offset: 2, Count: 1, Kind: codec.RunAgain}}},
	} {
		s.violate(what, rec, holder{})
	}
}

// In an ordered group, a ready message ahead of the cursor waits until the cursor has passed it.
func TestAKeepThatOnlyPassesAKnownMessageReportsItsQueue(t *testing.T) {
	s := newStory(t, 1)
	s.send(0, 1)
	worker := s.session()
	mark := s.mark()
	r := s.pop1(worker, 30*second)
	s.crash(mark)
	s.release(worker, r, 1)
	reports := 0
	s.table.OnReady = func(uint32, uint16) { reports++ }
	if s.keep(codec.GrantRun{Count: 1, Kind: codec.RunKnown}); reports != 1 {
		t.Errorf("OnReady was called %d times, want once", reports)
	}
}
