package timingwheel

import "fmt"

// The lists are circular and doubly linked by node index. Each has a head node. The heads have the lowest indexes, and
// the node of the caller's id n has the index n + listSpace.
const (
	due       uint32 = 1 // deadlines at or before pos, which the running Advance fires
	late      uint32 = 2 // deadlines that were past when scheduled, which the next Advance fires
	scan      uint32 = 3 // overflow entries that are being cascaded
	overflow  uint32 = 4 // deadlines that are too far away for the highest level
	firstSlot uint32 = 8 // slot s of level l is list firstSlot + l*slots + s

	listCount = firstSlot + levels*slots
	listBits  = 10
	listSpace = 1 << listBits

	// firstCounted is the first list whose length is tracked in Wheel.counts. Such lists must never be spliced, because
	// splice does not update the list index that each node stores.
	firstCounted = firstSlot + slots

	maxID = 1<<32 - 1 - listSpace
)

const _ = uint(listSpace - listCount) // compile-time check that every list index fits in listBits

const (
	chunkShift = 12
	chunkMask  = 1<<chunkShift - 1
)

// chunk holds 64 KiB of nodes.
type chunk [1 << chunkShift]node

// node holds the links and the deadline of one id. The id is scheduled if next is not 0.
type node struct {
	next, prev uint32
	when       int64 // deadline << listBits | index of the list that the node was linked into
}

func (n *node) deadline() int64 { return n.when >> listBits }

func (n *node) setDeadline(d int64) { n.when = d<<listBits | n.when&(listSpace-1) }

func (n *node) list() uint32 { return uint32(n.when & (listSpace - 1)) }

func (w *Wheel) node(i uint32) *node { return &w.nodes[i>>chunkShift][i&chunkMask] }

// index returns the node index for id, and allocates the node's chunk if necessary. It panics if id is out of range.
func (w *Wheel) index(id uint32) uint32 {
	if id == 0 || id > maxID {
		panic(fmt.Sprintf("timingwheel: id %d", id))
	}
	i := id + listSpace
	c := int(i >> chunkShift)
	for c >= len(w.nodes) {
		w.nodes = append(w.nodes, nil)
	}
	if w.nodes[c] == nil {
		w.nodes[c] = new(chunk)
	}
	return i
}

// find returns the node for id, or nil if it was never allocated.
func (w *Wheel) find(id uint32) *node {
	if id == 0 || id > maxID {
		return nil
	}
	i := id + listSpace
	c := int(i >> chunkShift)
	if c >= len(w.nodes) || w.nodes[c] == nil {
		return nil
	}
	return &w.nodes[c][i&chunkMask]
}

func (w *Wheel) empty(h uint32) bool { return w.node(h).next == h }

// link appends node i to list h.
func (w *Wheel) link(i uint32, n *node, h uint32, deadline int64) {
	hd := w.node(h)
	n.when = deadline<<listBits | int64(h)
	n.next, n.prev = h, hd.prev
	w.node(hd.prev).next = i
	hd.prev = i
	if h >= firstCounted {
		w.counts[(h-firstSlot)/slots][(h-firstSlot)%slots]++
	}
}

// unlink removes n from its list.
func (w *Wheel) unlink(n *node) {
	w.node(n.prev).next = n.next
	w.node(n.next).prev = n.prev
	if h := n.next; h == n.prev && h >= firstSlot {
		// Only the head is left, so the slot is empty.
		w.occupied[(h-firstSlot)/slots].clear((h - firstSlot) % slots)
	}
	if h := n.list(); h >= firstCounted {
		w.counts[(h-firstSlot)/slots][(h-firstSlot)%slots]--
	}
	n.next = 0
}

// splice moves all nodes of the list from to the end of the list to. Both must be below firstCounted.
func (w *Wheel) splice(from, to uint32) {
	f, t := w.node(from), w.node(to)
	if f.next == from {
		return
	}
	w.node(t.prev).next = f.next
	w.node(f.next).prev = t.prev
	w.node(f.prev).next = to
	t.prev = f.prev
	f.next, f.prev = from, from
}
