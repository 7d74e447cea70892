package broker

import (
	"runtime/debug"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/protocol"
)

// workers run what may wait for the disk, off the event loops. The queue is bounded by the requests that
// connections may have in flight. Safe for concurrent use.
type workers struct {
	mu      sync.Mutex
	more    sync.Cond
	queue   []task
	stopped bool
	done    sync.WaitGroup
	pending atomic.Int64
	onPanic func(*connState, any)
}

// task is work for a request of a connection.
type task struct {
	conn *connState
	do   func()
}

// start starts n workers. onPanic is told of a panic in what they run, and for whom; the worker goes on.
func (w *workers) start(n int, onPanic func(*connState, any)) {
	w.more.L = &w.mu
	w.onPanic = onPanic
	for range n {
		w.done.Go(w.run)
	}
}

func (w *workers) add(c *connState, do func()) {
	w.pending.Add(1)
	w.mu.Lock()
	w.queue = append(w.queue, task{c, do})
	w.mu.Unlock()
	w.more.Signal()
}

func (w *workers) run() {
	for {
		w.mu.Lock()
		for len(w.queue) == 0 && !w.stopped {
			w.more.Wait()
		}
		if w.stopped {
			w.mu.Unlock()
			return
		}
		t := w.queue[0]
		w.queue[0], w.queue = task{}, w.queue[1:] // or the array would keep what it holds
		w.mu.Unlock()
		w.do(t)
		w.pending.Add(-1)
	}
}

func (w *workers) do(t task) {
	defer func() {
		if r := recover(); r != nil {
			w.onPanic(t.conn, r)
		}
	}()
	t.do()
}

// stop ends the workers; what waits in the queue is forgotten.
func (w *workers) stop() {
	if w.more.L == nil {
		return
	}
	w.mu.Lock()
	w.stopped = true
	w.mu.Unlock()
	w.more.Broadcast()
	w.done.Wait()
}

// workerPanic closes the connection that a worker has panicked for, as the front does after a panic on an event loop: its requests may be half done.
// A panic inside the section does not come here, it has ended the engine (leave).
func (e *Engine) workerPanic(c *connState, r any) {
	e.logger.Error("panic on a worker", "panic", r, "stack", string(debug.Stack()))
	c.loop.put(inboxItem{call: func() {
		if !c.closed {
			c.peer.Fail(protocol.Internal, "a fault of the broker")
		}
	}})
	c.loop.wake()
}
