package lease

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/outcomes"
)

// This file connects the table with outcomes.Attempts.

// pastAttempts returns what is remembered of the attempts at e, which is finishing. n is its note, or nil.
func (e *entry) pastAttempts(n *note) outcomes.Attempts {
	p := outcomes.Attempts{
		Offset: e.offset, Cursor: e.cursor,
		Count: e.countedAttempts(), Failures: e.failures, Expiries: e.expiries, Losses: e.losses,
	}
	if n != nil {
		p.SetHistory(n.oldest, n.newest)
	}
	return p
}

// PastAttemptsBetween is like NotesBetween, for finished messages. It also returns the messages whose history ends
// after the range and has an unknown beginning.
func (t *Table) PastAttemptsBetween(first, end uint64, from uint32, limit int) (list []NotedMessage, next uint32) {
	next = t.Endings.EachAttemptsBetween(first, end, from, limit, func(p *outcomes.Attempts) {
		if c := t.cursors.At(p.Cursor); c.sub != 0 {
			list = append(list, NotedMessage{t.subs.At(c.sub).id, c.queue, p.Offset, Note{Newest: p.Newest}})
		}
	})
	return list, next
}

// HistoryAt is like NoteAt, but also returns the position of the latest attempt at a finished message that the table
// still remembers.
func (t *Table) HistoryAt(slot uint32, queue uint16, offset uint64) Note {
	if p := t.Endings.AttemptsAt(t.queues[slot][queue], offset); p != nil {
		return Note{Newest: p.Newest}
	}
	return t.NoteAt(slot, queue, offset)
}

// isFinished reports whether a message has a finished entry or a tombstone.
func (t *Table) isFinished(cursor uint32, offset uint64) bool {
	i := t.index.Get(cursor, &t.cursors.At(cursor).entries, offset)
	return i != 0 && t.entries.At(i).state == finished || t.Endings.At(cursor, offset) != nil
}

// pastAttempts writes the attempts at the finished messages of all subscriptions, in no particular order.
func (w *rowWriter) pastAttempts() {
	var row codec.PastAttemptsRow
	for p := range w.v.endings.Attempts() {
		c := w.v.cursors.At(p.Cursor)
		if c.sub == 0 { // the cursor was dropped
			continue
		}
		row.Messages = append(row.Messages, codec.PastAttempts{
			Sub: w.v.subs.At(c.sub).id, Queue: c.queue, Offset: p.Offset, Newest: p.Newest,
			Attempts: p.Count, Failures: p.Failures, Expiries: p.Expiries, Losses: p.Losses,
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
		if slot, ok := t.Subs.SlotOf(m.Sub); ok && int(m.Queue) < len(t.queues[slot]) {
			ci = t.queues[slot][m.Queue]
		}
		if ci == 0 || !t.isFinished(ci, m.Offset) || t.Endings.AttemptsAt(ci, m.Offset) != nil {
			return fmt.Errorf("the attempts at offset %d of queue %d of subscription %d are a duplicate or have no finished message",
				m.Offset, m.Queue, m.Sub)
		}
		t.Endings.KeepAttempts(outcomes.Attempts{
			Offset: m.Offset, Newest: m.Newest, Cursor: ci,
			Count: m.Attempts, Failures: m.Failures, Expiries: m.Expiries, Losses: m.Losses,
		})
	}
	return nil
}
