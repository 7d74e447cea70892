package request

import (
	"sync"
	"sync/atomic"
)

// Workers is a pool that runs work that may wait for the disk, off the event loops. Its queue is bounded by the
// requests that connections may have in flight. It is safe for concurrent use.
type Workers struct {
	mu      sync.Mutex
	more    sync.Cond
	queue   []task
	Stopped bool
	done    sync.WaitGroup
	pending atomic.Int64
}

// task is work for one request.
type task struct {
	client Client
	do     func()
}

// Start starts n workers. A worker that panics disconnects the client of its task, and goes on.
func (w *Workers) Start(n int) {
	w.more.L = &w.mu
	for range n {
		w.done.Go(w.run)
	}
}

// Add queues do as work for a request of c.
func (w *Workers) Add(c Client, do func()) {
	w.pending.Add(1)
	w.mu.Lock()
	w.queue = append(w.queue, task{c, do})
	w.mu.Unlock()
	w.more.Signal()
}

func (w *Workers) run() {
	for {
		w.mu.Lock()
		for len(w.queue) == 0 && !w.Stopped {
			w.more.Wait()
		}
		if w.Stopped {
			w.mu.Unlock()
			return
		}
		t := w.queue[0]
		w.queue[0], w.queue = task{}, w.queue[1:] // let the garbage collector free the task
		w.mu.Unlock()
		w.do(t)
		w.pending.Add(-1)
	}
}

func (w *Workers) do(t task) {
	defer func() {
		if r := recover(); r != nil {
			t.client.Abort(r)
		}
	}()
	t.do()
}

// Stop drops the queued tasks and waits for the running ones.
func (w *Workers) Stop() {
	if w.more.L == nil {
		return
	}
	w.mu.Lock()
	w.Stopped = true
	w.mu.Unlock()
	w.more.Broadcast()
	w.done.Wait()
}

// Pending returns how many tasks are queued or running.
func (w *Workers) Pending() int { return int(w.pending.Load()) }
