package leader

import (
	"errors"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// This file is the slow path of encoding, on which a worker reads bodies that may not be in memory. Every record is
// verified before it is delivered. The lease of a message that cannot be delivered ends without counting as a failure.

// encodeFromDisk encodes the answer to a POP or PULL, and may wait for the disk. If a read fails or finds damage, it
// reads the messages one by one before it skips any. It returns nil if the pop waits again or was answered, or if the
// node is closing.
func (en *encoder) encodeFromDisk(w *Pop) []byte {
	stopped := false
	watched := func(read func([]byte, uint64) error) reader {
		return func(dst []byte, position uint64) (bool, error) {
			end := en.PopReads.Begin()
			err := read(dst, position)
			end(err)
			stopped = stopped || errors.Is(err, mmaplog.ErrClosed)
			return true, err
		}
	}
	read := watched(en.Log.ReadAt)
	waiting := en.readCheckpoints(w)
	frame, err := en.appendAnswer(make([]byte, 0, en.popBytes(w)), w, read)
	for err != nil || len(waiting) > 0 {
		rows := waiting
		if len(rows) == 0 {
			w.readSingly = w.readSingly || err != errUndeliverable // the unreadable bytes may lie between the messages
			rows = en.findUndeliverable(w, watched(en.Log.ReadWhole))
		}
		if stopped {
			return nil // a closed log says nothing about the messages
		}
		if w.pull.on {
			en.skipUnreadable(w, rows)
		} else if en.skipUndeliverable(w, rows) {
			return nil // the pop was answered or waits again
		}
		waiting = en.readCheckpoints(w)
		frame, err = en.appendAnswer(nil, w, read)
	}
	for range ringPauses {
		if en.fitLeases(w, frame) {
			break
		}
		time.Sleep(ringPause)
	}
	return frame
}

// undeliverableRow is a granted message that cannot be delivered.
type undeliverableRow struct {
	popRow
	misplaced    bool // the index points to no record or to another one
	pending      bool // it cannot be read now, but a good copy may exist
	inCheckpoint bool // only its checkpoint is pending, so the index needs no repair
	gone         bool // its segment was removed; retention may have copied it
	late         bool // it has missed its start deadline
	why          string
}

// findUndeliverable reads the records of a pop one by one, and returns those that cannot be delivered.
func (en *encoder) findUndeliverable(w *Pop, read reader) (bad []undeliverableRow) {
	for i := range w.result.rows {
		row := w.result.rows[i]
		record := make([]byte, row.size)
		_, err := read(record, row.position)
		pending := errors.Is(err, mmaplog.ErrRestorePending)
		misplaced := pending // the message waits in the same way
		if err == nil {
			misplaced, err = checkRecord(w, &row, record)
		}
		if err != nil {
			gone := errors.Is(err, mmaplog.ErrRemoved)
			bad = append(bad, undeliverableRow{popRow: row, misplaced: misplaced || gone, pending: pending, gone: gone, why: err.Error()})
		} else if en.isLate(&row, record) {
			if en.runsAlthoughLate(w, &row) {
				w.result.rows[i].allowLate = true
			} else {
				bad = append(bad, undeliverableRow{popRow: row, late: true})
			}
		}
	}
	return bad
}

// misplacedWaitMs is how long a message with a wrong index entry waits for the index to be repaired.
const misplacedWaitMs = 5_000

// skipUndeliverable removes the bad rows from a pop and ends their leases. If no row is left, it retries the pop. It
// returns true if the pop now waits again or was answered. It takes the lock.
func (en *encoder) skipUndeliverable(w *Pop, bad []undeliverableRow) (finished bool) {
	en.Lock()
	defer en.Unlock()
	if en.HasFailed.Load() {
		en.waiting.finish(w, journal.ErrFailed)
		w.conn.Answer(w)
		return true
	}
	bad = slices.DeleteFunc(bad, func(b undeliverableRow) bool { return b.gone && en.findCopy(w, &b) })
	for i := range bad {
		// After a refusal the lease stays, and the message is retried when it expires.
		en.TryWrite(journal.Need{Bytes: node.SmallRecordBytes}, func(*journal.Tx) { en.skipRow(w, &bad[i]) })
	}
	w.result.drop(func(r *popRow) bool {
		return slices.ContainsFunc(bad, func(b undeliverableRow) bool {
			return b.queue == r.queue && b.offset == r.offset
		})
	})
	w.Gate = en.Log.Appended()
	en.serveWaitingPops()
	if len(w.result.rows) > 0 {
		return false
	}
	w.uncountOutput()
	if en.admin.refuseIfRevoked(w) {
		w.conn.Answer(w)
		return true
	}
	if en.pops.superseded(w) {
		en.waiting.finish(w, supersededBy(0))
		w.conn.Answer(w)
		return true
	}
	nowMs := en.NowMs()
	switch outcome := en.pops.offer(w, nowMs); {
	case outcome == popGranted:
		return false
	case outcome == popGone:
		en.setGone(w)
		w.conn.Answer(w)
	case (w.dueMs > nowMs || outcome != popNothing && outcome != popSuspect) && !w.conn.Gone():
		en.waiting.add(w)
		en.waiting.markDirty(w.sub)
	default:
		en.waiting.setEmpty(w)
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
		en.waiting.finish(w, errTopicDeleted)
	}
}

// findCopy points a row at the copy that retention has made, and returns false if there is none. It needs the lock.
func (en *encoder) findCopy(w *Pop, bad *undeliverableRow) bool {
	queueSlot, ok := en.State.Topics.QueueSlot(w.topic, bad.queue)
	if !ok {
		return false
	}
	entry, ok := en.State.Topics.CopyAt(queueSlot, bad.offset)
	if !ok || entry.Position == bad.position {
		return false
	}
	for i := range w.result.rows {
		if row := &w.result.rows[i]; row.queue == bad.queue && row.offset == bad.offset {
			row.position, row.size, row.flags = entry.Position, entry.Size, entry.Flags
		}
	}
	return true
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

// skipRow ends the lease of an undeliverable message. A damaged message is skipped, a late one becomes a dead letter,
// and one with a wrong index entry is retried after misplacedWaitMs. It needs the lock.
func (en *encoder) skipRow(w *Pop, row *undeliverableRow) {
	got, ok := en.State.Leases.Granted(w.sub, row.queue, row.offset)
	if !ok || got.Token != w.result.token || en.subs.bySlot[w.sub].id != w.subID {
		return
	}
	en.keys.RefundStart(w.subID, row.queue, row.offset)
	if row.late {
		en.deadLetterLate(w, row, got.Token)
		return
	}
	if row.gone && en.IsRemoved(consumequeue.Entry{Position: row.position, Flags: row.flags}) &&
		delay.InPlace(row.flags, w.topic, row.queue, row.offset, row.position) {
		// Retention made no copy. The next pop that reaches the message skips it as dropped.
		en.leases.flushChange(en.leases.beginChange(w.subID, w.session, codec.ChangeEntry{
			Queue: row.queue, Kind: codec.ChangeTaken, Offset: row.offset, Token: got.Token,
		}))
		return
	}
	if row.misplaced && en.Mender.Lost(w.topic, row.queue, row.offset) {
		row.misplaced = false
	}
	if row.misplaced {
		if !row.inCheckpoint {
			en.Stats.IndexHoles.Add(1)
		}
		en.leases.flushChange(en.leases.beginChange(w.subID, w.session, codec.ChangeEntry{
			Queue: row.queue, Kind: codec.ChangeTaken,
			Offset: row.offset, Token: got.Token, AtMs: en.Lease.Now() + misplacedWaitMs,
		}))
	} else {
		en.Stats.Unreadable.Add(1)
		rec := codec.Unreadable{Sub: w.subID, Queue: row.queue, Offset: row.offset, Token: got.Token}
		en.Tx.Append(&rec)
		en.waiting.leaseEnded(w.subID, row.queue, w.session)
	}
	topic, group, bad := w.topic, w.group, *row
	name := en.State.Topics.Name(en.State.Topics.SlotOf(topic))
	en.Later(func() {
		what := "a damaged message was skipped"
		if bad.misplaced {
			what = "the queue index points to the wrong record and is being repaired from the log"
			if bad.pending {
				what = "a message cannot be read now, and is delivered later"
			}
			if !bad.inCheckpoint {
				en.Mender.Wrong(topic, bad.queue)
			}
		}
		en.Logger.Error(what, "topic", name, "queue", bad.queue, "offset", bad.offset,
			"position", bad.position, "group", group, "why", bad.why)
	})
}

// Abandon releases what was granted to a pop whose client has disconnected before the answer. It takes the lock.
func (ld *Leader) Abandon(w *Pop) {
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
					Queue: row.queue, Kind: ld.leases.unseenKind(), Offset: row.offset, Token: w.result.token,
				})
			}
		}
		ld.leases.flushChange(rec)
		return nil
	})
}

// misplacedPause delays the answer to a PULL that has met a wrong index entry.
const misplacedPause = 100 * time.Millisecond

// skipUnreadable removes unreadable messages from the answer to a PULL. A message with a wrong index entry is not
// skipped: the answer ends before it, and the index is repaired. It takes the lock.
func (en *encoder) skipUnreadable(w *Pop, bad []undeliverableRow) {
	en.Lock()
	defer en.Unlock()
	for i := range bad {
		b := &bad[i]
		if b.gone && en.findCopy(w, b) {
			continue
		}
		if b.misplaced && !b.gone && !en.Mender.Lost(w.topic, b.queue, b.offset) {
			en.Mender.Wrong(w.topic, b.queue)
			w.result.drop(func(r *popRow) bool { return r.offset >= b.offset })
			w.pull.offset = b.offset
			en.Later(func() { time.Sleep(misplacedPause) }) // an immediate retry would meet the same entry
			break
		}
		w.result.drop(func(r *popRow) bool { return r.offset == b.offset })
		if b.gone {
			continue
		}
		w.pull.damaged++
		en.Stats.Unreadable.Add(1)
		en.Later(func() {
			en.Logger.Error("a damaged message was skipped", "topic", w.topic, "queue", b.queue,
				"offset", b.offset, "position", b.position, "group", w.group, "why", b.why)
		})
	}
	if len(w.result.rows) == 0 {
		w.Status = protocol.Empty
	}
}
