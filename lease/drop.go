package lease

import (
	"slices"

	"github.com/leasemq/leasemq/internal/state/outcomes"
)

// A dropped subscription disappears at once from records, answers, metrics and snapshots. It may have millions of
// entries, so their memory is freed in small steps afterwards: by Advance, and by each grant or ack record. Until then,
// its cursors remain with a subscription slot of 0.

// garbage tracks the cursors that were dropped or replaced by a reset, and whose memory has not been freed yet.
type garbage struct {
	subs       []droppedSub
	cursors    int
	unfinished int    // unfinished entries in those cursors
	drops      uint32 // number of drops and resets so far
}

type droppedSub struct {
	tombstones outcomes.Dropped
	cursors    []uint32 // never empty
}

// sessionLeases lists the leases of one session. Leases of dropped cursors stay on the list until leasesOf or
// freeGarbage removes them.
type sessionLeases struct {
	list
	drops uint32 // value of garbage.drops when leasesOf last cleaned the list
}

// Drops returns a number that changes whenever a subscription is removed, purged or reset.
func (t *Table) Drops() uint32 { return t.garbage.drops }

// Drop removes all subscriptions of a group (if topic is 0) or of a topic (if group is 0), with all their messages.
func (t *Table) Drop(group, topic uint32) {
	for _, slot := range slices.Concat(t.Subs.OfGroup(group), t.Subs.OfTopic(topic)) {
		t.dropSub(slot)
	}
}

// dropSub removes one subscription, and hands its cursors and tombstones to freeGarbage.
func (t *Table) dropSub(slot uint32) {
	s := t.subs.At(slot)
	for _, ci := range t.queues[slot] {
		c := t.cursors.Mut(ci)
		if c.sub = 0; c.keys != 0 {
			t.Keys.DropCursor(c.keys)
		}
	}
	tombstones := t.Endings.DropSub(slot)
	if len(t.queues[slot]) > 0 {
		t.garbage.subs = append(t.garbage.subs, droppedSub{tombstones, t.queues[slot]})
	}
	t.garbage.cursors += len(t.queues[slot])
	t.garbage.unfinished += int(s.leased+s.requeued) + int(s.dead.count)
	t.dead -= int(s.dead.count)
	t.unpublished -= int(s.nUnpublished)
	t.leased -= int(s.leased)
	t.suspended -= int(s.suspended)
	t.garbage.drops++
	t.queues[slot] = nil
	t.Aside.take(slot)
	t.Results.DropSub(slot)
	t.Subs.remove(slot, s.id, s.group, s.topic)
	t.subs.Free(slot)
}

// Renew applies the purge of a topic. It replaces each subscription of the topic with one that has a new id and starts
// at the offsets in ends, one per queue. All earlier receipts become invalid.
func (t *Table) Renew(topic uint32, ends []uint64) {
	for _, slot := range slices.Clone(t.Subs.OfTopic(topic)) {
		s := *t.subs.At(slot)
		t.dropSub(slot)
		fresh := t.addSub(&sub{id: t.Subs.NextID(), group: s.group, topic: s.topic}, s.filter[:s.nTags])
		for _, end := range ends {
			t.addQueue(fresh, end)
		}
	}
}

// freeGarbage frees about limit messages of dropped cursors, and reports whether more remain.
func (t *Table) freeGarbage(limit int) (more bool) {
	for limit > 0 && len(t.garbage.subs) > 0 {
		last := len(t.garbage.subs) - 1
		g := &t.garbage.subs[last]
		if limit = t.Endings.FreeDropped(&g.tombstones, limit); limit == 0 {
			break
		}
		ci := g.cursors[len(g.cursors)-1]
		c := t.cursors.Mut(ci)
		switch {
		case !c.entries.IsEmpty():
			t.index.TakeLeaf(&c.entries, t.freeEntry)
		case !c.unseen.IsEmpty():
			t.index.TakeLeaf(&c.unseen, func(uint32) {})
		case !c.dead.IsEmpty():
			t.index.TakeLeaf(&c.dead, func(uint32) {})
		case !c.suspects.IsEmpty():
			t.index.TakeLeaf(&c.suspects, func(uint32) {})
		case c.keys != 0:
			if t.Keys.FreeCursor(c.keys) {
				c.keys = 0
			}
		default:
			t.cursors.Free(ci)
			t.garbage.cursors--
			if g.cursors = g.cursors[:len(g.cursors)-1]; len(g.cursors) == 0 {
				t.garbage.subs[last] = droppedSub{}
				t.garbage.subs = t.garbage.subs[:last]
			}
		}
		limit -= 64 // a leaf holds at most 64 messages
	}
	return len(t.garbage.subs) > 0
}

func (t *Table) freeEntry(i uint32) {
	switch e := t.entries.At(i); e.state {
	case finished:
		t.finishedEntries--
		t.Endings.ForgetAttempts(e.cursor, e.offset)
	case leased:
		t.holders[e.holder].unlink(t.entries, i)
		fallthrough
	default:
		t.garbage.unfinished--
	}
	t.wheel.Cancel(i)
	t.notes.forget(t.entries.Mut(i))
	if e := t.entries.At(i); t.cursors.At(e.cursor).keys != 0 {
		t.Keys.Forget(t.cursors.At(e.cursor).keys, e.offset)
	}
	t.entries.Free(i)
}

// leasesOf returns the list of leases of the session in the slot holder, after removing the leases of dropped cursors
// from it.
func (t *Table) leasesOf(holder uint32) *list {
	if int(holder) >= len(t.holders) {
		return new(list)
	}
	h := &t.holders[holder]
	if h.drops != t.garbage.drops && len(t.garbage.subs) > 0 {
		for i := h.head; i != 0; {
			e := t.entries.At(i)
			next := e.next
			if t.cursors.At(e.cursor).sub == 0 {
				h.unlink(t.entries, i)
				t.entries.Mut(i).state = 0 // so that freeEntry does not unlink it again
			}
			i = next
		}
	}
	h.drops = t.garbage.drops
	return &h.list
}
