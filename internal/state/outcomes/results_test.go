package outcomes

import (
	"slices"
	"testing"

	"github.com/leasemq/leasemq/codec"
)

const (
	hour                 = 60 * 60 * 1000
	quiet, busy          = 1, 2 // slots
	quietID, busyID      = 11, 12
	someGroup, busyTopic = 5, 7
)

func newResults() *Results {
	s := NewResults()
	s.AddSub(quiet, quietID, someGroup+1, busyTopic+1)
	s.AddSub(busy, busyID, someGroup, busyTopic)
	return s
}

func idOf(offset uint64) codec.MessageID { return codec.NewMessageID(1, 100+offset) }

// resultOf returns a result whose record lies at ten times its offset.
func resultOf(offset uint64, sinceMs int64) *codec.KeptResult {
	return &codec.KeptResult{
		ID: idOf(offset), Kind: codec.ResultStored, Offset: offset, Position: 10 * offset, SinceMs: sinceMs,
	}
}

func wantResults(t *testing.T, s *Results, slot uint32, nowMs int64, want ...uint64) {
	t.Helper()
	var got []uint64
	for offset := range uint64(10) {
		if _, ok := s.Of(slot, idOf(offset), nowMs); ok {
			got = append(got, offset)
		}
	}
	if err := s.Audit(); err != nil || !slices.Equal(got, want) {
		t.Errorf("slot %d has results for the offsets %v, want %v (audit: %v)", slot, got, want, err)
	}
}

func TestTheSubscriptionWithTheMostResultsLosesItsOldest(t *testing.T) {
	s := newResults()
	s.Max = 3
	s.Add(quiet, resultOf(0, 0))
	for offset := range uint64(4) {
		s.Add(busy, resultOf(1+offset, 1))
	}
	wantResults(t, s, quiet, 1, 0)
	wantResults(t, s, busy, 1, 3, 4)
	if got := s.TopicOf(idOf(4), 1); got != busyTopic {
		t.Errorf("the result is in topic %d, want %d", got, busyTopic)
	}
}

func TestALongerTimeBringsNoResultBack(t *testing.T) {
	s := newResults()
	s.KeepFor(someGroup, []uint32{busy}, hour, 0)
	s.Add(busy, resultOf(1, 0))
	s.Add(busy, resultOf(2, hour))
	wantResults(t, s, busy, hour, 2)
	s.KeepFor(someGroup, []uint32{busy}, 10*hour, hour)
	wantResults(t, s, busy, 5*hour, 2)
	if s.Expire(busy, 11*hour); s.Len() != 0 {
		t.Errorf("%d results remain after their time", s.Len())
	}
}

func TestACopyMovesOnlyTheResultThatItWasMadeFrom(t *testing.T) {
	s := newResults()
	s.Add(busy, resultOf(1, 0))
	s.Add(busy, resultOf(2, 0))
	s.Move(&codec.ResultCopy{Result: codec.Result{Sub: busyID, ID: idOf(1)}, From: 10}, 500)
	s.Move(&codec.ResultCopy{Result: codec.Result{Sub: busyID, ID: idOf(2)}, From: 10}, 600)
	var got []PlacedResult
	s.EachBetween(100, 1000, 0, 0, 10, func(r PlacedResult) { got = append(got, r) })
	if want := []PlacedResult{{Position: 500, Group: someGroup, Topic: busyTopic}}; !slices.Equal(got, want) {
		t.Errorf("the new part of the log has %v, want %v", got, want)
	}
}

func TestTheResultsOfADroppedSubscriptionAreFreedInSteps(t *testing.T) {
	s := newResults()
	for offset := range uint64(3) {
		s.Add(busy, resultOf(offset, 0))
	}
	s.DropSub(busy)
	s.AddSub(busy, busyID+1, someGroup, busyTopic)
	wantResults(t, s, busy, 0)
	s.EachBetween(0, 1000, 0, 0, 10, func(r PlacedResult) { t.Errorf("retention would keep %v", r) })
	if !s.FreeDropped(2) || s.FreeDropped(2) || s.byKey.Rows.Len() != 0 {
		t.Errorf("freeing 3 rows has not taken two steps, and %d remain", s.byKey.Rows.Len())
	}
}

func TestAViewOfResultsIgnoresLaterChanges(t *testing.T) {
	s, loaded := newResults(), newResults()
	s.Add(busy, resultOf(1, 0))
	s.Add(busy, resultOf(2, 0))
	view := s.Freeze()
	defer s.Thaw()
	s.Add(busy, resultOf(3, 0))
	s.DropSub(busy)
	for row := range view.Rows(busy) {
		for i := range row.Results {
			if !loaded.Load(busy, &row.Results[i]) || loaded.Load(busy, &row.Results[i]) {
				t.Errorf("result %d is not loaded exactly once", i)
			}
		}
	}
	wantResults(t, loaded, busy, 0, 1, 2)
}
