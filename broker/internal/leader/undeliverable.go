package leader

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader/encoder"
	"github.com/leasemq/leasemq/broker/internal/leader/waitlist"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// This file is the slow path of encoding, on which a worker reads bodies that may not be in memory. The lease of a
// message that cannot be delivered ends without counting as a failure.

// encodeFromDisk encodes the answer to a POP or PULL, and may wait for the disk. If a read fails or finds damage, it
// reads the messages one by one before it skips any. It returns nil if the pop waits again or was answered, or if the
// node is closing.
func (ps *pops) encodeFromDisk(w *Pop) []byte {
	if w.repeats != 0 && w.unsent != nil { // it may have waited behind its original, and need no reads any more
		var replaced bool
		if ps.Hold(func(*journal.Tx) { replaced = w.isReplaced() }); replaced && ps.skipUndeliverable(w, nil) {
			return nil
		}
	}
	frame, bad := ps.tryEncoding(w)
	for ; len(bad) > 0; frame, bad = ps.tryEncoding(w) {
		if slices.ContainsFunc(bad, func(b encoder.Undeliverable) bool { return errors.Is(b.Why, mmaplog.ErrClosed) }) {
			return nil
		}
		if w.pull.on {
			ps.skipUnreadable(w, bad)
		} else if ps.skipUndeliverable(w, bad) {
			return nil // the pop was answered or waits again
		}
	}
	for range ringPauses {
		if ps.fitLeases(w, frame) {
			break
		}
		time.Sleep(ringPause)
	}
	if n := w.result.NumInWholeBlocks(); n > 0 {
		ps.Stats.DeliveredInBlocks.Add(n)
	}
	return frame
}

var errWithdrawn = errors.New("broker: the lease no longer belongs to this answer")

// tryEncoding returns the answer to a pop, or the rows that must be removed from it first.
func (ps *pops) tryEncoding(w *Pop) (frame []byte, bad []encoder.Undeliverable) {
	if frame, bad = ps.encoder.EncodeFromDisk(w.answer()); bad != nil {
		return nil, bad
	}
	return frame, ps.endProtection(w, frame)
}

// unreadableWaitMs is how long a message that cannot be read now waits for its next try.
const unreadableWaitMs = 5_000

// skipUndeliverable removes the bad rows from a pop and ends their leases. If no row is left, it retries the pop. It
// returns true if the pop now waits again or was answered. It takes the lock.
func (ps *pops) skipUndeliverable(w *Pop, bad []encoder.Undeliverable) (finished bool) {
	ps.Lock()
	defer ps.Unlock()
	if ps.HasFailed.Load() {
		ps.setRefusal(w, journal.ErrFailed)
		w.conn.Answer(w)
		return true
	}
	replaced := w.isReplaced()
	for i := range bad {
		if replaced || bad[i].Why == errWithdrawn {
			continue
		}
		_, err := ps.Tx.Write(journal.Need{Bytes: node.SmallRecordBytes}, func(*journal.Tx) { ps.skipRow(w, &bad[i]) })
		if err == journal.ErrBufferFull && !w.conn.Gone() && !ps.Stopping() && ps.Ctx.Err() == nil {
			// The other rows are tried again. An answer without them would leave leases that no consumer knows of.
			bad = bad[:i]
			ps.Later(func() { time.Sleep(unreadablePause) })
			break
		}
	}
	w.result.Drop(func(r *encoder.Row) bool {
		return replaced || slices.ContainsFunc(bad, func(b encoder.Undeliverable) bool {
			return b.Queue == r.Queue && b.Offset == r.Offset
		})
	})
	w.Gate = ps.Log.Appended()
	ps.serveWaitingPops()
	if len(w.result.Rows) > 0 {
		return false
	}
	w.uncountOutput()
	read := ps.unsent.remove(w)
	if ps.admin.refuseIfRevoked(w) {
		w.conn.Answer(w)
		return true
	}
	// If the connection is gone, a repetition may have been answered, and nothing would recover a new grant.
	if replaced || ps.superseded(w) || w.conn.Gone() {
		ps.setRefusal(w, supersededBy(0))
		w.conn.Answer(w)
		return true
	}
	nowMs := ps.NowMs()
	switch outcome := ps.try(w, nowMs); {
	case outcome == waitlist.Granted:
		ps.unsent.add(w, cmp.Or(read, &popRead{ended: true}))
		return false
	case outcome == waitlist.Refused:
		w.conn.Answer(w)
	case outcome == waitlist.Gone:
		ps.setGone(w)
		w.conn.Answer(w)
	case (w.dueMs > nowMs || !outcome.IsEmpty()) && !w.conn.Gone():
		ps.wait(w)
		ps.waiting.Wake(w.sub)
	default:
		ps.setEmpty(w)
		w.conn.Answer(w)
	}
	return true
}

// setGone sets the outcome of a pop whose session or subscription ended while a worker held it. It needs the lock.
func (ps *pops) setGone(w *Pop) {
	_, w.Status, w.refusal = ps.Session(w.session)
	w.Gate = ps.Log.Appended()
	if w.Status != protocol.OK {
		return
	}
	w.Status = protocol.Empty // after a purge, the client pops again and finds the new subscription
	if _, there := ps.State.Topics.WithID(w.topic); !there {
		ps.setRefusal(w, errTopicDeleted)
	}
}

// skipRow ends the lease of an undeliverable message. A lost message is skipped, a late one becomes a dead letter, and
// one that cannot be read now is retried after unreadableWaitMs. It needs the lock.
func (ps *pops) skipRow(w *Pop, row *encoder.Undeliverable) {
	got, ok := ps.State.Leases.Granted(w.sub, row.Queue, row.Offset)
	if !ok || got.Token != w.result.Token || ps.subs.bySlot[w.sub].id != w.subID {
		return
	}
	ps.keys.RefundStart(w.subID, row.Queue, row.Offset)
	taken := codec.ChangeEntry{Queue: row.Queue, Kind: codec.ChangeTaken, Offset: row.Offset, Token: got.Token}
	switch {
	case row.Why == encoder.ErrLate, row.Why == encoder.ErrUncommitted && ps.dead.HasRoom():
		ps.deadLetterLate(w, row, got.Token)
	case errors.Is(row.Why, stored.ErrLost):
		ps.Tx.Append(&codec.Unreadable{Sub: w.subID, Queue: row.Queue, Offset: row.Offset, Token: got.Token})
		ps.subs.leaseEnded(w.subID, row.Queue, w.session)
		ps.reportSkipped(w, row)
	case errors.Is(row.Why, stored.ErrGone): // the next pop that reaches the message skips it as dropped
		ps.leases.flushChange(ps.leases.beginChange(w.subID, w.session, taken))
	default:
		if stored.AwaitsRepair(row.Why) {
			ps.Stats.IndexHoles.Add(1)
		}
		taken.AtMs = ps.Lease.Now() + unreadableWaitMs
		ps.leases.flushChange(ps.leases.beginChange(w.subID, w.session, taken))
	}
}

// reportSkipped counts and logs a lost message. It needs the lock.
func (ps *pops) reportSkipped(w *Pop, row *encoder.Undeliverable) {
	ps.Stats.Unreadable.Add(1)
	var topic string
	if slot, ok := ps.State.Topics.WithID(w.topic); ok {
		topic = ps.State.Topics.Name(slot)
	}
	bad, group := *row, w.group
	ps.Later(func() {
		ps.Logger.Error("a damaged message was skipped", "topic", topic, "queue", bad.Queue, "offset", bad.Offset,
			"position", bad.Position, "group", group, "why", bad.Why.Error())
	})
}

// Abandon releases what was granted to a pop whose client has disconnected before the answer. It takes the lock.
func (ld *Leader) Abandon(w *Pop) {
	if w.unsent != nil {
		ld.Hold(func(*journal.Tx) { ld.unsent.remove(w) })
	}
	// A pull is granted nothing. A pop with a sequence is repeated, or the next one releases its leases.
	if w.Status != protocol.OK || w.pull.on || w.sequence != 0 {
		return
	}
	need := journal.Need{Bytes: len(w.result.Rows)*changeBytes + node.SmallRecordBytes}
	_, _ = ld.Write(need, func(*journal.Tx) error { // after a refusal the leases expire
		if s, ok := ld.State.Sessions.Session(w.session); !ok || s.Ended || ld.subs.bySlot[w.sub].id != w.subID {
			return nil
		}
		rec := ld.leases.beginChange(w.subID, w.session)
		for _, row := range w.result.Rows {
			if got, ok := ld.State.Leases.Granted(w.sub, row.Queue, row.Offset); ok && got.Token == w.result.Token {
				rec.Entries = append(rec.Entries, codec.ChangeEntry{
					Queue: row.Queue, Kind: codec.ChangeUnseen, Offset: row.Offset, Token: w.result.Token,
				})
			}
		}
		ld.leases.flushChange(rec)
		return nil
	})
}

// unreadablePause delays the next try of a POP or PULL that can neither deliver nor skip a message now.
const unreadablePause = 100 * time.Millisecond

// skipUnreadable removes lost and deleted messages from the answer to a PULL. The answer ends before a message that may
// be readable later. It takes the lock.
func (ps *pops) skipUnreadable(w *Pop, bad []encoder.Undeliverable) {
	ps.Lock()
	defer ps.Unlock()
	for i := range bad {
		b := &bad[i]
		if errors.Is(b.Why, stored.ErrLater) {
			w.result.Drop(func(r *encoder.Row) bool { return r.Offset >= b.Offset })
			w.pull.offset = b.Offset
			ps.Later(func() { time.Sleep(unreadablePause) }) // an immediate retry would fail too
			break
		}
		w.result.Drop(func(r *encoder.Row) bool { return r.Offset == b.Offset })
		if !errors.Is(b.Why, stored.ErrGone) && b.Why != encoder.ErrUncommitted {
			w.pull.damaged++
			ps.reportSkipped(w, b)
		}
	}
	if len(w.result.Rows) == 0 {
		w.Status = protocol.Empty
	}
}
