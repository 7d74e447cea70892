package lease

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// The table keeps nothing of a message that was acked at its first attempt, so it infers that ending: a message that
// the cursor has passed, and of which nothing is remembered (settled.go), is done. Every event that invalidates this
// inference raises cursor.knownFrom, below which such a message has an unknown ending. These events are:
//
//   - A message that was not acked is forgotten, or is passed without being remembered.
//   - The filter changes, or the group is reset.
//   - An assigned group commits an offset. A commit does not say which messages its handler rejected.
//   - A snapshot of an older format is loaded.
//
// Endings decide nothing, and older snapshots lack them. They are therefore not part of Hash.

// The bits of settledMessage.cursor that hold the codec.MarkKind of a lost message, or 0 if that is unknown.
const (
	markShift = 29
	markBits  = 3 << markShift
)

func (m *settledMessage) mark() codec.MarkKind {
	return codec.MarkKind(m.cursor & markBits >> markShift)
}

// mark returns how a message ended that was not acked, or 0 if that is unknown.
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

// doubtBelow notes that the endings of forgotten messages below an offset are unknown.
func (c *cursor) doubtBelow(offset uint64) { c.knownFrom = max(c.knownFrom, offset) }

// inferEnding returns the ending of a message that c has passed, and of which nothing is remembered. A message that the
// subscription's filter excludes is reported as done, because the table does not know its tag.
func (c *cursor) inferEnding(offset uint64) protocol.Ending {
	switch {
	case offset < c.start && c.voidToken == 0: // the group was never reset, so it began behind the message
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

// endingMark adds a mark of the current subscription to the snapshot.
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

// endings writes the marks of a subscription, after the rows of all its messages.
func (w *rowWriter) endings(s *sub, cursors []uint32) {
	for _, ci := range cursors {
		c := w.v.cursors.At(ci)
		if c.knownFrom != c.next {
			w.endingMark(c.queue, codec.MarkKnownFrom, c.knownFrom)
		}
		if c.ahead == 0 {
			continue
		}
		w.v.index.walkFrom(&c.tree, c.next, func(offset uint64, i uint32) bool {
			if e := w.v.entries.At(i); e.state == settled && e.ending != e.ending.stored() {
				w.endingMark(c.queue, e.ending.mark(), offset)
			}
			return w.err == nil
		})
	}
	for i := s.memory.head; i != 0 && w.err == nil; i = w.v.settled.At(i).next {
		if m := w.v.settled.At(i); m.mark() != 0 {
			w.endingMark(w.v.cursors.At(m.cursorAt()).queue, m.mark(), m.offset)
		}
	}
	w.flushEndings()
}

// endings loads marks of the newest subscription.
func (l *Loader) endings(b []byte) error {
	var r codec.EndingsRow
	if err := r.Decode(b); err != nil {
		return err
	}
	for _, x := range r.Marks {
		if l.sub == 0 || int(x.Queue) >= len(l.t.queues[l.sub]) || !l.endingMark(l.t.queues[l.sub][x.Queue], x) {
			return fmt.Errorf("an ending of kind %d at offset %d of queue %d", x.Kind, x.Offset, x.Queue)
		}
	}
	return nil
}

// endingMark applies a mark to a cursor, and reports whether it fits.
func (l *Loader) endingMark(ci uint32, x codec.EndingMark) bool {
	t, c := l.t, l.t.cursors.Mut(ci)
	if x.Kind == codec.MarkKnownFrom {
		c.knownFrom = x.Offset
		return x.Offset <= c.next
	}
	if x.Kind < codec.MarkCancelled || x.Kind > codec.MarkSkipped {
		return false
	}
	if i := t.settled.find(ci, x.Offset); i != 0 {
		m := t.settled.rows.Mut(i)
		fits := m.lost() && m.mark() == 0
		m.cursor |= uint32(x.Kind) << markShift
		return fits
	}
	i := t.index.get(ci, &c.tree, x.Offset)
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
