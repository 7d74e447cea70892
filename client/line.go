package client

import (
	"context"
	"sync"
)

// line is a FIFO queue of callers that wait for room in a limited resource. The resource's lock guards it, and the
// resource admits waiters when room becomes free.
type line []*lineWaiter

type lineWaiter struct {
	size int
	room chan struct{} // closed when the waiter has been given its room
}

// wait joins the end of the line and waits for size units of room, with mu released. It returns false if ctx ends
// first.
func (l *line) wait(ctx context.Context, mu *sync.Mutex, size int) bool {
	w := &lineWaiter{size: size, room: make(chan struct{})}
	*l = append(*l, w)
	mu.Unlock()
	select {
	case <-w.room:
		mu.Lock()
		return true
	case <-ctx.Done():
	}
	mu.Lock()
	for i, other := range *l {
		if other == w {
			*l = append((*l)[:i], (*l)[i+1:]...)
			return false
		}
	}
	return true // the waiter was admitted just as ctx ended
}

// next returns how much room the first waiter needs.
func (l line) next() (size int, ok bool) {
	if len(l) == 0 {
		return 0, false
	}
	return l[0].size, true
}

// letIn wakes and removes the first waiter. The caller has reserved its room.
func (l *line) letIn() {
	close((*l)[0].room)
	*l = (*l)[1:]
}
