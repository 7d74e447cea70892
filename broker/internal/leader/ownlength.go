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

// ownLength is a row of a pop's answer whose message specifies its lease length.
type ownLength struct {
	row int
	ms  int64
}

const (
	changeEntryBytes = 32 // in a CHANGE record

	// While the log's buffer is full, a worker retries fitLeases up to ringPauses times, ringPause apart. After that
	// the leases stay as they were granted.
	ringPause  = 10 * time.Millisecond
	ringPauses = 100
)

// noteLength notes the lease length that the message in row i specifies, if any.
func (w *Pop) noteLength(i int, payload []byte) {
	if !w.lengthOpen {
		return
	}
	if ms := codec.Invisible(payload); ms > 0 {
		w.result.lengths = append(w.result.lengths, ownLength{i, ms})
	}
}

// fitLeases gives the leases of w the lengths that their messages specify, and updates the answer in frame. It returns
// false if the log's buffer is full. It takes the lock.
func (en *encoder) fitLeases(w *Pop, frame []byte) bool {
	if len(w.result.lengths) == 0 || w.repeats != 0 {
		return true
	}
	need := journal.Need{
		Bytes: len(w.result.lengths)*changeEntryBytes + node.SmallRecordBytes,
		Disk:  journal.ForState,
	}
	_, err := en.Write(need, func(*journal.Tx) error {
		if en.subs.bySlot[w.sub].id == w.subID {
			en.writeLengths(w, frame)
		}
		return nil
	})
	return !errors.Is(err, journal.ErrBufferFull) // after any other refusal the leases stay as they were granted
}

func (en *encoder) writeLengths(w *Pop, frame []byte) {
	g, _ := en.State.Sessions.GroupByID(w.group)
	rules := g.Rules.Of(w.result.token)
	nowMs := en.NowMs()
	rec := en.leases.beginChange(w.subID, w.session)
	for _, x := range w.result.lengths {
		row := &w.result.rows[x.row]
		got, ok := en.State.Leases.Granted(w.sub, row.queue, row.offset)
		if !ok || got.Token != w.result.token || got.Ordinal != 0 {
			continue
		}
		endMs := en.fittedEnd(w, x.ms, &got, rules)
		if endMs == got.EndMs {
			continue
		}
		rec.Entries = append(rec.Entries, codec.ChangeEntry{
			Queue: row.queue, Kind: codec.ChangeFitted, Offset: row.offset, Token: got.Token, AtMs: endMs,
		})
		got.EndMs = endMs
		putLeaseTerms(frame, x.row, rules, &got, nowMs)
	}
	if len(rec.Entries) > 0 {
		en.leases.flushChange(rec)
		w.Gate = en.Log.Appended()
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
func (en *encoder) fittedEnd(w *Pop, ms int64, got *lease.Granted, rules *protocol.GroupRules) int64 {
	ms = min(max(ms, protocol.MinInvisibleMs), int64(rules.MaxInvisibleMs))
	if rules.MaxTotalMs > 0 {
		ms = min(ms, int64(rules.MaxTotalMs))
	}
	mustNotShorten := w.conn.Features&protocol.FeatureOwnLengths == 0 ||
		w.sequence != 0 && w.result.token <= en.pops.bySession[w.sessSlot].repeated
	if ms == w.result.leaseMs || ms < w.result.leaseMs && mustNotShorten {
		return got.EndMs
	}
	return w.result.startMs + ms
}
