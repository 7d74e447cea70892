package lease

import (
	"cmp"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/radix"
	"github.com/leasemq/leasemq/internal/container/slab"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/internal/state/outcomes"
)

// View is a frozen copy of a Table, from which another goroutine can write a snapshot without the journal lock.
type View struct {
	subs         *slab.Slab[sub]
	cursors      *slab.Slab[cursor]
	entries      *slab.Slab[entry]
	popMarks     *slab.Slab[popMark]
	endings      *outcomes.EndingsView
	results      *outcomes.ResultsView
	notes        *slab.Slab[note]
	index        radix.Index
	epochs       []epochSpan
	firstPopMark []uint32
	keys         *keytable.View
	// NextSub is the id of the next subscription.
	NextSub uint32
}

// Freeze returns a view of the current state, which later changes to the table do not affect. The view is valid until
// Thaw, and only one can exist at a time.
func (t *Table) Freeze() *View {
	return &View{
		subs: t.subs.Freeze(), cursors: t.cursors.Freeze(), entries: t.entries.Freeze(), popMarks: t.PopMarks.marks.Freeze(),
		endings: t.Endings.Freeze(), results: t.Results.Freeze(), notes: t.notes.byKey.Rows.Freeze(),
		index: t.index.Freeze(), NextSub: t.Subs.NextID(),
		epochs: slices.Clone(t.Epochs.spans), firstPopMark: slices.Clone(t.PopMarks.first), keys: t.Keys.Freeze(),
	}
}

// Thaw releases the view that Freeze returned. The view must no longer be in use.
func (t *Table) Thaw() {
	t.subs.Thaw()
	t.cursors.Thaw()
	t.entries.Thaw()
	t.PopMarks.marks.Thaw()
	t.Endings.Thaw()
	t.Results.Thaw()
	t.notes.byKey.Rows.Thaw()
	t.Keys.Thaw()
	t.index.Thaw()
}

// EpochRows calls emit with one snapshot row per epoch, oldest first. It returns the first error from emit.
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

// Rows calls emit with all snapshot rows except the epochs: the key limits, each subscription in id order with its
// cursors and messages, and then the notes, retried dead letters, checksums of checkpoints, past attempts, pop marks,
// key starts and key holds.
// sessionID must return the id of the session in a slot. Rows returns the first error from emit.
func (v *View) Rows(sessionID func(slot uint32) uint64, emit func(kind codec.RowKind, row []byte) error) error {
	cursors := map[uint32][]uint32{} // cursor indexes by subscription slot
	for i := uint32(1); i < v.cursors.End(); i++ {
		if !v.cursors.Used(i) {
			continue
		}
		if slot := v.cursors.At(i).sub; slot != 0 { // skip dropped cursors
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
		w.subscription(slot, list)
	}
	w.notes()
	w.retried()
	w.checkpointSums()
	w.pastAttempts()
	w.popMarks()
	w.keyStarts()
	w.keyHolds()
	return w.err
}

// rowWriter passes the snapshot rows of a view to emit. After the first error, it emits nothing more.
type rowWriter struct {
	v         *View
	sessionID func(uint32) uint64
	emit      func(codec.RowKind, []byte) error
	buf       []byte
	unseen    codec.UnseenRow  // collected for the current cursor
	shortened codec.MemoryRow  // collected for the current cursor
	marks     codec.EndingsRow // collected for the current subscription
	err       error
}

func (w *rowWriter) row(kind codec.RowKind, b []byte) bool {
	w.buf = b[:0]
	if w.err == nil {
		w.err = w.emit(kind, b)
	}
	return w.err == nil
}

func (w *rowWriter) subscription(slot uint32, cursors []uint32) {
	s := w.v.subs.At(slot)
	row := codec.SubscriptionRow{
		Sub: s.id, Group: s.group, Topic: s.topic, HorizonMs: w.v.endings.HorizonMs(slot), Filter: s.filter[:s.nTags],
	}
	w.row(codec.RowSubscription, row.Append(w.buf))
	for _, i := range cursors {
		c := w.v.cursors.At(i)
		row := codec.CursorRow{
			Queue: c.queue, Start: c.start, Next: c.next,
			Settled: c.finished, Skipped: c.skipped, Unreadable: c.unreadable, Dropped: c.dropped,
		}
		w.row(codec.RowCursor, row.Append(w.buf))
		w.reset(c)
		w.v.index.Walk(&c.entries, func(_ uint64, i uint32) bool { return w.message(w.v.entries.At(i)) })
		// Only messages that were released without delay keep their order in the ready lists. The others get a timer
		// again when the snapshot is loaded, as they do in a replay.
		w.ready(c.ready.head)
		if c.keys != 0 {
			w.v.keys.EachReadyList(c.keys, func(first uint32, _ uint64) { w.ready(first) })
		}
		w.flushUnseen()
		w.flushShortened()
		w.keys(i)
	}
	w.results(slot)
	w.tombstones(slot)
	w.endings(slot, cursors)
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

// flushUnseen writes, for the messages of the current cursor, how many of their grants do not count as attempts.
func (w *rowWriter) flushUnseen() {
	for part := range slices.Chunk(w.unseen.Messages, codec.MaxMemoryRow) {
		row := codec.UnseenRow{Messages: part}
		w.row(codec.RowUnseen, row.Append(w.buf))
	}
	w.unseen.Messages = w.unseen.Messages[:0]
}

// flushShortened writes which leases of the current cursor were shortened by their holders.
func (w *rowWriter) flushShortened() {
	for part := range slices.Chunk(w.shortened.Messages, codec.MaxMemoryRow) {
		row := codec.MemoryRow{Messages: part}
		w.row(codec.RowShortened, row.Append(w.buf))
	}
	w.shortened.Messages = w.shortened.Messages[:0]
}

// ready writes, in list order, the messages of a ready list that were released without delay.
func (w *rowWriter) ready(head uint32) {
	var row codec.MemoryRow
	for i := head; i != 0; i = w.v.entries.At(i).next {
		e := w.v.entries.At(i)
		if !e.releasedWithoutDelay() {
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

// tombstones writes the tombstones of a subscription, oldest first.
func (w *rowWriter) tombstones(slot uint32) {
	var row codec.SettledRow
	for m := range w.v.endings.Of(slot) {
		row.Messages = append(row.Messages, codec.SettledMessage{
			Queue: w.v.cursors.At(m.Cursor()).queue, Offset: m.Offset, Token: m.Token, SinceMs: m.SinceMs,
			Lost: m.NotAcked(),
		})
		if len(row.Messages) == codec.MaxSettledRow {
			if !w.row(codec.RowSettled, row.Append(w.buf)) {
				return
			}
			row.Messages = row.Messages[:0]
		}
	}
	if len(row.Messages) > 0 {
		w.row(codec.RowSettled, row.Append(w.buf))
	}
}

// notes writes the notes of all subscriptions, in no particular order.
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
		if c.sub == 0 { // the cursor was dropped
			continue
		}
		row := byCursor[n.cursor]
		if row == nil {
			row = &codec.NotesRow{Sub: w.v.subs.At(c.sub).id, Queue: c.queue}
			byCursor[n.cursor] = row
		}
		row.Notes = append(row.Notes, codec.Note{Offset: n.offset, Newest: n.newest, Oldest: n.oldest,
			Checkpoint: n.checkpoint, Print: n.fingerprint})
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

// retried writes which messages were retried as dead letters, in no particular order.
func (w *rowWriter) retried() {
	for i := uint32(1); i < w.v.notes.End() && w.err == nil; i++ {
		if !w.v.notes.Used(i) || !w.v.notes.At(i).retried {
			continue
		}
		n := w.v.notes.At(i)
		if c := w.v.cursors.At(n.cursor); c.sub != 0 {
			row := codec.RetriedRow{Sub: w.v.subs.At(c.sub).id, Queue: c.queue, Offset: n.offset}
			w.row(codec.RowRetried, row.Append(w.buf))
		}
	}
}

func (w *rowWriter) popMarks() {
	for holder, i := range w.v.firstPopMark {
		for ; i != 0; i = w.v.popMarks.At(i).next {
			m := w.v.popMarks.At(i)
			row := codec.PopMarkRow{Session: w.sessionID(uint32(holder)), Slot: m.slot, Sequence: m.Sequence, Token: m.Token, Sub: m.Sub}
			if !w.row(codec.RowPopMark, row.Append(w.buf)) {
				return
			}
		}
	}
}
