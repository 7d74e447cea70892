package lease

import "github.com/leasemq/leasemq/codec"

// Dead letters: messages that a subscription gives to nobody, because they have failed too often or because their
// holder said that it is in vain to try again. The record that ends the lease makes a message one, so it is never in
// both places and never in none. It stays where it is in its queue until somebody retries or drops it, or its group
// has kept it for long enough. An ack of a lease that ended by time settles a dead letter, too: the work was done.

// deadTree names the tree of dead letters of a cursor to the index.
func deadTree(cursor uint32) uint32 { return cursor | 1<<30 }

// makeDead makes entry i, which is on no list and has no timer, a dead letter.
func (t *Table) makeDead(c *cursor, i uint32) {
	e := t.entries.Mut(i)
	e.state, e.atMs, e.published = dead, 0, false
	t.index.set(deadTree(e.cursor), &c.dead, e.offset, i)
	c.nDead++
	s := t.subs.Mut(c.sub)
	s.nUnpublished++
	t.push(&s.dead, i)
	if s.unpublished == 0 {
		s.unpublished = i
	}
	t.dead++
	t.unpublished++
}

// leaveDead takes entry i out of the dead letters.
func (t *Table) leaveDead(c *cursor, i uint32) {
	t.publish(c, i)
	e := t.entries.Mut(i)
	e.published = false
	if l := t.lineOf(i); l != 0 {
		t.lines.Mut(l).dead--
	}
	t.index.remove(deadTree(e.cursor), &c.dead, e.offset)
	c.nDead--
	t.unlink(&t.subs.Mut(c.sub).dead, i)
	t.dead--
}

// publish notes that a copy of the dead letter i needs no more to be made.
func (t *Table) publish(c *cursor, i uint32) {
	if t.entries.At(i).published {
		return
	}
	t.entries.Mut(i).published = true
	t.unpublished--
	s := t.subs.Mut(c.sub)
	s.nUnpublished--
	for s.unpublished != 0 && t.entries.At(s.unpublished).published {
		s.unpublished = t.entries.At(s.unpublished).next
	}
}

// leaveUnheld takes entry i, which nobody holds, off its lists and its timer.
func (t *Table) leaveUnheld(c *cursor, i uint32) {
	if t.entries.At(i).state == dead {
		t.leaveDead(c, i)
	} else {
		t.leaveWaiting(c, i)
	}
}

// Retry applies a RETRY record: the messages are given out again at their old places, as if nobody had begun with them.
func (t *Table) Retry(r *codec.Retry, stampMs int64) {
	for k := range r.Messages {
		m := &r.Messages[k]
		c, i := t.messageOf(r.Sub, m)
		if i == 0 || t.entries.At(i).state != dead {
			t.violate("retry of offset %d by token %d, which is no dead letter", m.Offset, m.Token)
			continue
		}
		t.leaveDead(c, i)
		e := t.entries.Mut(i)
		e.state, e.ending, e.sinceMs = waiting, endedUnseen, stampMs
		e.failures, e.expiries, e.losses, e.ordinal, e.renewals, e.unseen = 0, 0, 0, 0, 0, e.attempts
		c.waiting++
		t.subs.Mut(c.sub).waiting++
		t.makeReady(i)
		t.waits(i)
	}
}

// Discard applies a DISCARD record. The messages are remembered, so that no receipt is told that it has settled one.
// A cancelled message that has a key stays with its holder, whose next call or end is its end, too: until then it runs,
// and its key is busy.
func (t *Table) Discard(r *codec.Discard, stampMs int64) {
	slot, ok := t.byID[r.Sub]
	for k := range r.Messages {
		m := &r.Messages[k]
		c, i := t.messageOf(r.Sub, m)
		switch {
		case i != 0 && t.entries.At(i).state == settled:
			i = 0
		case i != 0 && t.entries.At(i).state == leased && r.Cause == codec.DiscardCancelled && t.lineOf(i) != 0:
			t.entries.Mut(i).ending = endedCancelled
			continue
		case i != 0 && t.entries.At(i).state == leased:
			t.leaveLeased(c, i)
		case i != 0:
			t.leaveUnheld(c, i)
		case ok && m.Token == 0 && int(m.Queue) < len(t.queues[slot]): // one that no pop has come to
			ci := t.queues[slot][m.Queue]
			c = t.cursors.Mut(ci)
			if i = t.takeParked(ci, c, m.Offset); i != 0 || m.Offset < c.next || t.index.get(ci, &c.tree, m.Offset) != 0 {
				break
			}
			i = t.entries.Alloc()
			*t.entries.Mut(i) = entry{offset: m.Offset, cursor: ci}
			t.index.set(ci, &c.tree, m.Offset, i)
			c.ahead++
		}
		if i == 0 {
			t.violate("offset %d by token %d is discarded, which is settled", m.Offset, m.Token)
			continue
		}
		t.entries.Mut(i).ending = discardEnding(r.Cause == codec.DiscardCancelled)
		t.remember(t.entries.At(i).cursor, c, i, stampMs)
	}
	if ok {
		t.evict(slot, stampMs)
	}
}

// Published applies a PUBLISHED record.
func (t *Table) Published(r *codec.Published) {
	for k := range r.Messages {
		if c, i := t.messageOf(r.Sub, &r.Messages[k]); i != 0 && t.entries.At(i).state == dead {
			t.publish(c, i)
		}
	}
}

// Unpublished is the number of dead letters that were not copied to the topic of dead letters of their group yet.
func (t *Table) Unpublished() int { return t.unpublished }

// UnpublishedOf is that number for one subscription.
func (t *Table) UnpublishedOf(slot uint32) uint32 { return t.subs.At(slot).nUnpublished }

// EachUnpublished calls visit with those of a subscription, the one that died first at the beginning, until it returns
// false.
func (t *Table) EachUnpublished(slot uint32, visit func(queue uint16, d DeadLetter) bool) {
	for i := t.subs.At(slot).unpublished; i != 0; i = t.entries.At(i).next {
		if e := t.entries.At(i); !e.published && !visit(t.cursors.At(e.cursor).queue, t.deadLetter(i)) {
			return
		}
	}
}

// messageOf finds the entry of a message by its newest token, or zero.
func (t *Table) messageOf(sub uint32, m *codec.HeldMessage) (*cursor, uint32) {
	slot, ok := t.byID[sub]
	if !ok {
		return nil, 0
	}
	i, e := t.lookup(slot, m.Queue, m.Offset)
	if e == nil || e.token != m.Token {
		return nil, 0
	}
	return t.cursors.Mut(e.cursor), i
}

// Dead is the number of dead letters of all subscriptions; DeadOf that of one.
func (t *Table) Dead() int                 { return t.dead }
func (t *Table) DeadOf(slot uint32) uint32 { return t.subs.At(slot).dead.count }

// DeadLetter is a dead letter as the table knows it.
type DeadLetter struct {
	Offset                     uint64
	Token                      uint64
	SinceMs                    int64 // lease clock
	Attempts                   uint16
	Failures, Expiries, Losses uint8
	Note                       Note
}

func (t *Table) deadLetter(i uint32) DeadLetter {
	e := t.entries.At(i)
	return DeadLetter{e.offset, e.token, e.sinceMs, e.begun(), e.failures, e.expiries, e.losses, t.noteOf(e)}
}

// EachDead calls visit with the dead letters of a queue from an offset on, in order, until it returns false.
func (t *Table) EachDead(slot uint32, queue uint16, from uint64, visit func(DeadLetter) bool) {
	c := t.cursors.At(t.queues[slot][queue])
	if c.nDead == 0 {
		return
	}
	t.index.walkFrom(&c.dead, from, func(_ uint64, i uint32) bool { return visit(t.deadLetter(i)) })
}

// DeadAt is the dead letter at an offset; ok is false when there is none.
func (t *Table) DeadAt(slot uint32, queue uint16, offset uint64) (d DeadLetter, ok bool) {
	i, e := t.lookup(slot, queue, offset)
	if e == nil || e.state != dead {
		return d, false
	}
	return t.deadLetter(i), true
}

// OldestDead calls visit with the dead letters of a subscription, the one that died first at the beginning, until it
// returns false.
func (t *Table) OldestDead(slot uint32, visit func(queue uint16, offset, token uint64, sinceMs int64) bool) {
	for i := t.subs.At(slot).dead.head; i != 0; {
		e := t.entries.At(i)
		i = e.next
		if !visit(t.cursors.At(e.cursor).queue, e.offset, e.token, e.sinceMs) {
			return
		}
	}
}
