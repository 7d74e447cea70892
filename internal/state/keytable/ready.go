package keytable

import (
	"cmp"
	"slices"
)

// Links stores the lists of ready messages, which are requeued and due. The owner names each message by a nonzero id
// and keeps the links in its own record of the message, so the lists cost no memory.
type Links interface {
	// At returns the offset of a message, and its neighbors in its list or 0.
	At(id uint32) (offset uint64, prev, next uint32)
	// Link makes next follow prev. If one of them is 0, the other has no neighbor on that side.
	Link(prev, next uint32)
}

// readyList holds the ready messages of one keyQueue.
type readyList struct{ head, tail, count uint32 }

func (t *Table) offsetOf(id uint32) uint64 {
	offset, _, _ := t.links.At(id)
	return offset
}

func (t *Table) nextReady(id uint32) uint32 {
	_, _, next := t.links.At(id)
	return next
}

// link makes next follow prev in a list. A prev of 0 makes next the head, and a next of 0 makes prev the tail.
func (t *Table) link(list *readyList, prev, next uint32) {
	t.links.Link(prev, next)
	if prev == 0 {
		list.head = next
	}
	if next == 0 {
		list.tail = prev
	}
}

// AddReady adds a requeued message of key queue l to its ready messages: in offset order in an ordered group, and
// otherwise at the end. It refreshes the key.
func (t *Table) AddReady(l, id uint32) {
	x := t.keyQueues.Mut(l)
	t.cursors.Mut(x.cursor).nReady++
	t.countInOpen(x, 1)
	prev, next := x.ready.tail, uint32(0)
	if t.IsOrdered(t.keys.Rows.At(x.key).group) {
		for own := t.offsetOf(id); prev != 0; {
			offset, before, _ := t.links.At(prev)
			if offset <= own {
				break
			}
			prev, next = before, prev
		}
	}
	t.link(&x.ready, prev, id)
	t.link(&x.ready, id, next)
	x.ready.count++
	t.refreshKey(x.key)
}

// RemoveReady undoes AddReady. Like Count, it does not refresh the key.
func (t *Table) RemoveReady(l, id uint32) {
	x := t.keyQueues.Mut(l)
	_, prev, next := t.links.At(id)
	t.link(&x.ready, prev, next)
	t.links.Link(0, id)
	t.links.Link(id, 0)
	x.ready.count--
	t.cursors.Mut(x.cursor).nReady--
	t.countInOpen(x, -1)
}

// PreferReady makes key queue l deliver its ready messages before its blocked ones.
func (t *Table) PreferReady(l uint32) { t.keyQueues.Mut(l).blockedFirst = false }

// sortKeyReady sorts the ready lists of a group's keyQueues by offset, as an ordered group needs them.
func (t *Table) sortKeyReady(group uint32) {
	var ready []uint32
	for l := uint32(1); l < t.keyQueues.End(); l++ {
		if !t.keyQueues.Used(l) || t.keyQueues.At(l).ready.count < 2 || t.keys.Rows.At(t.keyQueues.At(l).key).group != group {
			continue
		}
		if t.cursors.At(t.keyQueues.At(l).cursor).sub == 0 { // the cursor was dropped, and its messages may be freed
			continue
		}
		x := t.keyQueues.Mut(l)
		ready = ready[:0]
		for i := x.ready.head; i != 0; i = t.nextReady(i) {
			ready = append(ready, i)
		}
		slices.SortFunc(ready, func(a, b uint32) int { return cmp.Compare(t.offsetOf(a), t.offsetOf(b)) })
		prev := uint32(0)
		for _, i := range append(ready, 0) {
			t.link(&x.ready, prev, i)
			prev = i
		}
	}
}
