package delay

import "slices"

// maxUnsorted is how many entries a search compares one by one. It sorts them if there are more.
const maxUnsorted = 256

// memoryQueue is a priority queue for the entries that are in no run. It is only a heap until it is searched. A search
// moves the heap's entries to a sorted slice, so that later searches do not depend on their number.
type memoryQueue struct {
	sorted []Entry
	heap   heap // the entries that were added since the latest sort
}

func (q *memoryQueue) len() int { return len(q.sorted) + len(q.heap) }

func (q *memoryQueue) isSortedFirst() bool {
	return len(q.sorted) > 0 && (len(q.heap) == 0 || byDue(q.sorted[0], q.heap[0]) < 0)
}

// first returns the earliest entry. The queue must not be empty.
func (q *memoryQueue) first() Entry {
	if q.isSortedFirst() {
		return q.sorted[0]
	}
	return q.heap[0]
}

// pop removes the earliest entry.
func (q *memoryQueue) pop() {
	if q.isSortedFirst() {
		q.sorted = q.sorted[1:]
	} else {
		q.heap.pop()
	}
}

// sort moves all entries to q.sorted, and returns that slice.
func (q *memoryQueue) sort() []Entry {
	sortByDue(q.heap)
	if len(q.sorted) == 0 {
		q.sorted, q.heap = q.heap, nil
		return q.sorted
	}
	end := len(q.sorted) // the entries below it have not been moved yet
	q.sorted = append(q.sorted, q.heap...)
	for i, e := range slices.Backward(q.heap) {
		at := searchEntries(q.sorted[:end], e)
		copy(q.sorted[at+i+1:], q.sorted[at:end])
		q.sorted[at+i], end = e, at
	}
	q.heap = q.heap[:0]
	return q.sorted
}

// candidates returns two slices that together contain all entries in [from, to), and at most maxUnsorted others.
func (q *memoryQueue) candidates(from, to Entry) [2][]Entry {
	if len(q.heap) > maxUnsorted {
		q.sort()
	}
	rest := q.sorted[searchEntries(q.sorted, from):]
	return [2][]Entry{rest[:searchEntries(rest, to)], q.heap}
}

// searchEntries returns the index of the first of the sorted entries that is not less than from.
func searchEntries(sorted []Entry, from Entry) int {
	at, _ := slices.BinarySearchFunc(sorted, from, byDue)
	return at
}
