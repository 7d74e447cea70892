// Package outcomes remembers what has become of finished messages: how they ended ([Endings]), and where their results
// are ([Results]). Both tables forget by age and by number. What they forget depends only on the calls, so a replay of
// the log forgets the same.
//
// The package knows neither leases nor open messages. Its caller, package lease, names a subscription by its slot, and
// a message by the index of its cursor and its offset. All times are on the lease clock. The caller must hold the
// journal lock.
package outcomes

import "container/heap"

// list is a singly linked list of rows, oldest first. Links are slab indexes, and 0 means none.
type list struct {
	head, tail, count uint32
}

// sizeHeap is a max-heap of the subscriptions that have rows, ordered by their number of rows. Ties go to
// the lower subscription id, so that a replay makes the same choice.
type sizeHeap struct {
	slots     []uint32
	size      []uint32 // number of rows, by slot
	id        []uint32 // subscription id, by slot
	heapIndex []int    // index into slots, by slot
}

func (l *sizeHeap) Len() int { return len(l.slots) }

func (l *sizeHeap) Less(i, j int) bool {
	a, b := l.slots[i], l.slots[j]
	return l.size[a] > l.size[b] || l.size[a] == l.size[b] && l.id[a] < l.id[b]
}

func (l *sizeHeap) Swap(i, j int) {
	l.slots[i], l.slots[j] = l.slots[j], l.slots[i]
	l.heapIndex[l.slots[i]], l.heapIndex[l.slots[j]] = i, j
}

func (l *sizeHeap) Push(x any) {
	slot := x.(uint32)
	l.heapIndex[slot] = len(l.slots)
	l.slots = append(l.slots, slot)
}

func (l *sizeHeap) Pop() any {
	slot := l.slots[len(l.slots)-1]
	l.slots = l.slots[:len(l.slots)-1]
	return slot
}

// register prepares the slot of a new subscription, which has no rows yet.
func (l *sizeHeap) register(slot, id uint32) {
	for int(slot) >= len(l.size) {
		l.size, l.id, l.heapIndex = append(l.size, 0), append(l.id, 0), append(l.heapIndex, 0)
	}
	l.size[slot], l.id[slot] = 0, id
}

// resize sets a subscription's number of rows to n and restores the heap order.
func (l *sizeHeap) resize(slot, n uint32) {
	had := l.size[slot]
	l.size[slot] = n
	switch {
	case had == 0 && n > 0:
		heap.Push(l, slot)
	case had > 0 && n == 0:
		heap.Remove(l, l.heapIndex[slot])
	case had != n:
		heap.Fix(l, l.heapIndex[slot])
	}
}
