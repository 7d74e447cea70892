package netserver

import "sync"

// streamLoop drives a loop without gnet. Each of its connections has its own goroutine, and the holder of mu is on the
// loop, so a goroutine handles the input that it has read without waking another. sync.Mutex hands the lock to a
// goroutine that has waited for a millisecond, so no connection starves.
type streamLoop struct {
	mu      sync.Mutex
	loop    *loop
	buffers chan []byte // buffers for large reads; a nil one is allocated by its receiver
	records []byte      // buffer for large TLS writes; guarded by mu

	queueMu sync.Mutex // guards tasks and stopped
	tasks   []func()
	stopped bool
	ready   chan struct{} // signals that there are tasks
	ended   chan struct{}
}

const (
	// largeReadBytes is the most that is read from a connection before its loop handles it. largeReads is the number of
	// such buffers per loop. Further connections wait for one, so the memory does not grow with their number.
	largeReadBytes = 256 << 10
	largeReads     = 8
)

func startStreamLoop(s *Server) *streamLoop {
	t := &streamLoop{buffers: make(chan []byte, largeReads), ready: make(chan struct{}, 1), ended: make(chan struct{})}
	for range largeReads {
		t.buffers <- nil
	}
	t.loop = newLoop(s, t.execute)
	go t.run()
	return t
}

// execute queues f to run on the loop. After stop, it does nothing.
func (t *streamLoop) execute(f func()) {
	t.queueMu.Lock()
	defer t.queueMu.Unlock()
	if t.stopped {
		return
	}
	t.tasks = append(t.tasks, f)
	select {
	case t.ready <- struct{}{}:
	default:
	}
}

func (t *streamLoop) run() {
	defer close(t.ended)
	var spare []func()
	for range t.ready {
		t.queueMu.Lock()
		tasks := t.tasks
		t.tasks = spare[:0]
		t.queueMu.Unlock()
		t.mu.Lock()
		for i, f := range tasks {
			f()
			tasks[i] = nil
		}
		t.mu.Unlock()
		spare = tasks
	}
}

// stop refuses further tasks, and waits for the queued ones.
func (t *streamLoop) stop() {
	t.queueMu.Lock()
	t.stopped = true
	close(t.ready)
	t.queueMu.Unlock()
	<-t.ended
}
