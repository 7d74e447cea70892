package lease

import (
	"maps"
	"slices"
)

// A subscription that is dropped is gone at once: for records, answers, figures and snapshots. The memory of its
// messages, which may be millions, is freed afterwards: some by each record that makes new leases, the rest by
// Advance. In between its cursors have no subscription.

// gone is what has to be freed.
type gone struct {
	subs      []goneSub
	cursors   int
	unsettled int    // entries of messages that were not settled
	drops     uint32 // subscriptions dropped so far
}

type goneSub struct {
	settled uint32   // its oldest settled message
	cursors []uint32 // never empty
}

// holding is the list of a session's leases. Those of subscriptions that are gone are on it until it is looked at.
type holding struct {
	list
	drops uint32 // gone.drops when it was looked at
}

// Drop forgets the subscriptions of a topic (group 0) or of a group (topic 0), entries and all.
func (t *Table) Drop(group, topic uint32) {
	for _, slot := range slices.Concat(t.ofGroup[group], t.ofTopic[topic]) {
		t.dropSub(slot)
	}
}

// dropSub forgets one subscription.
func (t *Table) dropSub(slot uint32) {
	s := t.subs.At(slot)
	for _, ci := range t.queues[slot] {
		c := t.cursors.Mut(ci)
		if c.sub = 0; c.lane != 0 {
			t.leaveLane(c.lane)
		}
	}
	if len(t.queues[slot]) > 0 {
		t.gone.subs = append(t.gone.subs, goneSub{s.memory.head, t.queues[slot]})
	}
	t.gone.cursors += len(t.queues[slot])
	t.gone.unsettled += int(s.leased+s.waiting) + int(s.dead.count)
	t.dead -= int(s.dead.count)
	t.unpublished -= int(s.nUnpublished)
	t.leased -= int(s.leased)
	t.gone.drops++
	t.queues[slot] = nil
	t.settled.live -= int(s.memory.count)
	t.settled.bySize.resize(slot, 0)
	delete(t.byID, s.id)
	delete(t.byPair, pair(s.group, s.topic))
	unlist(t.ofTopic, s.topic, slot)
	unlist(t.ofGroup, s.group, slot)
	t.subs.Free(slot)
}

// unlist takes a subscription out of the list of its topic or group.
func unlist(lists map[uint32][]uint32, id, slot uint32) {
	list := lists[id]
	if i := slices.Index(list, slot); i >= 0 {
		list = slices.Delete(list, i, i+1)
	}
	if lists[id] = list; len(list) == 0 {
		delete(lists, id)
	}
}

// Renew makes the subscriptions of a topic anew, at the ends of its queues: what their receipts speak of is gone. It
// applies the purge of the topic.
func (t *Table) Renew(topic uint32, ends []uint64) {
	for _, slot := range slices.Clone(t.ofTopic[topic]) {
		s := *t.subs.At(slot)
		t.dropSub(slot)
		fresh := t.addSub(&sub{id: t.nextSub, group: s.group, topic: s.topic, horizonMs: -1}, s.filter[:s.nTags])
		t.nextSub++
		for _, end := range ends {
			t.addQueue(fresh, end)
		}
	}
}

// freeGone frees about limit messages of subscriptions that are gone, and tells whether there are more.
func (t *Table) freeGone(limit int) (more bool) {
	for limit > 0 && len(t.gone.subs) > 0 {
		last := len(t.gone.subs) - 1
		g := &t.gone.subs[last]
		if g.settled != 0 {
			next := t.settled.rows.At(g.settled).next
			t.settled.remove(g.settled)
			g.settled = next
			limit--
			continue
		}
		ci := g.cursors[len(g.cursors)-1]
		c := t.cursors.Mut(ci)
		switch {
		case c.tree.height > 0:
			t.index.takeLeaf(&c.tree, t.freeEntry)
		case c.unseen.height > 0:
			t.index.takeLeaf(&c.unseen, func(uint32) {})
		case c.dead.height > 0:
			t.index.takeLeaf(&c.dead, func(uint32) {})
		case c.suspects.height > 0:
			t.index.takeLeaf(&c.suspects, func(uint32) {})
		case c.lane != 0:
			t.freeLane(ci, c)
		default:
			t.cursors.Free(ci)
			t.gone.cursors--
			if g.cursors = g.cursors[:len(g.cursors)-1]; len(g.cursors) == 0 {
				t.gone.subs[last] = goneSub{}
				t.gone.subs = t.gone.subs[:last]
			}
		}
		limit -= 64 // a leaf has as many at most
	}
	return len(t.gone.subs) > 0
}

func (t *Table) freeEntry(i uint32) {
	switch e := t.entries.At(i); e.state {
	case settled:
		t.done--
	case leased:
		t.unlink(&t.holders[e.holder].list, i)
		fallthrough
	default:
		t.gone.unsettled--
	}
	t.wheel.Cancel(i)
	t.forgetNote(i)
	if e := t.entries.At(i); t.cursors.At(e.cursor).lane != 0 {
		if m := t.members.find(e.cursor, e.offset); m != 0 {
			t.members.remove(m) // its line goes with the others
		}
	}
	t.entries.Free(i)
}

// leaveLane notes that the cursor of a lane is gone. Its keys may have room in other queues.
func (t *Table) leaveLane(lane uint32) {
	x := t.lanes.At(lane)
	if t.parked -= int(x.nParked); x.lines != 0 {
		t.lookAtKeys()
	}
}

// freeLane frees a part of what a cursor knows of keys: a leaf of 64 parked messages, or a line. The other lines of its
// key may then go on.
func (t *Table) freeLane(ci uint32, c *cursor) {
	switch x := t.lanes.Mut(c.lane); {
	case x.of.height > 0:
		t.index.takeLeaf(&x.of, func(uint32) {})
	case x.next.height > 0:
		t.index.takeLeaf(&x.next, func(uint32) {})
	case x.lines != 0:
		l := t.lines.Mut(x.lines)
		l.leased, l.waiting, l.dead, l.parked = 0, 0, 0, 0
		t.tidy(x.lines)
	default:
		maps.DeleteFunc(t.far, func(at messagePlace, _ uint64) bool { return at.cursor == ci })
		t.lanes.Free(c.lane)
		c.lane = 0
	}
}

// leasesOf is the list of the leases of the session in a slot.
func (t *Table) leasesOf(holder uint32) *list {
	if int(holder) >= len(t.holders) {
		return new(list)
	}
	h := &t.holders[holder]
	if h.drops != t.gone.drops && len(t.gone.subs) > 0 {
		for i := h.head; i != 0; {
			e := t.entries.At(i)
			next := e.next
			if t.cursors.At(e.cursor).sub == 0 {
				t.unlink(&h.list, i)
				t.entries.Mut(i).state = 0 // on no list
			}
			i = next
		}
	}
	h.drops = t.gone.drops
	return &h.list
}
