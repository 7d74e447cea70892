package lease

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// A message that is taken from a stalled holder is ready at once and counts an expiry. The holder can no longer ack it.
func TestTakenFromAStalledHolder(t *testing.T) {
	s, worker, r := leaseOfOne(t)
	s.expectOK("renewal", s.change(worker, r, Change{Ordinal: 1, InvisibleMs: 40 * second}).Verdict)
	take := func(atMs int64) {
		t.Helper()
		s.append(&codec.Change{Sub: r.Sub, Session: r.Session, Entries: []codec.ChangeEntry{
			{Queue: r.Queue, Kind: codec.ChangeStalled, Offset: r.Offset, Token: r.Token, AtMs: atMs},
		}}, worker)
	}
	take(0)
	if v := s.table.CheckAck(&r); v.Apply || v.Status != protocol.Stale || v.Reason != protocol.ReasonReleased {
		t.Errorf("a late ack: %+v", v)
	}
	s.expect("a late renewal", s.change(worker, r, Change{Ordinal: 2, InvisibleMs: 40 * second}).Verdict, protocol.Stale, protocol.ReasonReleased)
	r = s.pop1(worker, 30*second)
	if g, _ := s.table.Granted(s.slot(), 0, 0); g.Expiries != 1 || g.Attempts != 2 || g.After != CauseExpired {
		t.Errorf("%+v", g)
	}
	take(codec.DeadAtMs)
	if n := s.table.Dead(); n != 1 {
		t.Errorf("%d dead letters", n)
	}
}
