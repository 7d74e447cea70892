package keytable

import (
	"maps"

	"github.com/leasemq/leasemq/internal/container/radix"
)

// subscription is one group reading one topic.
type subscription struct {
	id, group, topic uint32
	cursors          []uint32 // by queue; 0 for a queue whose cursor tracks no keys
}

// cursor holds the key state of one cursor: its keyQueues, totals over them, and the index of its blocked messages.
type cursor struct {
	sub                 uint32 // slot of the subscription, or 0 if the cursor was dropped and is waiting to be freed
	queue               uint16
	firstQueue          uint32 // head of the list of all keyQueues
	firstOpen, lastOpen uint32 // head and tail of the list of open keyQueues
	nReady              uint32 // messages on the ready lists of all keyQueues
	nStopped            uint32 // keyQueues that have messages to deliver, but whose key may not start one
	nOpen               uint32
	nInOpen             uint32 // messages that the open keyQueues have to deliver
	nBlocked            uint32
	blocked             radix.Tree // maps the offset of each blocked message to its keyQueue
	links               radix.Tree // maps each offset in a chain of blocked messages to the next one (blocked.go)
}

// Place describes the queue on which a cursor stands, and the subscription to which it belongs.
type Place struct {
	Slot, Sub    uint32 // the slot, which is not 0, and the id of the subscription
	Group, Topic uint32
	Queue        uint16
}

// AddCursor makes a cursor track keys, and returns its index. It replaces any earlier cursor at that place, which the
// caller must drop. Every cursor of a group that has rules must track keys.
func (t *Table) AddCursor(p Place) (ci uint32) {
	ci = t.cursors.Alloc()
	*t.cursors.Mut(ci) = cursor{sub: p.Slot, queue: p.Queue}
	for len(t.subs) <= int(p.Slot) {
		t.subs = append(t.subs, subscription{})
	}
	s := &t.subs[p.Slot]
	for len(s.cursors) <= int(p.Queue) {
		s.cursors = append(s.cursors, 0)
	}
	s.id, s.group, s.topic, s.cursors[p.Queue] = p.Sub, p.Group, p.Topic, ci
	return ci
}

// cursorsOf returns the cursors of a subscription by queue. Some of them may be 0.
func (t *Table) cursorsOf(slot uint32) []uint32 {
	if int(slot) >= len(t.subs) {
		return nil
	}
	return t.subs[slot].cursors
}

// cursorOf returns the cursor of a subscription on a queue, or 0 if it tracks no keys.
func (t *Table) cursorOf(slot uint32, queue uint16) uint32 {
	if all := t.cursorsOf(slot); int(queue) < len(all) {
		return all[queue]
	}
	return 0
}

// DropCursor makes the messages of cursor ci stop counting. It schedules a recheck of all keys, because the cursor's
// keys may now be able to start messages in other queues. The caller frees the cursor with Forget and FreeCursor.
func (t *Table) DropCursor(ci uint32) {
	c := t.cursors.Mut(ci)
	if t.cursorOf(c.sub, c.queue) == ci {
		t.subs[c.sub].cursors[c.queue] = 0
	}
	c.sub = 0
	t.blocked -= int(c.nBlocked)
	if c.firstQueue != 0 {
		t.recheckAllKeys()
	}
}

// Forget frees a message of the dropped cursor ci, if it has joined a key queue.
func (t *Table) Forget(ci uint32, offset uint64) {
	if m := t.keyMembers.Find(ci, offset); m != 0 {
		t.SetYielding(ci, offset, false)
		t.keyMembers.Remove(m)
	}
}

// FreeCursor frees one piece of a dropped cursor whose messages are forgotten: a leaf of up to 64 blocked messages, one
// key queue, or finally the cursor itself. Freeing a key queue refreshes the other key queues of its key.
func (t *Table) FreeCursor(ci uint32) (done bool) {
	switch x := t.cursors.Mut(ci); {
	case !x.blocked.IsEmpty():
		t.index.TakeLeaf(&x.blocked, func(uint32) {})
	case !x.links.IsEmpty():
		t.index.TakeLeaf(&x.links, func(uint32) {})
	case x.firstQueue != 0:
		l := t.keyQueues.Mut(x.firstQueue)
		l.leased, l.requeued, l.dead, l.blocked = 0, 0, 0, 0
		t.tidyKeyQueue(x.firstQueue)
	default:
		maps.DeleteFunc(t.farLinks, func(at messagePlace, _ uint64) bool { return at.cursor == ci })
		t.cursors.Free(ci)
		return true
	}
	return false
}

// HasKeys reports whether any message of cursor ci belongs to a key.
func (t *Table) HasKeys(ci uint32) bool { return t.cursors.At(ci).firstQueue != 0 }

// Totals counts the messages and the keys that wait in one cursor.
type Totals struct {
	Blocked  uint32 // messages that have never been delivered
	Returned uint32 // requeued messages that are due
	HeldKeys uint32 // keys that have messages to deliver but may not start one
	OpenKeys uint32 // keys that have messages to deliver and may start at least one
	// Ready is how many of Blocked and Returned are ready at least. That is one message of each open key, or all of
	// their messages if the group is fair or has no rules any more.
	Ready uint32
}

// TotalsOf returns the totals of cursor ci.
func (t *Table) TotalsOf(ci uint32) Totals {
	c := t.cursors.At(ci)
	n := Totals{Blocked: c.nBlocked, Returned: c.nReady, HeldKeys: c.nStopped, OpenKeys: c.nOpen, Ready: c.nOpen}
	if c.nInOpen > c.nOpen {
		if g := t.keyedGroups[t.subs[c.sub].group]; g == nil || g.Fair {
			n.Ready = c.nInOpen
		}
	}
	return n
}
