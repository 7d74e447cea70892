package lease

import (
	"cmp"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/slab"
)

// View is the table as it was when it was frozen, for another goroutine to write.
type View struct {
	subs    *slab.Slab[sub]
	cursors *slab.Slab[cursor]
	entries *slab.Slab[entry]
	marks   *slab.Slab[popMark]
	settled *slab.Slab[settledMessage]
	notes   *slab.Slab[note]
	index   radix
	epochs  []epochSpan
	marked  []uint32
	keysView
	// NextSub is the counter of subscriptions.
	NextSub uint32
}

// Freeze gives a view that stays as it is while the table goes on, until Thaw.
func (t *Table) Freeze() *View {
	return &View{
		subs: t.subs.Freeze(), cursors: t.cursors.Freeze(), entries: t.entries.Freeze(), marks: t.marks.Freeze(),
		settled: t.settled.rows.Freeze(), notes: t.notes.rows.Freeze(),
		index: radix{nodes: t.index.nodes.Freeze()}, NextSub: t.nextSub,
		epochs: slices.Clone(t.epochs), marked: slices.Clone(t.marked), keysView: t.freezeKeys(),
	}
}

// Thaw ends the view.
func (t *Table) Thaw() {
	t.subs.Thaw()
	t.cursors.Thaw()
	t.entries.Thaw()
	t.marks.Thaw()
	t.settled.rows.Thaw()
	t.notes.rows.Thaw()
	t.thawKeys()
	t.index.nodes.Thaw()
}

// EpochRows gives out a row for each epoch, oldest first.
func (v *View) EpochRows(emit func(kind codec.RowKind, row []byte) error) error {
	var b []byte
	for _, s := range v.epochs {
		row := codec.EpochRow{Epoch: s.epoch, Number: s.number, Start: s.start}
		b = row.Append(b[:0])
		if err := emit(codec.RowEpoch, b); err != nil {
			return err
		}
	}
	return nil
}

// Rows gives out all subscriptions, by id, each with its cursors and messages, then the notes and the pop marks.
// sessionID names the session in a slot.
func (v *View) Rows(sessionID func(slot uint32) uint64, emit func(kind codec.RowKind, row []byte) error) error {
	cursors := map[uint32][]uint32{} // by slot of the subscription
	for i := uint32(1); i < v.cursors.End(); i++ {
		if !v.cursors.Used(i) {
			continue
		}
		if slot := v.cursors.At(i).sub; slot != 0 { // else its subscription is gone
			cursors[slot] = append(cursors[slot], i)
		}
	}
	var slots []uint32
	for i := uint32(1); i < v.subs.End(); i++ {
		if v.subs.Used(i) {
			slots = append(slots, i)
		}
	}
	slices.SortFunc(slots, func(a, b uint32) int { return cmp.Compare(v.subs.At(a).id, v.subs.At(b).id) })
	w := rowWriter{v: v, sessionID: sessionID, emit: emit}
	w.keyLimits()
	for _, slot := range slots {
		list := cursors[slot]
		slices.SortFunc(list, func(a, b uint32) int { return cmp.Compare(v.cursors.At(a).queue, v.cursors.At(b).queue) })
		w.subscription(v.subs.At(slot), list)
	}
	w.notes()
	w.popMarks()
	w.keyStarts()
	w.keyHolds()
	return w.err
}

// rowWriter gives out rows until one is refused.
type rowWriter struct {
	v         *View
	sessionID func(uint32) uint64
	emit      func(codec.RowKind, []byte) error
	buf       []byte
	unseen    codec.UnseenRow  // of the cursor at hand
	shortened codec.MemoryRow  // the same
	marks     codec.EndingsRow // of the current subscription
	err       error
}

func (w *rowWriter) row(kind codec.RowKind, b []byte) bool {
	w.buf = b[:0]
	if w.err == nil {
		w.err = w.emit(kind, b)
	}
	return w.err == nil
}

func (w *rowWriter) subscription(s *sub, cursors []uint32) {
	row := codec.SubscriptionRow{Sub: s.id, Group: s.group, Topic: s.topic, HorizonMs: s.horizonMs, Filter: s.filter[:s.nTags]}
	w.row(codec.RowSubscription, row.Append(w.buf))
	for _, i := range cursors {
		c := w.v.cursors.At(i)
		row := codec.CursorRow{
			Queue: c.queue, Start: c.start, Next: c.next,
			Settled: c.settled, Skipped: c.skipped, Unreadable: c.unreadable, Dropped: c.dropped,
		}
		w.row(codec.RowCursor, row.Append(w.buf))
		w.reset(c)
		w.v.index.walk(&c.tree, func(_ uint64, i uint32) bool { return w.message(w.v.entries.At(i)) })
		// What waited has a timer again when it is loaded, as it has after a replay; what did not keeps its place.
		w.ready(c.ready.head)
		if c.lane != 0 {
			for l := w.v.lanes.At(c.lane).lines; l != 0; l = w.v.lines.At(l).after {
				w.ready(w.v.lines.At(l).returned.head)
			}
		}
		w.flushUnseen()
		w.flushShortened()
		w.keys(i)
	}
	w.settled(s.memory.head)
	w.endings(s, cursors)
}

func (w *rowWriter) message(e *entry) bool {
	row := codec.MessageRow{
		Offset: e.offset, Token: e.token, AtMs: e.atMs, SinceMs: e.sinceMs,
		Attempts: e.attempts, Ordinal: e.ordinal, Renewals: e.renewals,
		Failures: e.failures, Expiries: e.expiries, Losses: e.losses, State: uint8(e.state),
		Ending: uint8(e.ending.stored()),
	}
	if e.state == leased {
		row.Session = w.sessionID(e.holder)
	}
	if e.state == dead && e.published {
		row.State = uint8(published)
	}
	if !w.row(codec.RowMessage, row.Append(w.buf)) {
		return false
	}
	if e.state == leased && e.ready {
		w.shortened.Messages = append(w.shortened.Messages, codec.QueueOffset{Queue: w.v.cursors.At(e.cursor).queue, Offset: e.offset})
	}
	if e.unseen > 0 {
		w.unseen.Messages = append(w.unseen.Messages, codec.UnseenGrants{Offset: e.offset, Grants: e.unseen})
	}
	return true
}

// flushUnseen gives out the grants that do not count of the cursor at hand.
func (w *rowWriter) flushUnseen() {
	for part := range slices.Chunk(w.unseen.Messages, codec.MaxMemoryRow) {
		row := codec.UnseenRow{Messages: part}
		w.row(codec.RowUnseen, row.Append(w.buf))
	}
	w.unseen.Messages = w.unseen.Messages[:0]
}

// flushShortened gives out the leases of the cursor at hand that their holders have shortened.
func (w *rowWriter) flushShortened() {
	for part := range slices.Chunk(w.shortened.Messages, codec.MaxMemoryRow) {
		row := codec.MemoryRow{Messages: part}
		w.row(codec.RowShortened, row.Append(w.buf))
	}
	w.shortened.Messages = w.shortened.Messages[:0]
}

// ready gives out the order of the messages that were given back without a wait.
func (w *rowWriter) ready(head uint32) {
	var row codec.MemoryRow
	for i := head; i != 0; i = w.v.entries.At(i).next {
		e := w.v.entries.At(i)
		if !e.atOnce() {
			continue
		}
		row.Messages = append(row.Messages, codec.QueueOffset{Queue: w.v.cursors.At(e.cursor).queue, Offset: e.offset})
		if len(row.Messages) == codec.MaxMemoryRow {
			w.row(codec.RowReady, row.Append(w.buf))
			row.Messages = row.Messages[:0]
		}
	}
	if len(row.Messages) > 0 {
		w.row(codec.RowReady, row.Append(w.buf))
	}
}

// settled gives out the settled messages of a subscription, oldest first.
func (w *rowWriter) settled(head uint32) {
	var row codec.SettledRow
	for i := head; i != 0 && w.err == nil; {
		m := w.v.settled.At(i)
		row.Messages = append(row.Messages, codec.SettledMessage{
			Queue: w.v.cursors.At(m.cursorAt()).queue, Offset: m.offset, Token: m.token, SinceMs: m.sinceMs, Lost: m.lost(),
		})
		if i = m.next; i == 0 || len(row.Messages) == codec.MaxSettledRow {
			w.row(codec.RowSettled, row.Append(w.buf))
			row.Messages = row.Messages[:0]
		}
	}
}

// notes gives out all notes, in no order.
func (w *rowWriter) notes() {
	byCursor := map[uint32]*codec.NotesRow{}
	flush := func(row *codec.NotesRow) {
		w.row(codec.RowNotes, row.Append(w.buf))
		row.Notes = row.Notes[:0]
	}
	for i := uint32(1); i < w.v.notes.End() && w.err == nil; i++ {
		if !w.v.notes.Used(i) {
			continue
		}
		n := w.v.notes.At(i)
		c := w.v.cursors.At(n.cursor)
		if c.sub == 0 { // gone
			continue
		}
		row := byCursor[n.cursor]
		if row == nil {
			row = &codec.NotesRow{Sub: w.v.subs.At(c.sub).id, Queue: c.queue}
			byCursor[n.cursor] = row
		}
		row.Notes = append(row.Notes, codec.Note{Offset: n.offset, Newest: n.newest, Oldest: n.oldest, Checkpoint: n.checkpoint, Print: n.print})
		if len(row.Notes) == codec.MaxNotesRow {
			flush(row)
		}
	}
	for _, ci := range slices.Sorted(maps.Keys(byCursor)) {
		if row := byCursor[ci]; len(row.Notes) > 0 {
			flush(row)
		}
	}
}

func (w *rowWriter) popMarks() {
	for holder, i := range w.v.marked {
		for ; i != 0; i = w.v.marks.At(i).next {
			m := w.v.marks.At(i)
			row := codec.PopMarkRow{Session: w.sessionID(uint32(holder)), Slot: m.slot, Sequence: m.Sequence, Token: m.Token, Sub: m.Sub}
			if !w.row(codec.RowPopMark, row.Append(w.buf)) {
				return
			}
		}
	}
}
