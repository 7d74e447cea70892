package lease

import (
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// loaded returns the table as it would be after a restart from a snapshot.
func (s *story) loaded() *Table {
	s.t.Helper()
	view := s.table.Freeze()
	defer s.table.Thaw()
	table := New()
	l := table.Load(view.NextSub, func(session uint64) (uint32, bool) { return uint32(session), true })
	if err := view.EpochRows(l.Row); err != nil {
		s.t.Fatal(err)
	}
	if err := view.Rows(bySlot, l.Row); err != nil {
		s.t.Fatal(err)
	}
	if err := l.Finish(); err != nil {
		s.t.Fatal(err)
	}
	return table
}

// TestOrdinalOfAnotherCause checks that a change with a used ordinal counts as a repetition only if it has the same
// cause. A client that abandons a renewal and then fails the message with the same ordinal must not get OK.
func TestOrdinalOfAnotherCause(t *testing.T) {
	changes := map[string]Change{
		"renewed":   {InvisibleMs: 60 * second},
		"shortened": {InvisibleMs: 20 * second},
		"released":  {},
		"failed":    {Cause: protocol.CauseFailed},
		"postponed": {Cause: protocol.CausePostponed, InvisibleMs: 40 * second},
		"unseen":    {Cause: protocol.CauseUnseen},
	}
	lengths := map[string]bool{"renewed": true, "shortened": true} // which of the two applies depends on the time
	for first, done := range changes {
		for then, x := range changes {
			s, worker, r := leaseOfOne(t)
			done.Ordinal, x.Ordinal = 1, 1
			s.expectOK(first, s.change(worker, r, done).Verdict)
			status, reason := protocol.Stale, protocol.ReasonOrdinal
			// Format version 1 records an unseen release as a plain release.
			if first == then || lengths[first] && lengths[then] || first == "released" && then == "unseen" {
				status, reason = protocol.OK, protocol.ReasonNone
			}
			for name, table := range map[string]*Table{"": s.table, ", after a start": s.loaded()} {
				c := table.CheckChange(&r, x, &s.rules, s.nowMs, s.rnd)
				s.expect(first+", then "+then+name, c.Verdict, status, reason)
				if c.Apply || c.Token != r.Token {
					t.Errorf("%s, then %s%s: %+v", first, then, name, c)
				}
			}
			if lengths[first] && !lengths[then] { // the lease is still current, so the next ordinal succeeds
				x.Ordinal = 2
				if c := s.change(worker, r, x); !c.Apply || c.Status != protocol.OK {
					t.Errorf("%s, then %s under the next ordinal: %+v", first, then, c)
				}
			}
		}
	}
}

// TestOrdinalBeforeTheLast checks that every change before the one that released the message is treated as a renewal.
func TestOrdinalBeforeTheLast(t *testing.T) {
	s, worker, r := leaseOfOne(t)
	s.expectOK("renewed", s.change(worker, r, Change{Ordinal: 1, InvisibleMs: 60 * second}).Verdict)
	s.expectOK("failed", s.change(worker, r, Change{Ordinal: 2, Cause: protocol.CauseFailed}).Verdict)
	s.expectOK("renewed again", s.change(worker, r, Change{Ordinal: 1, InvisibleMs: 60 * second}).Verdict)
	s.expect("failed under the ordinal of the renewal", s.change(worker, r, Change{Ordinal: 1, Cause: protocol.CauseFailed}).Verdict,
		protocol.Stale, protocol.ReasonOrdinal)
}

// TestReleaseOfAnOlderSnapshot checks that any release counts as a repetition if the snapshot omits the cause of the
// original release.
func TestReleaseOfAnOlderSnapshot(t *testing.T) {
	s, worker, r := leaseOfOne(t)
	s.expectOK("failed", s.change(worker, r, Change{Ordinal: 1, Cause: protocol.CauseFailed}).Verdict)
	for _, table := range []*Table{s.table, s.shadow} {
		i, _ := table.lookup(s.slot(), 0, 0)
		table.entries.Mut(i).ending = endedReleased
	}
	for _, cause := range []protocol.Cause{protocol.CauseRenew, protocol.CauseFailed, protocol.CausePostponed, protocol.CauseUnseen} {
		s.expectOK(cause.String(), s.change(worker, r, Change{Ordinal: 1, Cause: cause}).Verdict)
	}
	s.expect("renewed", s.change(worker, r, Change{Ordinal: 1, InvisibleMs: second}).Verdict, protocol.Stale, protocol.ReasonOrdinal)
	s.expect("ack", s.ack(r), protocol.Stale, protocol.ReasonReleased)
}

// TestVisibleAtOnce checks that a message released without delay is ready from the time stamp of its record, whatever
// the cause, although changes are decided on a clock that runs ahead of the time stamps.
func TestVisibleAtOnce(t *testing.T) {
	for _, cause := range []protocol.Cause{protocol.CauseRenew, protocol.CauseFailed, protocol.CausePostponed, protocol.CauseUnseen} {
		s, worker, r := leaseOfOne(t)
		s.rules.BackOff = protocol.BackOffNone
		c := s.table.CheckChange(&r, Change{Ordinal: 1, Cause: cause}, &s.rules, s.nowMs+7, s.rnd)
		s.expectOK(cause.String(), c.Verdict)
		if c.RemainingMs != 0 {
			t.Errorf("%s: visible in %d ms", cause, c.RemainingMs)
		}
		s.append(&codec.Change{Sub: r.Sub, Session: r.Session, Entries: []codec.ChangeEntry{c.Entry}}, worker)
		if got := s.pop(worker, 0, 1, second); len(got) != 1 {
			t.Errorf("%s: it cannot be had at once", cause)
		}
	}
}
