package lease

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// Loader fills an empty table with the rows of a snapshot, in the order in which they were given out.
type Loader struct {
	t       *Table
	slotOf  func(session uint64) (slot uint32, live bool)
	sub     uint32   // slot of the newest subscription, 0: none
	cursor  uint32   // index of its newest cursor, 0: none
	owed    int      // settled messages behind their cursor, not yet remembered
	unready int      // messages that were given back without a wait, not yet ready
	below   uint64   // unsettled messages of the newest cursor that it has passed
	dead    []uint32 // dead letters of the newest subscription

	// reused
	message codec.MessageRow
	memory  codec.MemoryRow
	settled codec.SettledRow
	unseen  codec.UnseenRow
}

// Load begins to load a snapshot. slotOf finds a session that was loaded before.
func (t *Table) Load(nextSub uint32, slotOf func(session uint64) (slot uint32, live bool)) *Loader {
	t.nextSub = nextSub
	return &Loader{t: t, slotOf: slotOf}
}

// Row takes a row. An error says that it contradicts others: the snapshot is no good.
func (l *Loader) Row(kind codec.RowKind, b []byte) error {
	switch kind {
	case codec.RowEpoch:
		var r codec.EpochRow
		if err := r.Decode(b); err != nil {
			return err
		}
		if last, _ := l.t.Number(); r.Epoch <= last {
			return fmt.Errorf("epoch %d behind %d", r.Epoch, last)
		}
		l.t.epochs = append(l.t.epochs, epochSpan{epoch: r.Epoch, number: r.Number, start: r.Start})
		return nil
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
		return l.remember(&l.memory)
	case codec.RowSettled:
		if err := l.settled.Decode(b); err != nil {
			return err
		}
		return l.keepSettled(&l.settled)
	case codec.RowUnseen:
		if err := l.unseen.Decode(b); err != nil {
			return err
		}
		return l.countUnseen(&l.unseen)
	case codec.RowKeys, codec.RowKeyLimit, codec.RowKeyStart, codec.RowKeyHolds:
		return l.keyRow(kind, b)
	case codec.RowNotes:
		var r codec.NotesRow
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.takeNotes(&r)
	case codec.RowPopMark:
		var r codec.PopMarkRow
		if err := r.Decode(b); err != nil {
			return err
		}
		return l.popMark(&r)
	}
	return fmt.Errorf("a row of kind %d", kind)
}

// endCursor looks whether the newest cursor counts right what it has passed.
func (l *Loader) endCursor() error {
	if l.cursor == 0 {
		return nil
	}
	c := l.t.cursors.At(l.cursor)
	if c.next-c.start+c.kept != c.settled+c.skipped+c.unreadable+c.dropped+l.below {
		return fmt.Errorf("the cursor of queue %d has passed %d, settled %d, skipped %d, unreadable %d, dropped %d, unsettled %d",
			c.queue, c.next-c.start+c.kept, c.settled, c.skipped, c.unreadable, c.dropped, l.below)
	}
	l.cursor, l.below = 0, 0
	return nil
}

func (l *Loader) subscription(r *codec.SubscriptionRow) error {
	if err := l.endCursor(); err != nil {
		return err
	}
	l.listDead()
	t := l.t
	if _, taken := t.byPair[pair(r.Group, r.Topic)]; taken || r.Sub == 0 || r.Sub >= t.nextSub || t.byID[r.Sub] != 0 {
		return fmt.Errorf("subscription %d of group %d to topic %d", r.Sub, r.Group, r.Topic)
	}
	l.sub = t.addSub(&sub{id: r.Sub, group: r.Group, topic: r.Topic, horizonMs: r.HorizonMs}, r.Filter)
	return nil
}

func (l *Loader) newCursor(r *codec.CursorRow) error {
	if err := l.endCursor(); err != nil {
		return err
	}
	t := l.t
	if l.sub == 0 || int(r.Queue) != len(t.queues[l.sub]) || r.Start > r.Next {
		return fmt.Errorf("cursor of queue %d, from %d to %d", r.Queue, r.Start, r.Next)
	}
	t.addQueue(l.sub, r.Start)
	l.cursor = t.queues[l.sub][r.Queue]
	c := t.cursors.Mut(l.cursor)
	// What is remembered adds itself below; it is counted here.
	c.next, c.settled, c.skipped, c.unreadable, c.dropped = r.Next, r.Settled, r.Skipped, r.Unreadable, r.Dropped
	c.knownFrom = c.next // unless a mark follows
	return nil
}

func (l *Loader) newMessage(r *codec.MessageRow) error {
	t := l.t
	if l.cursor == 0 {
		return fmt.Errorf("a message at offset %d without a cursor", r.Offset)
	}
	c := t.cursors.Mut(l.cursor)
	if t.index.get(l.cursor, &c.tree, r.Offset) != 0 || t.settled.find(l.cursor, r.Offset) != 0 {
		return fmt.Errorf("two messages at offset %d", r.Offset)
	}
	if state(r.State) == settled && r.Offset < c.next { // format version 1
		m := settledMessage{offset: r.Offset, token: r.Token, sinceMs: r.SinceMs, cursor: l.cursor}
		if e := (entry{ending: ending(r.Ending)}); e.passed() {
			m.cursor |= lostMessage
		}
		t.settled.add(m)
		l.owed++
		return nil
	}
	i := t.entries.Alloc()
	e := t.entries.Mut(i)
	*e = entry{
		offset: r.Offset, token: r.Token, atMs: r.AtMs, sinceMs: r.SinceMs, cursor: l.cursor,
		attempts: r.Attempts, ordinal: r.Ordinal, renewals: r.Renewals,
		failures: r.Failures, expiries: r.Expiries, losses: r.Losses, state: state(r.State), ending: ending(r.Ending),
	}
	t.index.set(l.cursor, &c.tree, r.Offset, i)
	if r.Offset >= c.next {
		c.ahead++
	} else if e.state != settled {
		l.below++
	}
	switch e.state {
	case leased:
		holder, live := l.slotOf(r.Session)
		if !live {
			return fmt.Errorf("offset %d is leased to session %d, which does not live", r.Offset, r.Session)
		}
		if e.ending == endedDiscarded { // only a cancellation leaves a message leased
			e.ending = endedCancelled
		}
		t.fitHolders(holder)
		e.holder = holder
		t.push(&t.holders[holder].list, i)
		t.wheel.Schedule(i, e.atMs)
		c.leased++
		t.subs.Mut(l.sub).leased++
		t.leased++
	case waiting:
		c.waiting++
		t.subs.Mut(l.sub).waiting++
		switch {
		case e.inPlace():
			t.makeReady(i)
		case e.atOnce():
			l.unready++
		default:
			t.wheel.Schedule(i, e.atMs)
		}
	case dead, published:
		l.dead = append(l.dead, i)
	case settled:
		t.done++
	default:
		return fmt.Errorf("offset %d is in state %d", r.Offset, r.State)
	}
	return nil
}

// makeReady puts messages of the newest cursor on its list of those that can be granted again.
func (l *Loader) makeReady(r *codec.MemoryRow) error {
	t := l.t
	for _, m := range r.Messages {
		i := uint32(0)
		if l.cursor != 0 && t.cursors.At(l.cursor).queue == m.Queue {
			i = t.index.get(l.cursor, &t.cursors.At(l.cursor).tree, m.Offset)
		}
		if i == 0 || t.entries.At(i).state != waiting || !t.entries.At(i).atOnce() || t.entries.At(i).ready {
			return fmt.Errorf("offset %d of queue %d is ready", m.Offset, m.Queue)
		}
		t.makeReady(i)
		l.unready--
	}
	return nil
}

// shorten takes leases of the newest cursor that their holders have shortened.
func (l *Loader) shorten(r *codec.MemoryRow) error {
	t := l.t
	for _, m := range r.Messages {
		i := uint32(0)
		if l.cursor != 0 && t.cursors.At(l.cursor).queue == m.Queue {
			i = t.index.get(l.cursor, &t.cursors.At(l.cursor).tree, m.Offset)
		}
		if i == 0 || t.entries.At(i).state != leased || t.entries.At(i).ready {
			return fmt.Errorf("the lease of offset %d of queue %d was shortened", m.Offset, m.Queue)
		}
		t.entries.Mut(i).ready = true
	}
	return nil
}

// countUnseen takes the grants that do not count of messages of the newest cursor.
func (l *Loader) countUnseen(r *codec.UnseenRow) error {
	t := l.t
	for _, m := range r.Messages {
		i := uint32(0)
		if l.cursor != 0 {
			i = t.index.get(l.cursor, &t.cursors.At(l.cursor).tree, m.Offset)
		}
		if i == 0 || m.Grants == 0 || m.Grants > t.entries.At(i).attempts || t.entries.At(i).unseen > 0 {
			return fmt.Errorf("%d grants of offset %d do not count", m.Grants, m.Offset)
		}
		t.entries.Mut(i).unseen = m.Grants
	}
	return nil
}

// remember takes the order of settled messages of format version 1.
func (l *Loader) remember(r *codec.MemoryRow) error {
	t := l.t
	for _, m := range r.Messages {
		i := uint32(0)
		if l.sub != 0 && int(m.Queue) < len(t.queues[l.sub]) {
			i = t.settled.find(t.queues[l.sub][m.Queue], m.Offset)
		}
		if i == 0 || t.settled.rows.At(i).next != 0 || t.subs.At(l.sub).memory.tail == i {
			return fmt.Errorf("offset %d of queue %d is remembered", m.Offset, m.Queue)
		}
		t.listSettled(l.sub, i)
		l.owed--
	}
	return nil
}

func (l *Loader) keepSettled(r *codec.SettledRow) error {
	t := l.t
	for i := range r.Messages {
		m := &r.Messages[i]
		if l.sub == 0 || int(m.Queue) >= len(t.queues[l.sub]) {
			return fmt.Errorf("a settled message of queue %d", m.Queue)
		}
		ci := t.queues[l.sub][m.Queue]
		if c := t.cursors.At(ci); m.Offset >= c.next || t.index.get(ci, &c.tree, m.Offset) != 0 || t.settled.find(ci, m.Offset) != 0 {
			return fmt.Errorf("offset %d of queue %d is settled", m.Offset, m.Queue)
		}
		s := settledMessage{offset: m.Offset, token: m.Token, sinceMs: m.SinceMs, cursor: ci}
		if m.Lost {
			s.cursor |= lostMessage
		}
		t.listSettled(l.sub, t.settled.add(s))
	}
	return nil
}

// takeNotes takes notes of messages that were loaded before.
func (l *Loader) takeNotes(r *codec.NotesRow) error {
	t := l.t
	slot, ok := t.byID[r.Sub]
	for _, n := range r.Notes {
		i, e := uint32(0), (*entry)(nil)
		if ok {
			i, e = t.lookup(slot, r.Queue, n.Offset)
		}
		if e == nil || e.noted || e.state == settled || n.Newest == 0 && n.Checkpoint == 0 {
			return fmt.Errorf("a note of offset %d of queue %d of subscription %d", n.Offset, r.Queue, r.Sub)
		}
		x := t.noted(i)
		x.newest, x.oldest, x.checkpoint, x.print = n.Newest, n.Oldest, n.Checkpoint, n.Print
	}
	return nil
}

// listDead puts the dead letters of the newest subscription into the order in which they died.
func (l *Loader) listDead() {
	t := l.t
	slices.SortStableFunc(l.dead, func(a, b uint32) int { return cmp.Compare(t.entries.At(a).sinceMs, t.entries.At(b).sinceMs) })
	for _, i := range l.dead {
		marked := t.entries.At(i).state == published
		t.makeDead(t.cursors.Mut(t.entries.At(i).cursor), i)
		if marked {
			t.publish(t.cursors.Mut(t.entries.At(i).cursor), i)
		}
	}
	l.dead = l.dead[:0]
}

func (l *Loader) popMark(r *codec.PopMarkRow) error {
	holder, live := l.slotOf(r.Session)
	if !live || r.Sequence == 0 || r.Token == 0 || l.t.PopMark(holder, r.Slot).Sequence != 0 {
		return fmt.Errorf("pop slot %d of session %d", r.Slot, r.Session)
	}
	l.t.mark(holder, r.Slot, PopMark{r.Sequence, r.Token, r.Sub})
	return nil
}

// Finish ends the loading.
func (l *Loader) Finish() error {
	if err := l.endCursor(); err != nil {
		return err
	}
	l.listDead()
	if l.owed != 0 || l.unready != 0 {
		return fmt.Errorf("%d settled messages are in no memory, %d that can be granted are on no list", l.owed, l.unready)
	}
	l.t.trimSettled() // those of format version 1 had another bound
	return nil
}
