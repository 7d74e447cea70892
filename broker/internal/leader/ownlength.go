package leader

import (
	"errors"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// A message may specify its own lease length (codec.Invisible). If the pop names no invisible time, the encoder finds
// that length in the body, after the grant, and appends a CHANGE record that adjusts the lease. The answer waits for
// that record, so that no crash leaves a lease shorter than the answer stated. A repeated pop gets the leases
// unchanged.

const (
	changeEntryBytes = 32 // in a CHANGE record

	// While the log's buffer is full, a worker retries fitLeases up to ringPauses times, ringPause apart. After that
	// the leases stay as they were granted.
	ringPause  = 10 * time.Millisecond
	ringPauses = 100
)

// fitLeases gives the leases of w the lengths that their messages specify, and updates the answer in frame. It returns
// false if the log's buffer is full. It takes the lock.
func (ps *pops) fitLeases(w *Pop, frame []byte) bool {
	if len(w.result.Lengths) == 0 || w.repeats != 0 {
		return true
	}
	need := journal.Need{
		Bytes: len(w.result.Lengths)*changeEntryBytes + node.SmallRecordBytes,
		Disk:  journal.ForState,
	}
	_, err := ps.Write(need, func(*journal.Tx) error {
		if ps.subs.bySlot[w.sub].id == w.subID {
			ps.writeLengths(w, frame)
		}
		return nil
	})
	return !errors.Is(err, journal.ErrBufferFull) // after any other refusal the leases stay as they were granted
}

func (ps *pops) writeLengths(w *Pop, frame []byte) {
	g, _ := ps.State.Sessions.GroupByID(w.group)
	rules := g.Rules.Of(w.result.Token)
	nowMs := ps.NowMs()
	rec := ps.leases.beginChange(w.subID, w.session)
	for _, x := range w.result.Lengths {
		row := &w.result.Rows[x.Row]
		got, ok := ps.State.Leases.Granted(w.sub, row.Queue, row.Offset)
		if !ok || got.Token != w.result.Token || got.Ordinal != 0 {
			continue
		}
		endMs := ps.fittedEnd(w, x.Ms, &got, rules)
		if endMs == got.EndMs {
			continue
		}
		rec.Entries = append(rec.Entries, codec.ChangeEntry{
			Queue: row.Queue, Kind: codec.ChangeFitted, Offset: row.Offset, Token: got.Token, AtMs: endMs,
		})
		got.EndMs = endMs
		putLeaseTerms(frame, x.Row, rules, &got, nowMs)
	}
	if len(rec.Entries) > 0 {
		ps.leases.flushChange(rec)
		w.Gate = ps.Log.Appended()
	}
}

// putLeaseTerms writes the time and the renewals that a lease has left into a row of an encoded answer.
func putLeaseTerms(frame []byte, row int, rules *protocol.GroupRules, got *lease.Granted, nowMs int64) {
	left, budgetMs := lease.Budget(rules, got.Renewals, got.EndMs, got.SinceMs)
	protocol.PutLeaseTerms(frame[protocol.HeaderBytes:], row, uint32(max(got.EndMs-nowMs, 0)), uint32(min(budgetMs, 1<<32-1)), left)
}

// fittedEnd returns the end of a lease whose message specifies ms, within the rules of its group. It never shortens a
// lease if the client does not support that, or if a repetition of the pop has already reported the original length. It
// needs the lock.
func (ps *pops) fittedEnd(w *Pop, ms int64, got *lease.Granted, rules *protocol.GroupRules) int64 {
	ms = min(max(ms, protocol.MinInvisibleMs), int64(rules.MaxInvisibleMs))
	if rules.MaxTotalMs > 0 {
		ms = min(ms, int64(rules.MaxTotalMs))
	}
	mustNotShorten := w.conn.Features&protocol.FeatureOwnLengths == 0 ||
		w.sequence != 0 && w.result.Token <= ps.bySession[w.sessSlot].repeated
	if ms == w.result.LeaseMs || ms < w.result.LeaseMs && mustNotShorten {
		return got.EndMs
	}
	return w.result.StartMs + ms
}
