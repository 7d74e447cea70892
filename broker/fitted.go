package broker

import (
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// A message may say how long its leases are (codec.Invisible). A pop that names no invisible time itself finds that when
// it has read the body, behind the grant. Before the answer leaves, a CHANGE record gives such a lease its length. The
// answer depends on that record: a crash leaves nobody with a lease that is shorter than he was told. The repetition of a pop
// is told the leases as they are.

// ownLength is a row of a pop's answer whose message asks for leases of its own length.
type ownLength struct {
	row int
	ms  int64
}

const (
	changeEntryBytes = 32 // in a CHANGE record

	// ringPause is how long a worker waits when the log's buffer has no room for a record that an answer needs, and
	// ringPauses how often. Then the leases stay as they were granted.
	ringPause  = 10 * time.Millisecond
	ringPauses = 100
)

// noteLength notes what the message in row i of the answer of w asks for.
func (w *waiter) noteLength(i int, payload []byte) {
	if !w.lengthOpen {
		return
	}
	if ms := codec.Invisible(payload); ms > 0 {
		w.result.lengths = append(w.result.lengths, ownLength{i, ms})
	}
}

// fitLeases gives leases of w, whose answer has this frame, the length that their messages ask for, and tells it there. It is
// false when the log's buffer has no room for that.
func (e *Engine) fitLeases(w *waiter, frame []byte) bool {
	if len(w.result.lengths) == 0 || w.repeats != 0 {
		return true
	}
	sec := e.enter()
	defer sec.leave()
	if e.failed.Load() || sec.subRun[w.sub].id != w.subID || e.log.Version() < 5 {
		return true
	}
	worst := len(w.result.lengths)*changeEntryBytes + worstSmall
	if !sec.diskFor(worst, grantReserve) {
		return true
	}
	if !sec.Claim(worst) {
		return false
	}
	defer sec.Release(worst)
	g, _ := sec.State.Sessions.GroupByID(w.group)
	rules := g.Rules.Of(w.result.token)
	nowMs := e.lease.Fine(e.clock.Mono())
	rec := &sec.scratch.change
	*rec = codec.Change{Sub: w.subID, Session: w.session, Entries: rec.Entries[:0]}
	for _, x := range w.result.lengths {
		row := &w.result.rows[x.row]
		got, ok := sec.State.Leases.Granted(w.sub, row.queue, row.offset)
		if !ok || got.Token != w.result.token || got.Ordinal != 0 {
			continue
		}
		endMs := sec.fittedEnd(w, x.ms, &got, rules)
		if endMs == got.EndMs {
			continue
		}
		rec.Entries = append(rec.Entries, codec.ChangeEntry{
			Queue: row.queue, Kind: codec.ChangeFitted, Offset: row.offset, Token: got.Token, AtMs: endMs,
		})
		left, budgetMs := lease.Budget(rules, got.Renewals, endMs, got.SinceMs)
		protocol.PutLeaseTerms(frame[protocol.HeaderBytes:], x.row, uint32(max(endMs-nowMs, 0)), uint32(min(budgetMs, 1<<32-1)), left)
	}
	if len(rec.Entries) > 0 {
		sec.flushChange(rec)
		w.gate = e.log.Appended()
		sec.settleDown(nil)
	}
	return true
}

// fittedEnd is when a lease ends whose message asks for ms, within the rules of its group. It is not made shorter for a
// client that does not expect that, nor when the repetition of the pop has overtaken this answer, and has told of the lease
// as it was.
func (e *section) fittedEnd(w *waiter, ms int64, got *lease.Granted, rules *protocol.GroupRules) int64 {
	ms = min(max(ms, protocol.MinInvisibleMs), int64(rules.MaxInvisibleMs))
	if rules.MaxTotalMs > 0 {
		ms = min(ms, int64(rules.MaxTotalMs))
	}
	told := w.conn.features&protocol.FeatureOwnLengths == 0 || w.sequence != 0 && w.result.token <= e.sessRun[w.sessSlot].repeated
	if ms == w.result.leaseMs || ms < w.result.leaseMs && told {
		return got.EndMs
	}
	return w.result.startMs + ms // like any other, whatever the bodies had to be waited for
}
