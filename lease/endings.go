package lease

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/outcomes"
	"github.com/leasemq/leasemq/protocol"
)

// The table keeps nothing about a message that was acked at its first attempt, so it infers that ending: a message that
// the cursor has passed and that has no tombstone (package outcomes) is done. Every event that invalidates this
// inference raises cursor.knownFrom, below which such a message has an unknown ending. These events are:
//
//   - The tombstone of a message that was not acked is discarded, or such a message is passed without getting one.
//   - The filter changes, or the group is reset.
//   - An assigned group commits an offset. A commit does not say which messages its handler rejected.
//   - A snapshot of an older format is loaded.
//
// Snapshots before format version 7 lack endings, so they are not part of Hash. Only a reset that keeps cancellations
// depends on them.

// makeTombstone replaces the finished entry i, which the cursor has passed, with a tombstone, and counts the message in
// the cursor's totals.
func (t *Table) makeTombstone(ci uint32, c *cursor, i uint32) {
	e := t.entries.At(i)
	m := outcomes.NewTombstone(ci, e.offset, e.token, e.sinceMs)
	if e.finishedWithoutAck() {
		m.SetNotAcked(e.ending.mark())
	}
	switch e.ending {
	case endedUnreadable:
		c.unreadable++
	case endedDropped:
		c.dropped++
	case endedFiltered:
		c.skipped++
	default:
		c.finished++
	}
	t.index.Remove(ci, &c.entries, m.Offset)
	t.entries.Free(i)
	t.finishedEntries--
	t.Endings.Add(c.sub, m)
	t.Endings.Trim()
}

// entryOrTombstone returns the entry of a message, or a temporary entry built from its tombstone, or nil.
func (t *Table) entryOrTombstone(slot uint32, queue uint16, offset uint64) *entry {
	if e := t.find(slot, queue, offset); e != nil {
		return e
	}
	m := t.Endings.At(t.queues[slot][queue], offset)
	if m == nil {
		return nil
	}
	e := &entry{offset: m.Offset, token: m.Token, sinceMs: m.SinceMs, cursor: m.Cursor(), state: finished}
	if m.NotAcked() {
		e.ending = endedUnreadable
	}
	return e
}

// mark returns the kind of ending of a message that finished without an ack, or 0 if that is unknown.
func (x ending) mark() codec.MarkKind {
	switch x {
	case endedCancelled:
		return codec.MarkCancelled
	case endedRemoved, endedUnreadable, endedDropped:
		return codec.MarkDropped
	case endedFiltered:
		return codec.MarkSkipped
	}
	return 0
}

// markedEndings maps the results of mark to the protocol's values.
var markedEndings = [...]protocol.Ending{
	0:                   protocol.EndingUnknown,
	codec.MarkCancelled: protocol.EndingCancelled,
	codec.MarkDropped:   protocol.EndingDropped,
	codec.MarkSkipped:   protocol.EndingSkipped,
}

// forgetEndingsBelow records that messages below an offset have an unknown ending, unless they have a tombstone.
func (c *cursor) forgetEndingsBelow(offset uint64) { c.knownFrom = max(c.knownFrom, offset) }

// inferEnding returns the ending of a message that c has passed and that has neither an entry nor a tombstone. A
// message that the subscription's filter excludes is reported as done, because the table does not know its tag.
func (c *cursor) inferEnding(offset uint64) protocol.Ending {
	switch {
	case offset < c.start && c.voidToken == 0: // the group was never reset, so it started after the message
		return protocol.EndingSkipped
	case offset < c.knownFrom:
		return protocol.EndingUnknown
	case offset < c.start:
		return protocol.EndingSkipped
	}
	return protocol.EndingDone
}

// knownAfterReset returns knownFrom for the cursor that replaces c and begins at start. A reset forgets all endings, so
// only the messages that c had not reached are known to be skipped.
func (c *cursor) knownAfterReset(start uint64) uint64 {
	switch {
	case c.ahead > 0:
		return start
	case c.next > c.start:
		return min(c.next, start)
	}
	return min(c.knownFrom, start)
}

// endingMark adds one ending mark of the current subscription to the snapshot.
func (w *rowWriter) endingMark(queue uint16, kind codec.MarkKind, offset uint64) {
	w.marks.Marks = append(w.marks.Marks, codec.EndingMark{Queue: queue, Kind: kind, Offset: offset})
	if len(w.marks.Marks) == codec.MaxEndingsRow {
		w.flushEndings()
	}
}

func (w *rowWriter) flushEndings() {
	if len(w.marks.Marks) > 0 {
		w.row(codec.RowEndings, w.marks.Append(w.buf))
		w.marks.Marks = w.marks.Marks[:0]
	}
}

// endings writes the ending marks of a subscription. It must follow the rows of all the subscription's messages.
func (w *rowWriter) endings(slot uint32, cursors []uint32) {
	for _, ci := range cursors {
		c := w.v.cursors.At(ci)
		if c.knownFrom != c.next {
			w.endingMark(c.queue, codec.MarkKnownFrom, c.knownFrom)
		}
		if c.ahead == 0 {
			continue
		}
		w.v.index.WalkFrom(&c.entries, c.next, func(offset uint64, i uint32) bool {
			if e := w.v.entries.At(i); e.state == finished && e.ending != e.ending.stored() {
				w.endingMark(c.queue, e.ending.mark(), offset)
			}
			return w.err == nil
		})
	}
	for m := range w.v.endings.Of(slot) {
		if m.Mark() != 0 {
			w.endingMark(w.v.cursors.At(m.Cursor()).queue, m.Mark(), m.Offset)
		}
	}
	w.flushEndings()
}

// endings loads a row of ending marks for the current subscription.
func (l *Loader) endings(b []byte) error {
	var r codec.EndingsRow
	if err := r.Decode(b); err != nil {
		return err
	}
	for _, x := range r.Marks {
		if l.sub == 0 || int(x.Queue) >= len(l.t.queues[l.sub]) || !l.endingMark(l.t.queues[l.sub][x.Queue], x) {
			return fmt.Errorf("ending of kind %d does not match the message at offset %d of queue %d",
				x.Kind, x.Offset, x.Queue)
		}
	}
	return nil
}

// endingMark applies an ending mark to cursor ci, and reports whether the mark is consistent with the loaded state.
func (l *Loader) endingMark(ci uint32, x codec.EndingMark) bool {
	t, c := l.t, l.t.cursors.Mut(ci)
	if x.Kind == codec.MarkKnownFrom {
		c.knownFrom = x.Offset
		return x.Offset <= c.next
	}
	if x.Kind < codec.MarkCancelled || x.Kind > codec.MarkSkipped {
		return false
	}
	if t.Endings.At(ci, x.Offset) != nil {
		return t.Endings.SetMark(ci, x.Offset, x.Kind)
	}
	i := t.index.Get(ci, &c.entries, x.Offset)
	if i == 0 || t.entries.At(i).ending != endedDiscarded || x.Kind == codec.MarkSkipped {
		return false
	}
	t.entries.Mut(i).ending = discardEnding(x.Kind == codec.MarkCancelled)
	return true
}

func discardEnding(cancelled bool) ending {
	if cancelled {
		return endedCancelled
	}
	return endedRemoved
}
