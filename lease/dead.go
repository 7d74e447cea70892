package lease

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
)

// A dead letter is a message that a subscription no longer delivers, because it has reached a limit on attempts or its
// holder has rejected it. The record that ends the lease also makes the message a dead letter, so a crash cannot leave
// it in both states or in neither. It stays at its offset until it is retried or dropped, or reaches its group's age
// limit. A late ack of an expired lease also finishes a dead letter, because the work was done.

// deadTree returns the id under which the index caches a cursor's tree of dead letters.
func deadTree(cursor uint32) uint32 { return cursor | 1<<30 }

// makeDead turns entry i into an unpublished dead letter. The entry must be on no list and have no timer.
func (t *Table) makeDead(c *cursor, i uint32) {
	e := t.entries.Mut(i)
	e.state, e.atMs, e.published = dead, 0, false
	t.noteChanged(c, e.offset, true)
	t.index.Set(deadTree(e.cursor), &c.dead, e.offset, i)
	c.nDead++
	s := t.subs.Mut(c.sub)
	s.nUnpublished++
	s.dead.push(t.entries, i)
	if s.firstUnpublished == 0 {
		s.firstUnpublished = i
	}
	t.dead++
	t.unpublished++
}

// leaveDead removes entry i from all indexes and counters of dead letters.
func (t *Table) leaveDead(c *cursor, i uint32) {
	t.markPublished(c, i)
	e := t.entries.Mut(i)
	e.published = false
	if l := t.keyQueueOf(i); l != 0 {
		t.Keys.Count(l, keytable.Dead, -1)
	}
	t.index.Remove(deadTree(e.cursor), &c.dead, e.offset)
	c.nDead--
	t.subs.Mut(c.sub).dead.unlink(t.entries, i)
	t.dead--
}

// markPublished records that the dead letter i no longer needs to be copied to the dead-letter topic.
func (t *Table) markPublished(c *cursor, i uint32) {
	if t.entries.At(i).published {
		return
	}
	t.entries.Mut(i).published = true
	t.unpublished--
	s := t.subs.Mut(c.sub)
	s.nUnpublished--
	for s.firstUnpublished != 0 && t.entries.At(s.firstUnpublished).published {
		s.firstUnpublished = t.entries.At(s.firstUnpublished).next
	}
}

// leaveUnleased removes entry i, which is requeued or dead, from its lists, counters and timer.
func (t *Table) leaveUnleased(c *cursor, i uint32) {
	if t.entries.At(i).state == dead {
		t.leaveDead(c, i)
	} else {
		t.leaveRequeued(c, i)
	}
}

// Retry applies a RETRY record. Each listed dead letter becomes ready at its original place in the queue, and its
// counts of attempts, failures, expiries and losses start again from zero.
func (t *Table) Retry(r *codec.Retry, stampMs int64) {
	for k := range r.Messages {
		m := &r.Messages[k]
		c, i := t.messageOf(r.Sub, m)
		if i == 0 || t.entries.At(i).state != dead {
			t.violate("retry of offset %d with token %d, which is not a dead letter", m.Offset, m.Token)
			continue
		}
		t.leaveDead(c, i)
		e := t.entries.Mut(i)
		e.state, e.ending, e.sinceMs = requeued, endedUnseen, stampMs
		e.failures, e.expiries, e.losses, e.ordinal, e.renewals, e.unseen = 0, 0, 0, 0, 0, e.attempts
		if e.hasNote {
			t.notes.ensure(t.entries.Mut(i)).retried = true
		}
		c.requeued++
		t.subs.Mut(c.sub).requeued++
		t.makeReady(i)
		t.keyMessageRequeued(i)
	}
}

// Discard applies a DISCARD record, which cancels messages or drops dead letters. Each message gets a tombstone, so
// that a later ack is not answered with OK.
//
// A cancelled message that is leased and counts against a key, or against its group's limit on running messages, stays
// leased until its holder acks or releases it, or the lease ends otherwise. Its handler may still be running.
func (t *Table) Discard(r *codec.Discard, stampMs int64) {
	slot, ok := t.Subs.SlotOf(r.Sub)
	for k := range r.Messages {
		m := &r.Messages[k]
		c, i := t.messageOf(r.Sub, m)
		switch {
		case i != 0 && t.entries.At(i).state == finished:
			i = 0
		case i != 0 && t.entries.At(i).state == leased && r.Cause == codec.DiscardCancelled && t.countsAsRunning(i):
			t.entries.Mut(i).ending = endedCancelled
			t.noteChanged(c, m.Offset, true)
			continue
		case i != 0 && t.entries.At(i).state == leased:
			t.leaveLeased(c, i)
		case i != 0:
			t.leaveUnleased(c, i)
		case ok && m.Token == 0 && int(m.Queue) < len(t.queues[slot]): // the message has never been delivered
			c, i = t.takeUndelivered(t.queues[slot][m.Queue], m.Offset)
		}
		if i == 0 {
			t.violate("discard of offset %d with token %d, which is finished or has another token", m.Offset, m.Token)
			continue
		}
		t.entries.Mut(i).ending = discardEnding(r.Cause == codec.DiscardCancelled)
		t.finish(t.entries.At(i).cursor, c, i, stampMs)
	}
	if ok {
		t.Endings.Expire(slot, stampMs)
	}
}

// takeUndelivered creates the entry of a message that is blocked, or that cursor ci has not reached. The entry is on no
// list and has no timer. i is 0 if the message is finished or already has an entry.
func (t *Table) takeUndelivered(ci uint32, offset uint64) (c *cursor, i uint32) {
	c = t.cursors.Mut(ci)
	if i = t.takeBlocked(ci, c, offset); i != 0 || offset < c.next || t.index.Get(ci, &c.entries, offset) != 0 {
		return c, i
	}
	i = t.entries.Alloc()
	*t.entries.Mut(i) = entry{offset: offset, cursor: ci}
	t.index.Set(ci, &c.entries, offset, i)
	c.ahead++
	return c, i
}

// Published applies a PUBLISHED record, which says that dead letters were copied to their group's dead-letter topic.
func (t *Table) Published(r *codec.Published) {
	for k := range r.Messages {
		if c, i := t.messageOf(r.Sub, &r.Messages[k]); i != 0 && t.entries.At(i).state == dead {
			t.markPublished(c, i)
		}
	}
}

// Unpublished returns the number of dead letters that have not been copied to their group's dead-letter topic.
func (t *Table) Unpublished() int { return t.unpublished }

// UnpublishedOf returns the number of a subscription's dead letters that have not been copied to the dead-letter topic.
func (t *Table) UnpublishedOf(slot uint32) uint32 { return t.subs.At(slot).nUnpublished }

// EachUnpublished calls visit, oldest first, for each dead letter of a subscription that has not been copied to the
// dead-letter topic, until visit returns false.
func (t *Table) EachUnpublished(slot uint32, visit func(queue uint16, d DeadLetter) bool) {
	for i := t.subs.At(slot).firstUnpublished; i != 0; i = t.entries.At(i).next {
		if e := t.entries.At(i); !e.published && !visit(t.cursors.At(e.cursor).queue, e.deadLetter(t.notes.of(e))) {
			return
		}
	}
}

// messageOf returns the cursor and entry index of the message m of subscription id sub. It returns nil and 0 if there
// is no entry, or if m.Token is not the entry's latest token.
func (t *Table) messageOf(sub uint32, m *codec.HeldMessage) (*cursor, uint32) {
	slot, ok := t.Subs.SlotOf(sub)
	if !ok {
		return nil, 0
	}
	i, e := t.lookup(slot, m.Queue, m.Offset)
	if e == nil || e.token != m.Token {
		return nil, 0
	}
	return t.cursors.Mut(e.cursor), i
}

// Dead returns the number of dead letters of all subscriptions.
func (t *Table) Dead() int { return t.dead }

// DeadLetter describes a dead letter.
type DeadLetter struct {
	Offset                     uint64
	Token                      uint64
	SinceMs                    int64 // when it became a dead letter, on the lease clock
	Attempts                   uint16
	Failures, Expiries, Losses uint8
	Note                       Note
}

func (e *entry) deadLetter(n Note) DeadLetter {
	return DeadLetter{e.offset, e.token, e.sinceMs, e.countedAttempts(), e.failures, e.expiries, e.losses, n}
}

// EachDead calls visit for the dead letters of a queue at or above the offset from, in offset order, until visit
// returns false.
func (t *Table) EachDead(slot uint32, queue uint16, from uint64, visit func(DeadLetter) bool) {
	c := t.cursors.At(t.queues[slot][queue])
	if c.nDead == 0 {
		return
	}
	t.index.WalkFrom(&c.dead, from, func(_ uint64, i uint32) bool {
		e := t.entries.At(i)
		return visit(e.deadLetter(t.notes.of(e)))
	})
}

// DeadAt returns the dead letter at an offset. ok is false if the message is not a dead letter.
func (t *Table) DeadAt(slot uint32, queue uint16, offset uint64) (d DeadLetter, ok bool) {
	e := t.find(slot, queue, offset)
	if e == nil || e.state != dead {
		return d, false
	}
	return e.deadLetter(t.notes.of(e)), true
}

// OldestDead calls visit for the dead letters of a subscription, in the order in which they died, until visit returns
// false.
func (t *Table) OldestDead(slot uint32, visit func(queue uint16, offset, token uint64, sinceMs int64) bool) {
	for i := t.subs.At(slot).dead.head; i != 0; {
		e := t.entries.At(i)
		i = e.next
		if !visit(t.cursors.At(e.cursor).queue, e.offset, e.token, e.sinceMs) {
			return
		}
	}
}
