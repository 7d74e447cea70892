package bookings

import (
	"container/heap"
	"math"
)

// never is the time of a timer that is not set.
const never int64 = math.MaxInt64

// timer is the part of an item that timers uses.
type timer struct {
	atMs  int64
	place int // in the heap, counted from 1; 0 if the timer is not set
}

func (x *timer) self() *timer { return x }

// timers is a heap with the earliest timer first. Unlike a timing wheel, it needs no numbers for its items.
type timers[T interface{ self() *timer }] []T

// set sets the timer of an item, or cancels it if atMs is never.
func (h *timers[T]) set(item T, atMs int64) {
	x := item.self()
	x.atMs = atMs
	switch {
	case atMs == never:
		h.cancel(item)
	case x.place == 0:
		heap.Push(h, item)
	default:
		heap.Fix(h, x.place-1)
	}
}

func (h *timers[T]) cancel(item T) {
	if x := item.self(); x.place != 0 {
		heap.Remove(h, x.place-1)
		x.place = 0
	}
}

func (h timers[T]) nextMs() int64 {
	if len(h) == 0 {
		return never
	}
	return h[0].self().atMs
}

func (h timers[T]) Len() int           { return len(h) }
func (h timers[T]) Less(i, j int) bool { return h[i].self().atMs < h[j].self().atMs }

func (h timers[T]) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].self().place, h[j].self().place = i+1, j+1
}

func (h *timers[T]) Push(item any) {
	*h = append(*h, item.(T))
	item.(T).self().place = len(*h)
}

func (h *timers[T]) Pop() any {
	last := len(*h) - 1
	item := (*h)[last]
	clear((*h)[last:])
	if *h = (*h)[:last]; last == 0 {
		*h = nil
	}
	return item
}
