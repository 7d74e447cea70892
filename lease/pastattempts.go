package lease

import (
	"fmt"
	"math"

	"github.com/leasemq/leasemq/codec"
)

// pastAttempts keeps the counters and the attempt history of a finished message that has had a grant. It exists for as
// long as the message's finished entry or tombstone does, so the limits of settled.go bound these rows too. Each takes
// as much memory as a tombstone.
//
// Retention copies the history of a finished message only out of a segment that has not expired, so its records may be
// gone before the row is. No decision depends on these rows, and older snapshots lack them. They are therefore not part
// of Hash.
type pastAttempts struct {
	offset                     uint64
	newest                     uint64 // position of the record of the latest attempt, or 0
	chainKiB                   uint32 // 1 plus the distance to the oldest record of the chain; 0 if unknown
	cursor                     uint32
	attempts                   uint16
	failures, expiries, losses uint8
}

func (p *pastAttempts) MapKey() (cursor uint32, offset uint64) { return p.cursor, p.offset }

// mayBeginBefore reports whether the history may have a record below a log position. Snapshots omit its beginning.
func (p *pastAttempts) mayBeginBefore(position uint64) bool {
	return p.chainKiB == 0 || p.newest < position+uint64(p.chainKiB-1)<<10
}

// keepPastAttempts remembers the attempts at a message that is finishing. e must still have its note.
func (t *Table) keepPastAttempts(e *entry) {
	if e.attempts == 0 {
		return
	}
	p := pastAttempts{
		offset: e.offset, cursor: e.cursor,
		attempts: e.countedAttempts(), failures: e.failures, expiries: e.expiries, losses: e.losses,
	}
	if e.hasNote {
		n := t.notes.rows.At(t.notes.find(e.cursor, e.offset))
		p.newest = n.newest
		if kib := 1 + (n.newest-n.oldest+1023)>>10; kib <= math.MaxUint32 {
			p.chainKiB = uint32(kib)
		}
	}
	t.past.add(p)
}

// movePastAttempts applies the HISTORY record at a log position to a finished message of the subscription at slot.
func (t *Table) movePastAttempts(slot uint32, r *codec.History, position uint64) {
	if int(r.Queue) >= len(t.queues[slot]) || len(r.Attempts) == 0 {
		return
	}
	if i := t.past.find(t.queues[slot][r.Queue], r.Offset); i != 0 && t.past.rows.At(i).newest == r.Newest {
		p := t.past.rows.Mut(i)
		p.newest, p.chainKiB = position, 1
	}
}

// PastAttemptsBetween is like NotesBetween, for finished messages. It also returns the messages whose history ends
// after the range and has an unknown beginning.
func (t *Table) PastAttemptsBetween(first, end uint64, from uint32, limit int) (list []NotedMessage, next uint32) {
	rows := t.past.rows
	for i := max(from, 1); i < rows.End(); i++ {
		if limit--; limit < 0 {
			return list, i
		}
		if p := rows.At(i); rows.Used(i) && p.newest != 0 && p.newest >= first && p.mayBeginBefore(end) {
			if c := t.cursors.At(p.cursor); c.sub != 0 {
				list = append(list, NotedMessage{t.subs.At(c.sub).id, c.queue, p.offset, Note{Newest: p.newest}})
			}
		}
	}
	return list, 0
}

func (t *Table) forgetPastAttempts(cursor uint32, offset uint64) {
	if i := t.past.find(cursor, offset); i != 0 {
		t.past.remove(i)
	}
}

// removeTombstone frees tombstone i, which must be on no list, together with the attempts at its message.
func (t *Table) removeTombstone(i uint32) {
	t.forgetPastAttempts(t.tombstones.rows.At(i).MapKey())
	t.tombstones.remove(i)
}

// countPastAttempts fills in the counters of l, which describes the tombstone m.
func (t *Table) countPastAttempts(m *tombstone, l *Look) {
	i := t.past.find(m.MapKey())
	l.Counted = i != 0 || m.token == 0 // a message without a token never had a grant
	if i != 0 {
		p := t.past.rows.At(i)
		l.Attempts, l.Failures, l.Expiries, l.Losses = p.attempts, p.failures, p.expiries, p.losses
	}
}

// HistoryAt is like NoteAt, but also returns the position of the latest attempt at a finished message that the table
// still remembers.
func (t *Table) HistoryAt(slot uint32, queue uint16, offset uint64) Note {
	if i := t.past.find(t.queues[slot][queue], offset); i != 0 {
		return Note{Newest: t.past.rows.At(i).newest}
	}
	return t.NoteAt(slot, queue, offset)
}

// KeepsTombstonesSince reports whether a subscription still has the tombstones of all messages that finished at or
// after a time on the lease clock. If so, such a message that is done and has no tombstone had exactly one attempt.
func (t *Table) KeepsTombstonesSince(slot uint32, sinceMs int64) bool {
	horizonMs := t.subs.At(slot).horizonMs
	return horizonMs < 0 || horizonMs < sinceMs
}

// isFinished reports whether a message has a finished entry or a tombstone.
func (t *Table) isFinished(cursor uint32, offset uint64) bool {
	i := t.index.Get(cursor, &t.cursors.At(cursor).entries, offset)
	return i != 0 && t.entries.At(i).state == finished || t.tombstones.find(cursor, offset) != 0
}

// pastAttempts writes the attempts at the finished messages of all subscriptions, in no particular order.
func (w *rowWriter) pastAttempts() {
	var row codec.PastAttemptsRow
	for i := uint32(1); i < w.v.past.End() && w.err == nil; i++ {
		if !w.v.past.Used(i) {
			continue
		}
		p := w.v.past.At(i)
		c := w.v.cursors.At(p.cursor)
		if c.sub == 0 { // the cursor was dropped
			continue
		}
		row.Messages = append(row.Messages, codec.PastAttempts{
			Sub: w.v.subs.At(c.sub).id, Queue: c.queue, Offset: p.offset, Newest: p.newest,
			Attempts: p.attempts, Failures: p.failures, Expiries: p.expiries, Losses: p.losses,
		})
		if len(row.Messages) == codec.MaxPastAttemptsRow {
			w.row(codec.RowPastAttempts, row.Append(w.buf))
			row.Messages = row.Messages[:0]
		}
	}
	if len(row.Messages) > 0 {
		w.row(codec.RowPastAttempts, row.Append(w.buf))
	}
}

// pastAttempts loads the attempts at finished messages that are already loaded.
func (l *Loader) pastAttempts(b []byte) error {
	var r codec.PastAttemptsRow
	if err := r.Decode(b); err != nil {
		return err
	}
	t := l.t
	for _, m := range r.Messages {
		var ci uint32
		if slot, ok := t.byID[m.Sub]; ok && int(m.Queue) < len(t.queues[slot]) {
			ci = t.queues[slot][m.Queue]
		}
		if ci == 0 || !t.isFinished(ci, m.Offset) || t.past.find(ci, m.Offset) != 0 {
			return fmt.Errorf("the attempts at offset %d of queue %d of subscription %d are a duplicate or have no finished message",
				m.Offset, m.Queue, m.Sub)
		}
		t.past.add(pastAttempts{
			offset: m.Offset, newest: m.Newest, cursor: ci,
			attempts: m.Attempts, failures: m.Failures, expiries: m.Expiries, losses: m.Losses,
		})
	}
	return nil
}

// auditPastAttempts checks that no row has outlived its message.
func (t *Table) auditPastAttempts() error {
	for i := uint32(1); i < t.past.rows.End(); i++ {
		if t.past.rows.Used(i) && !t.isFinished(t.past.rows.At(i).MapKey()) {
			return fmt.Errorf("the past attempts at offset %d have no finished message", t.past.rows.At(i).offset)
		}
	}
	return nil
}
