package lease

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// finishNext leases the next message of queue 0, and acks it with a result.
func (s *story) finishNext(by holder) Receipt {
	s.t.Helper()
	s.send(0, 1)
	r := s.pop1(by, 30*second)
	s.append(&codec.Result{Sub: r.Sub, Session: r.Session, Kind: codec.ResultStored, Offset: r.Offset, Token: r.Token, ID: r.ID}, by)
	return r
}

func (s *story) wantResults(when string, receipts []Receipt, want ...bool) {
	s.t.Helper()
	for _, table := range []*Table{s.table, s.loaded()} {
		slot, _ := table.Subs.SlotOf(receipts[0].Sub)
		for i, r := range receipts {
			if x, ok := table.Results.Of(slot, r.ID, s.nowMs); ok != want[i] || ok && x.Offset != r.Offset {
				s.t.Errorf("%s: message %d has the result %+v (%v)", when, i, x, ok)
			}
		}
	}
}

func TestResultsAreForgottenByAgeAndByNumber(t *testing.T) {
	s := newStory(t, 1)
	s.table.Results.Max, s.shadow.Results.Max = 3, 3
	worker := s.session()
	var done []Receipt
	for range 4 {
		done = append(done, s.finishNext(worker))
		s.advance(second)
	}
	s.wantResults("above the limit", done, false, true, true, true)

	s.advance(protocol.DefaultKeepResultsMs - 2*second)
	s.wantResults("after a day", done, false, false, false, true)
	s.send(0, 1)
	s.ack(s.pop1(worker, 30*second))
	if n := s.table.Results.Len(); n != 1 {
		t.Errorf("%d results take memory after the next ack", n)
	}

	s.table.Drop(0, done[0].Topic)
	s.table.Advance(s.nowMs, 100, nil)
	if err := s.table.Audit(); err != nil || s.table.Results.FreeDropped(0) {
		t.Errorf("rows remain of a deleted topic: %v", err)
	}
}

func TestAResultWithAStaleTokenIsAViolation(t *testing.T) {
	s, worker, r := leaseOfOne(t)
	s.refuse("a stale token", &codec.Result{Sub: r.Sub, Kind: codec.ResultStored, Token: r.Token - 1, ID: r.ID}, worker)
	s.wantResults("after the violation", []Receipt{r}, false)
}
