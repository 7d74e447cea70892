package lease

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/outcomes"
)

// Loader fills an empty table from the rows of a snapshot. It must receive them in the order in which they were
// written.
type Loader struct {
	t                  *Table
	slotOf             func(session uint64) (slot uint32, live bool)
	sub                uint32   // slot of the current subscription, or 0
	cursor             uint32   // index of the current cursor, or 0
	unlistedTombstones int      // tombstones of format version 1 that are not on their subscription's list yet
	unlistedReady      int      // messages released without delay that are not on a ready list yet
	unfinishedBelow    uint64   // unfinished messages that the current cursor has passed
	dead               []uint32 // dead letters of the current subscription

	// Decoding buffers, reused for every row.
	message codec.MessageRow
	memory  codec.MemoryRow
	settled codec.SettledRow
	unseen  codec.UnseenRow
}

// Load returns a Loader for the empty table t. nextSub is the snapshot's View.NextSub. slotOf must return the slot of a
// session, so sessions must be loaded first.
func (t *Table) Load(nextSub uint32, slotOf func(session uint64) (slot uint32, live bool)) *Loader {
	t.Subs.nextID = nextSub
	return &Loader{t: t, slotOf: slotOf}
}

// Row loads one row. It returns an error if the row is malformed or contradicts earlier rows, and the snapshot is then
// unusable.
func (l *Loader) Row(kind codec.RowKind, b []byte) error {
	switch kind {
	case codec.RowEpoch:
		var r codec.EpochRow
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.t.Epochs.add(epochSpan{epoch: r.Epoch, number: r.Number, start: r.Start})
	case codec.RowSubscription:
		var r codec.SubscriptionRow
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.subscription(&r)
	case codec.RowCursor:
		var r codec.CursorRow
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.newCursor(&r)
	case codec.RowReset:
		return l.reset(b)
	case codec.RowEndings:
		return l.endings(b)
	case codec.RowResults:
		return l.results(b)
	case codec.RowMessage:
		if err := l.message.Decode(b); err != nil {
			return err
		}
		return l.newMessage(&l.message)
	case codec.RowReady, codec.RowMemory, codec.RowShortened:
		if err := l.memory.Decode(b); err != nil {
			return err
		}
		switch kind {
		case codec.RowReady:
			return l.makeReady(&l.memory)
		case codec.RowShortened:
			return l.shorten(&l.memory)
		}
		return l.listTombstonesV1(&l.memory)
	case codec.RowSettled:
		if err := l.settled.Decode(b); err != nil {
			return err
		}
		return l.addTombstones(&l.settled)
	case codec.RowUnseen:
		if err := l.unseen.Decode(b); err != nil {
			return err
		}
		return l.countUnseen(&l.unseen)
	case codec.RowKeys, codec.RowKeyLimit, codec.RowKeyRate, codec.RowKeyOverride, codec.RowKeyStart, codec.RowKeyHolds,
		codec.RowKeyWindow, codec.RowAccount:
		return l.keyRow(kind, b)
	case codec.RowNotes:
		var r codec.NotesRow
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.addNotes(&r)
	case codec.RowRetried:
		return l.markRetried(b)
	case codec.RowCheckpointSums:
		return l.checkpointSums(b)
	case codec.RowPastAttempts:
		return l.pastAttempts(b)
	case codec.RowPopMark:
		var r codec.PopMarkRow
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.popMark(&r)
	}
	return fmt.Errorf("row of unknown kind %d", kind)
}

// endCursor completes the current cursor, and checks that its totals add up to the number of messages that it has
// passed.
func (l *Loader) endCursor() error {
	if l.cursor == 0 {
		return nil
	}
	c := l.t.cursors.At(l.cursor)
	if c.next-c.start+c.keptByReset != c.finished+c.skipped+c.unreadable+c.dropped+l.unfinishedBelow {
		return fmt.Errorf("queue %d passed %d messages, not %d finished + %d skipped + %d unreadable + %d dropped + %d unfinished",
			c.queue, c.next-c.start+c.keptByReset, c.finished, c.skipped, c.unreadable, c.dropped, l.unfinishedBelow)
	}
	l.cursor, l.unfinishedBelow = 0, 0
	return nil
}

func (l *Loader) subscription(r *codec.SubscriptionRow) error {
	if err := l.endCursor(); err != nil {
		return err
	}
	l.listDead()
	t := l.t
	_, isKnown := t.Subs.SlotOf(r.Sub)
	if _, taken := t.Subs.find(r.Group, r.Topic); taken || isKnown || r.Sub == 0 || r.Sub >= t.Subs.NextID() {
		return fmt.Errorf("subscription %d of group %d to topic %d is a duplicate or has an invalid id",
			r.Sub, r.Group, r.Topic)
	}
	l.sub = t.addSub(&sub{id: r.Sub, group: r.Group, topic: r.Topic}, r.Filter)
	t.Endings.SetHorizon(l.sub, r.HorizonMs)
	return nil
}

func (l *Loader) newCursor(r *codec.CursorRow) error {
	if err := l.endCursor(); err != nil {
		return err
	}
	t := l.t
	if l.sub == 0 || int(r.Queue) != len(t.queues[l.sub]) || r.Start > r.Next {
		return fmt.Errorf("cursor of queue %d, from offset %d to %d, is out of sequence or has an invalid range",
			r.Queue, r.Start, r.Next)
	}
	t.addQueue(l.sub, r.Start)
	l.cursor = t.queues[l.sub][r.Queue]
	c := t.cursors.Mut(l.cursor)
	// The row's totals already include the messages whose tombstones follow.
	c.next, c.finished, c.skipped, c.unreadable, c.dropped = r.Next, r.Settled, r.Skipped, r.Unreadable, r.Dropped
	c.knownFrom = c.next // unless an ending mark follows
	return nil
}

func (l *Loader) newMessage(r *codec.MessageRow) error {
	t := l.t
	if l.cursor == 0 {
		return fmt.Errorf("the message at offset %d has no cursor", r.Offset)
	}
	c := t.cursors.Mut(l.cursor)
	if t.index.Get(l.cursor, &c.entries, r.Offset) != 0 || t.Endings.At(l.cursor, r.Offset) != nil {
		return fmt.Errorf("two messages at offset %d", r.Offset)
	}
	if state(r.State) == finished && r.Offset < c.next { // format version 1 stores tombstones as message rows
		m := outcomes.NewTombstone(l.cursor, r.Offset, r.Token, r.SinceMs)
		if e := (entry{ending: ending(r.Ending)}); e.finishedWithoutAck() {
			m.SetNotAcked(0)
		}
		t.Endings.AddUnlisted(m)
		l.unlistedTombstones++
		return nil
	}
	i := t.entries.Alloc()
	e := t.entries.Mut(i)
	*e = entry{
		offset: r.Offset, token: r.Token, atMs: r.AtMs, sinceMs: r.SinceMs, cursor: l.cursor,
		attempts: r.Attempts, ordinal: r.Ordinal, renewals: r.Renewals,
		failures: r.Failures, expiries: r.Expiries, losses: r.Losses, state: state(r.State), ending: ending(r.Ending),
	}
	t.index.Set(l.cursor, &c.entries, r.Offset, i)
	if r.Offset >= c.next {
		c.ahead++
	} else if e.state != finished {
		l.unfinishedBelow++
	}
	switch e.state {
	case leased:
		holder, live := l.slotOf(r.Session)
		if !live {
			return fmt.Errorf("offset %d is leased to session %d, which is not live", r.Offset, r.Session)
		}
		if e.ending == endedDiscarded { // only a cancellation leaves a message leased
			e.ending = endedCancelled
		}
		t.growHolders(holder)
		e.holder = holder
		t.holders[holder].push(t.entries, i)
		t.wheel.Schedule(i, e.atMs)
		c.leased++
		t.subs.Mut(l.sub).leased++
		t.leased++
	case requeued:
		c.requeued++
		t.subs.Mut(l.sub).requeued++
		switch {
		case e.inPlace():
			t.makeReady(i)
		case e.releasedWithoutDelay():
			l.unlistedReady++
		default:
			t.wheel.Schedule(i, e.atMs)
			t.countSuspended(i, 1)
		}
	case dead, published:
		l.dead = append(l.dead, i)
	case finished:
		t.finishedEntries++
	default:
		return fmt.Errorf("offset %d has the unknown state %d", r.Offset, r.State)
	}
	return nil
}

// makeReady appends the listed messages of the current cursor to its ready list.
func (l *Loader) makeReady(r *codec.MemoryRow) error {
	t := l.t
	for _, m := range r.Messages {
		i := uint32(0)
		if l.cursor != 0 && t.cursors.At(l.cursor).queue == m.Queue {
			i = t.index.Get(l.cursor, &t.cursors.At(l.cursor).entries, m.Offset)
		}
		if i == 0 || t.entries.At(i).state != requeued || !t.entries.At(i).releasedWithoutDelay() ||
			t.entries.At(i).ready {
			return fmt.Errorf("offset %d of queue %d is listed as ready twice, or was not released without delay",
				m.Offset, m.Queue)
		}
		t.makeReady(i)
		l.unlistedReady--
	}
	return nil
}

// shorten marks the listed leases of the current cursor as shortened by their holders.
func (l *Loader) shorten(r *codec.MemoryRow) error {
	t := l.t
	for _, m := range r.Messages {
		i := uint32(0)
		if l.cursor != 0 && t.cursors.At(l.cursor).queue == m.Queue {
			i = t.index.Get(l.cursor, &t.cursors.At(l.cursor).entries, m.Offset)
		}
		if i == 0 || t.entries.At(i).state != leased || t.entries.At(i).ready {
			return fmt.Errorf("offset %d of queue %d is listed as a shortened lease twice, or is not leased",
				m.Offset, m.Queue)
		}
		t.entries.Mut(i).ready = true
	}
	return nil
}

// countUnseen loads, for the listed messages of the current cursor, how many of their grants do not count as attempts.
func (l *Loader) countUnseen(r *codec.UnseenRow) error {
	t := l.t
	for _, m := range r.Messages {
		i := uint32(0)
		if l.cursor != 0 {
			i = t.index.Get(l.cursor, &t.cursors.At(l.cursor).entries, m.Offset)
		}
		if i == 0 || m.Grants == 0 || m.Grants > t.entries.At(i).attempts || t.entries.At(i).unseen > 0 {
			return fmt.Errorf("the count of %d unseen grants does not match the message at offset %d",
				m.Grants, m.Offset)
		}
		t.entries.Mut(i).unseen = m.Grants
	}
	return nil
}

// listTombstonesV1 appends tombstones to the current subscription's list in the order that r gives. Only snapshots of
// format version 1 have this row.
func (l *Loader) listTombstonesV1(r *codec.MemoryRow) error {
	t := l.t
	for _, m := range r.Messages {
		if l.sub == 0 || int(m.Queue) >= len(t.queues[l.sub]) ||
			!t.Endings.List(l.sub, t.queues[l.sub][m.Queue], m.Offset) {
			return fmt.Errorf("offset %d of queue %d is listed as finished twice, or is not finished",
				m.Offset, m.Queue)
		}
		l.unlistedTombstones--
	}
	return nil
}

func (l *Loader) addTombstones(r *codec.SettledRow) error {
	t := l.t
	for i := range r.Messages {
		m := &r.Messages[i]
		if l.sub == 0 || int(m.Queue) >= len(t.queues[l.sub]) {
			return fmt.Errorf("a finished message belongs to the unknown queue %d", m.Queue)
		}
		ci := t.queues[l.sub][m.Queue]
		if c := t.cursors.At(ci); m.Offset >= c.next || t.index.Get(ci, &c.entries, m.Offset) != 0 ||
			t.Endings.At(ci, m.Offset) != nil {
			return fmt.Errorf("offset %d of queue %d is listed as finished, but is a duplicate or lies ahead of the cursor",
				m.Offset, m.Queue)
		}
		s := outcomes.NewTombstone(ci, m.Offset, m.Token, m.SinceMs)
		if m.Lost {
			s.SetNotAcked(0)
		}
		t.Endings.Add(l.sub, s)
	}
	return nil
}

// addNotes attaches notes to messages that are already loaded.
func (l *Loader) addNotes(r *codec.NotesRow) error {
	t := l.t
	slot, ok := t.Subs.SlotOf(r.Sub)
	for _, n := range r.Notes {
		i, e := uint32(0), (*entry)(nil)
		if ok {
			i, e = t.lookup(slot, r.Queue, n.Offset)
		}
		if e == nil || e.hasNote || e.state == finished || n.Newest == 0 && n.Checkpoint == 0 {
			return fmt.Errorf("the note of offset %d of queue %d of subscription %d is empty, is a duplicate or has no unfinished message",
				n.Offset, r.Queue, r.Sub)
		}
		x := t.notes.ensure(t.entries.Mut(i))
		x.newest, x.oldest, x.checkpoint, x.fingerprint = n.Newest, n.Oldest, n.Checkpoint, n.Print
	}
	return nil
}

// markRetried marks a message, whose note is already loaded, as a retried dead letter.
func (l *Loader) markRetried(b []byte) error {
	var r codec.RetriedRow
	if err := r.Decode(b); err != nil {
		return err
	}
	if slot, ok := l.t.Subs.SlotOf(r.Sub); ok {
		if i, e := l.t.lookup(slot, r.Queue, r.Offset); e != nil && e.hasNote {
			l.t.notes.ensure(l.t.entries.Mut(i)).retried = true
			return nil
		}
	}
	return fmt.Errorf("offset %d of queue %d of subscription %d is listed as retried, but has no note",
		r.Offset, r.Queue, r.Sub)
}

// listDead adds the dead letters of the current subscription to its list, in the order in which they died.
func (l *Loader) listDead() {
	t := l.t
	slices.SortStableFunc(l.dead, func(a, b uint32) int { return cmp.Compare(t.entries.At(a).sinceMs, t.entries.At(b).sinceMs) })
	for _, i := range l.dead {
		marked := t.entries.At(i).state == published
		t.makeDead(t.cursors.Mut(t.entries.At(i).cursor), i)
		if marked {
			t.markPublished(t.cursors.Mut(t.entries.At(i).cursor), i)
		}
	}
	l.dead = l.dead[:0]
}

func (l *Loader) popMark(r *codec.PopMarkRow) error {
	holder, live := l.slotOf(r.Session)
	if !live || r.Sequence == 0 || r.Token == 0 || l.t.PopMarks.At(holder, r.Slot).Sequence != 0 {
		return fmt.Errorf("the mark of pop slot %d of session %d is empty, is a duplicate or has no live session",
			r.Slot, r.Session)
	}
	l.t.PopMarks.set(holder, r.Slot, PopMark{r.Sequence, r.Token, r.Sub})
	return nil
}

// Finish must be called after the last row. It returns an error if the snapshot is incomplete or inconsistent.
func (l *Loader) Finish() error {
	if err := l.endCursor(); err != nil {
		return err
	}
	l.listDead()
	if l.unlistedTombstones != 0 || l.unlistedReady != 0 {
		return fmt.Errorf("%d finished messages and %d ready messages are missing from their lists",
			l.unlistedTombstones, l.unlistedReady)
	}
	l.t.Endings.Trim() // format version 1 had a different limit
	return nil
}
