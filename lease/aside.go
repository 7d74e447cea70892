package lease

import (
	linked "container/list"
	"maps"
	"slices"
)

// The consumers of one group may ask for different tags. A ready message that a pop has met and does not want is set
// aside: it leaves the lists from which pops choose, so that it costs the later pops nothing. A pop that wants its tag has
// some of those messages offered for the time of its plan.
//
// All of this is derived state. Only a message that keeps its place (entry.inPlace) is set aside, so a snapshot or a replay
// makes it ready again. In an ordered group it blocks its key, as a retrying message does. An ordered key therefore has at
// most one such message, because two would block each other forever.

// SetAside sets a message with a tag hash aside, if it is ready after a grant that was undone.
func (t *Table) SetAside(slot uint32, queue uint16, offset, tag uint64) {
	i, e := t.lookup(slot, queue, offset)
	if e == nil || !e.inPlace() || !e.ready || t.isBlockedWithoutLease(i) {
		return
	}
	t.Aside.add(slot, asideName{tag, t.keyQueueOf(i), queue}, i)
	t.cursors.Mut(e.cursor).nAside++
	t.makeUnready(i)
	t.reportBlocker(i)
}

// isBlockedWithoutLease reports whether the key of the ready entry i has no room, although none of its messages is leased.
// That is so while another message of an ordered key is set aside.
func (t *Table) isBlockedWithoutLease(i uint32) bool {
	l := t.keyQueueOf(i)
	return l != 0 && t.Keys.IsBlockedWithoutLease(l)
}

// makeUnready undoes makeReady.
func (t *Table) makeUnready(i uint32) {
	t.leaveReady(t.cursors.Mut(t.entries.At(i).cursor), i)
	if l := t.keyQueueOf(i); l != 0 {
		t.yieldKey(i, l)
		t.Keys.Refresh(l)
	}
}

// leaveAside forgets that entry i of cursor c is set aside, if it is. Its key has had its turn.
func (t *Table) leaveAside(c *cursor, i uint32) {
	if c.nAside > 0 && t.Aside.remove(c.sub, i) {
		c.nAside--
	}
}

// endAside makes all messages of a subscription that are set aside ready again.
func (t *Table) endAside(slot uint32) {
	set := t.Aside.take(slot)
	if set == nil {
		return
	}
	for _, line := range set.lines {
		for at := line.entries.Front(); at != nil; at = at.Next() {
			i := at.Value.(uint32)
			t.cursors.Mut(t.entries.At(i).cursor).nAside--
			t.makeReady(i)
		}
	}
}

// Offer says which of the messages that are set aside a pop may choose from.
type Offer struct {
	Wants   func(tag uint64) bool
	Most    int                // for each tag and queue, roughly
	NowMs   int64              // fine reading of the lease clock
	OnQueue func(queue uint16) // is called for a queue with offered messages, in place of Table.OnReady
	OnBusy  func()             // is called if a wanted message is left out because its key may not start one
}

// OfferAside makes some of the messages that are set aside ready while plan runs.
func (t *Table) OfferAside(slot uint32, o Offer, plan func()) {
	set, onReady := t.Aside.bySub[slot], t.OnReady
	if set == nil {
		plan()
		return
	}
	t.OnReady = nil
	var ready []uint32
	for _, tag := range slices.Sorted(maps.Keys(set.byTag)) {
		if !o.Wants(tag) {
			continue
		}
		for queue, turns := range set.byTag[tag] {
			had := len(ready)
			if ready = t.offerLines(ready, turns, &o); len(ready) > had {
				o.OnQueue(queue)
			}
		}
	}
	for _, i := range slices.Backward(ready) { // their keys have just opened, and would otherwise come after all others
		t.Keys.GoFirst(t.keyQueueOf(i))
	}
	t.OnReady = onReady
	plan()
	for _, i := range ready {
		switch _, isLeft := set.byEntry[i]; {
		case !isLeft || t.Aside.bySub[slot] != set || !t.entries.At(i).ready:
		case t.isBlockedWithoutLease(i): // the plan has chosen another message of its key, which is now set aside
			t.leaveAside(t.cursors.Mut(t.entries.At(i).cursor), i)
		default:
			t.makeUnready(i)
		}
	}
}

// maxBusyLines is how many lines whose keys have no room one offer passes, for each tag and queue.
const maxBusyLines = 1024

// offerLines makes about o.Most messages of some lines ready, an equal share of each, and appends their entries to ready.
func (t *Table) offerLines(ready []uint32, turns *linked.List, o *Offer) []uint32 {
	share, end := (o.Most+turns.Len()-1)/turns.Len(), len(ready)+o.Most
	numBusy := 0
	for turn := turns.Front(); turn != nil && len(ready) < end; turn = turn.Next() {
		if numBusy == maxBusyLines { // the next offer, which OnBusy has asked for, begins here
			for turns.Front() != turn {
				turns.MoveToBack(turns.Front())
			}
			break
		}
		at := turn.Value.(*asideLine).entries.Front()
		for n := 0; at != nil && n < share; n, at = n+1, at.Next() {
			i := at.Value.(uint32)
			t.makeReady(i) // first, because a message that is not ready leaves an ordered key no room
			if l := t.keyQueueOf(i); l != 0 {
				if t.Keys.Room(l, o.NowMs) <= uint32(n) {
					o.OnBusy()
					numBusy++
					t.makeUnready(i)
					break
				}
			}
			ready = append(ready, i)
		}
	}
	return ready
}

// IsAside reports whether a message is set aside.
func (t *Table) IsAside(slot uint32, queue uint16, offset uint64) bool {
	i, e := t.lookup(slot, queue, offset)
	return e != nil && t.Aside.contains(slot, i)
}

// EachAsideTag calls visit for each tag that has messages set aside in a queue, with the offset of the one that is next.
func (t *Table) EachAsideTag(slot uint32, queue uint16, visit func(tag, offset uint64)) {
	if t.cursors.At(t.queues[slot][queue]).nAside == 0 {
		return
	}
	for tag, queues := range t.Aside.bySub[slot].byTag {
		if turns := queues[queue]; turns != nil {
			i := turns.Front().Value.(*asideLine).entries.Front().Value.(uint32)
			visit(tag, t.entries.At(i).offset)
		}
	}
}
