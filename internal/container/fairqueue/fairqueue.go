// Package fairqueue provides a queue with a few classes of items. Each class gets an equal share of a cost that the
// caller reports, so a class with many items cannot starve the others.
package fairqueue

// Classes is the number of classes in a Queue.
const Classes = 4

// Queue yields the oldest item of the class that has been charged least. A class earns no credit while it is empty. The
// zero value is an empty queue. A Queue is not safe for concurrent use.
type Queue[T any] struct {
	classes [Classes]class[T]
	floor   int64 // what the class of the latest Pop had been charged at that time
	len     int
}

type class[T any] struct {
	items   []T // the items from head on are queued
	head    int
	charged int64
}

// Len returns the number of queued items.
func (q *Queue[T]) Len() int { return q.len }

// Push adds an item to a class, which must be in the range [0, Classes).
func (q *Queue[T]) Push(class int, item T) {
	c := &q.classes[class]
	if c.head*2 >= len(c.items) {
		n := copy(c.items, c.items[c.head:])
		clear(c.items[n:])
		c.items, c.head = c.items[:n], 0
	}
	c.items = append(c.items, item)
	c.charged = max(c.charged, q.floor)
	q.len++
}

// Pop removes the next item, and returns it with its class. Among classes with equal charges, the lowest goes first.
// Pop panics if the queue is empty.
func (q *Queue[T]) Pop() (item T, class int) {
	class = -1
	for i := range q.classes {
		if c := &q.classes[i]; c.head < len(c.items) && (class < 0 || c.charged < q.classes[class].charged) {
			class = i
		}
	}
	c := &q.classes[class]
	item, c.items[c.head] = c.items[c.head], item
	c.head++
	q.floor = c.charged
	q.len--
	return item, class
}

// Charge adds the cost of an item to its class. A class that is never charged starves the others.
func (q *Queue[T]) Charge(class, cost int) { q.classes[class].charged += int64(cost) }
