package leader

import (
	"cmp"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader/waitlist"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// This file is the slow path of encoding, on which a worker reads bodies that may not be in memory. Every record is
// verified before it is delivered. The lease of a message that cannot be delivered ends without counting as a failure.

// encodeFromDisk encodes the answer to a POP or PULL, and may wait for the disk. If a read fails or finds damage, it
// reads the messages one by one before it skips any. It returns nil if the pop waits again or was answered, or if the
// node is closing.
func (en *encoder) encodeFromDisk(w *Pop) []byte {
	if w.repeats != 0 && w.unsent != nil { // it may have waited behind its original, and need no reads any more
		var replaced bool
		if en.Hold(func(*journal.Tx) { replaced = w.isReplaced() }); replaced && en.skipUndeliverable(w, nil) {
			return nil
		}
	}
	frame, bad := en.tryEncoding(w)
	for ; len(bad) > 0; frame, bad = en.tryEncoding(w) {
		if slices.ContainsFunc(bad, func(b undeliverableRow) bool { return errors.Is(b.why, mmaplog.ErrClosed) }) {
			return nil
		}
		if w.pull.on {
			en.skipUnreadable(w, bad)
		} else if en.skipUndeliverable(w, bad) {
			return nil // the pop was answered or waits again
		}
	}
	for range ringPauses {
		if en.fitLeases(w, frame) {
			break
		}
		time.Sleep(ringPause)
	}
	en.countWholeBlocks(w)
	return frame
}

// undeliverableRow is a granted message that cannot be delivered.
type undeliverableRow struct {
	popRow
	why error // errLate, errUncommitted, errWithdrawn, or a failure of package stored
}

var (
	errLate        = errors.New("broker: the message has missed its start deadline")
	errUncommitted = errors.New("broker: the transaction of the message was never committed")
	errWithdrawn   = errors.New("broker: the lease no longer belongs to this answer")
)

// tryEncoding returns the answer to a pop, or the rows that must be removed from it first.
func (en *encoder) tryEncoding(w *Pop) (frame []byte, bad []undeliverableRow) {
	if bad = en.readCheckpoints(w); bad != nil {
		return nil, bad
	}
	startMs := en.NowMs()
	frame, err := en.appendAnswer(make([]byte, 0, w.result.answerBytes()), w, en.fromDisk)
	for err != nil { // a message can miss its start deadline between the two steps
		var records map[uint64][]byte
		if records, bad = en.readEach(w); bad != nil {
			return nil, bad
		}
		startMs = en.NowMs()
		frame, err = en.appendAnswer(frame[:0], w, fromRecords(records))
	}
	if !w.pull.on && w.Status == protocol.OK { // the leases have been running during the reads
		protocol.AgePopAnswer(frame[protocol.HeaderBytes:], uint32(min(en.NowMs()-startMs, math.MaxUint32)))
	}
	return frame, en.endProtection(w, frame)
}

// readEach reads the records of a pop one by one. It returns them by position, and the rows that cannot be delivered.
func (en *encoder) readEach(w *Pop) (records map[uint64][]byte, bad []undeliverableRow) {
	records = map[uint64][]byte{}
	for i := range w.result.rows {
		row := &w.result.rows[i]
		m, err := en.Messages.Record(w.nameOf(row), row.entry())
		if err != nil {
			bad = append(bad, undeliverableRow{popRow: *row, why: err})
			continue
		}
		row.position, row.size, row.flags = m.Entry.Position, m.Entry.Size, m.Entry.Flags
		records[row.position] = m.Raw
		if why := en.checkDeliverable(w, row, m.Raw); why != nil {
			if row.allowLate = en.runsAnyway(w, row, why); !row.allowLate {
				bad = append(bad, undeliverableRow{popRow: *row, why: why})
			}
		}
	}
	return records, bad
}

// unreadableWaitMs is how long a message that cannot be read now waits for its next try.
const unreadableWaitMs = 5_000

// skipUndeliverable removes the bad rows from a pop and ends their leases. If no row is left, it retries the pop. It
// returns true if the pop now waits again or was answered. It takes the lock.
func (en *encoder) skipUndeliverable(w *Pop, bad []undeliverableRow) (finished bool) {
	en.Lock()
	defer en.Unlock()
	if en.HasFailed.Load() {
		en.pops.setRefusal(w, journal.ErrFailed)
		w.conn.Answer(w)
		return true
	}
	replaced := w.isReplaced()
	for i := range bad {
		if replaced || bad[i].why == errWithdrawn {
			continue
		}
		_, err := en.Tx.Write(journal.Need{Bytes: node.SmallRecordBytes}, func(*journal.Tx) { en.skipRow(w, &bad[i]) })
		if err == journal.ErrBufferFull && !w.conn.Gone() && !en.Stopping() && en.Ctx.Err() == nil {
			// The other rows are tried again. An answer without them would leave leases that no consumer knows of.
			bad = bad[:i]
			en.Later(func() { time.Sleep(unreadablePause) })
			break
		}
	}
	w.result.drop(func(r *popRow) bool {
		return replaced || slices.ContainsFunc(bad, func(b undeliverableRow) bool {
			return b.queue == r.queue && b.offset == r.offset
		})
	})
	w.Gate = en.Log.Appended()
	en.serveWaitingPops()
	if len(w.result.rows) > 0 {
		return false
	}
	w.uncountOutput()
	read := en.unsent.remove(w)
	if en.admin.refuseIfRevoked(w) {
		w.conn.Answer(w)
		return true
	}
	// If the connection is gone, a repetition may have been answered, and nothing would recover a new grant.
	if replaced || en.pops.superseded(w) || w.conn.Gone() {
		en.pops.setRefusal(w, supersededBy(0))
		w.conn.Answer(w)
		return true
	}
	nowMs := en.NowMs()
	switch outcome := en.pops.try(w, nowMs); {
	case outcome == waitlist.Granted:
		en.unsent.add(w, cmp.Or(read, &popRead{ended: true}))
		return false
	case outcome == waitlist.Refused:
		w.conn.Answer(w)
	case outcome == waitlist.Gone:
		en.setGone(w)
		w.conn.Answer(w)
	case (w.dueMs > nowMs || !outcome.IsEmpty()) && !w.conn.Gone():
		en.pops.wait(w)
		en.waiting.Wake(w.sub)
	default:
		en.pops.setEmpty(w)
		w.conn.Answer(w)
	}
	return true
}

// setGone sets the outcome of a pop whose session or subscription ended while a worker held it. It needs the lock.
func (en *encoder) setGone(w *Pop) {
	_, w.Status, w.refusal = en.Session(w.session)
	w.Gate = en.Log.Appended()
	if w.Status != protocol.OK {
		return
	}
	w.Status = protocol.Empty // after a purge, the client pops again and finds the new subscription
	if _, there := en.State.Topics.WithID(w.topic); !there {
		en.pops.setRefusal(w, errTopicDeleted)
	}
}

// drop removes the rows for which out returns true.
func (res *popResult) drop(out func(*popRow) bool) {
	kept := 0
	for i := range res.rows {
		if out(&res.rows[i]) {
			continue
		}
		res.rows[kept] = res.rows[i]
		if len(res.terms) > 0 {
			res.terms[kept] = res.terms[i]
		}
		kept++
	}
	res.rows = res.rows[:kept]
	res.terms = res.terms[:min(kept, len(res.terms))]
}

// skipRow ends the lease of an undeliverable message. A lost message is skipped, a late one becomes a dead letter, and
// one that cannot be read now is retried after unreadableWaitMs. It needs the lock.
func (en *encoder) skipRow(w *Pop, row *undeliverableRow) {
	got, ok := en.State.Leases.Granted(w.sub, row.queue, row.offset)
	if !ok || got.Token != w.result.token || en.subs.bySlot[w.sub].id != w.subID {
		return
	}
	en.keys.RefundStart(w.subID, row.queue, row.offset)
	taken := codec.ChangeEntry{Queue: row.queue, Kind: codec.ChangeTaken, Offset: row.offset, Token: got.Token}
	switch {
	case row.why == errLate, row.why == errUncommitted && en.dead.HasRoom():
		en.deadLetterLate(w, row, got.Token)
	case errors.Is(row.why, stored.ErrLost):
		en.Tx.Append(&codec.Unreadable{Sub: w.subID, Queue: row.queue, Offset: row.offset, Token: got.Token})
		en.subs.leaseEnded(w.subID, row.queue, w.session)
		en.reportSkipped(w, row)
	case errors.Is(row.why, stored.ErrGone): // the next pop that reaches the message skips it as dropped
		en.leases.flushChange(en.leases.beginChange(w.subID, w.session, taken))
	default:
		if stored.AwaitsRepair(row.why) {
			en.Stats.IndexHoles.Add(1)
		}
		taken.AtMs = en.Lease.Now() + unreadableWaitMs
		en.leases.flushChange(en.leases.beginChange(w.subID, w.session, taken))
	}
}

// reportSkipped counts and logs a lost message. It needs the lock.
func (en *encoder) reportSkipped(w *Pop, row *undeliverableRow) {
	en.Stats.Unreadable.Add(1)
	var topic string
	if slot, ok := en.State.Topics.WithID(w.topic); ok {
		topic = en.State.Topics.Name(slot)
	}
	bad, group := *row, w.group
	en.Later(func() {
		en.Logger.Error("a damaged message was skipped", "topic", topic, "queue", bad.queue, "offset", bad.offset,
			"position", bad.position, "group", group, "why", bad.why.Error())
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
	need := journal.Need{Bytes: len(w.result.rows)*changeBytes + node.SmallRecordBytes}
	_, _ = ld.Write(need, func(*journal.Tx) error { // after a refusal the leases expire
		if s, ok := ld.State.Sessions.Session(w.session); !ok || s.Ended || ld.subs.bySlot[w.sub].id != w.subID {
			return nil
		}
		rec := ld.leases.beginChange(w.subID, w.session)
		for _, row := range w.result.rows {
			if got, ok := ld.State.Leases.Granted(w.sub, row.queue, row.offset); ok && got.Token == w.result.token {
				rec.Entries = append(rec.Entries, codec.ChangeEntry{
					Queue: row.queue, Kind: codec.ChangeUnseen, Offset: row.offset, Token: w.result.token,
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
func (en *encoder) skipUnreadable(w *Pop, bad []undeliverableRow) {
	en.Lock()
	defer en.Unlock()
	for i := range bad {
		b := &bad[i]
		if errors.Is(b.why, stored.ErrLater) {
			w.result.drop(func(r *popRow) bool { return r.offset >= b.offset })
			w.pull.offset = b.offset
			en.Later(func() { time.Sleep(unreadablePause) }) // an immediate retry would fail too
			break
		}
		w.result.drop(func(r *popRow) bool { return r.offset == b.offset })
		if !errors.Is(b.why, stored.ErrGone) && b.why != errUncommitted {
			w.pull.damaged++
			en.reportSkipped(w, b)
		}
	}
	if len(w.result.rows) == 0 {
		w.Status = protocol.Empty
	}
}
