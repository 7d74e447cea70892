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
	lanes   map[uint32]*lane
	size    int // how many workers there should be
	running int
	Stopped bool
	done    sync.WaitGroup
	pending atomic.Int64
}

// task is work for one request.
type task struct {
	client Client
	do     func()
	lane   uint32 // 0 for none
}

// laneWorkers is how many workers the tasks of one lane may occupy.
const laneWorkers = 2

// lane holds the tasks that wait because their lane occupies laneWorkers already.
type lane struct {
	admitted int // queued or running
	waiting  []task
}

// Start starts n workers. A worker that panics disconnects the client of its task, and goes on.
func (w *Workers) Start(n int) {
	w.more.L, w.lanes = &w.mu, map[uint32]*lane{}
	w.Resize(n)
}

// Resize changes the number of workers. Surplus workers end after their current tasks.
func (w *Workers) Resize(n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.size = n; w.running < n && !w.Stopped; w.running++ {
		w.done.Go(w.run)
	}
	w.more.Broadcast()
}

// Add queues do as work for a request of c. If c is nil, a panic of do is not recovered.
func (w *Workers) Add(c Client, do func()) { w.AddInLane(0, c, do) }

// AddInLane is Add for work that may be slow or hang together with all other work of its lane, such as the reads of one
// group. The remaining workers stay free for other lanes. Lane 0 has no limit.
func (w *Workers) AddInLane(id uint32, c Client, do func()) {
	w.pending.Add(1)
	w.mu.Lock()
	defer w.mu.Unlock()
	t := task{c, do, id}
	if id != 0 {
		l := w.lanes[id]
		if l == nil {
			l = &lane{}
			w.lanes[id] = l
		}
		if l.admitted == laneWorkers {
			l.waiting = append(l.waiting, t)
			return
		}
		l.admitted++
	}
	w.queue = append(w.queue, t)
	w.more.Signal()
}

// leaveLane admits the next task of a lane after one has ended. The calling worker then looks at the queue.
func (w *Workers) leaveLane(id uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if l := w.lanes[id]; len(l.waiting) > 0 {
		w.queue = append(w.queue, l.waiting[0])
		l.waiting[0], l.waiting = task{}, l.waiting[1:]
	} else if l.admitted--; l.admitted == 0 {
		delete(w.lanes, id)
	}
}

func (w *Workers) run() {
	for {
		w.mu.Lock()
		for len(w.queue) == 0 && !w.Stopped && w.running <= w.size {
			w.more.Wait()
		}
		if w.Stopped || w.running > w.size {
			w.running--
			w.more.Signal() // another worker takes the task for which this one may have been woken
			w.mu.Unlock()
			return
		}
		t := w.queue[0]
		w.queue[0], w.queue = task{}, w.queue[1:] // let the garbage collector free the task
		w.mu.Unlock()
		if w.do(t); t.lane != 0 {
			w.leaveLane(t.lane)
		}
		w.pending.Add(-1)
	}
}

func (w *Workers) do(t task) {
	defer func() {
		if t.client == nil {
			return
		}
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
