package netserver

import "sync"

// turns runs a loop without an event loop of gnet's. Its connections have goroutines of their own, and whoever holds mu
// is on the loop: a goroutine that has read something handles it itself, without handing it to another one. sync.Mutex
// gives it to who has waited for a millisecond, so each connection gets its turn.
type turns struct {
	mu      sync.Mutex
	loop    *loop
	buffers chan []byte // for large reads; nil ones are made when they are taken
	records []byte      // for large writes; who holds mu uses it

	queue   sync.Mutex // guards what follows
	tasks   []func()
	stopped bool
	ready   chan struct{} // there are tasks
	ended   chan struct{}
}

const (
	// largeReadBytes is the most that is read from a connection before its loop handles it, and largeReads is how many
	// connections of a loop may read so much at a time: the others wait for a buffer. So a crowd takes no more memory.
	largeReadBytes = 256 << 10
	largeReads     = 8
)

func startTurns(s *Server) *turns {
	t := &turns{buffers: make(chan []byte, largeReads), ready: make(chan struct{}, 1), ended: make(chan struct{})}
	for range largeReads {
		t.buffers <- nil
	}
	t.loop = newLoop(s, t.execute)
	go t.run()
	return t
}

// execute has f run on the loop later. After the stop it drops f.
func (t *turns) execute(f func()) {
	t.queue.Lock()
	defer t.queue.Unlock()
	if t.stopped {
		return
	}
	t.tasks = append(t.tasks, f)
	select {
	case t.ready <- struct{}{}:
	default:
	}
}

func (t *turns) run() {
	defer close(t.ended)
	var spare []func()
	for range t.ready {
		t.queue.Lock()
		tasks := t.tasks
		t.tasks = spare[:0]
		t.queue.Unlock()
		t.mu.Lock()
		for i, f := range tasks {
			f()
			tasks[i] = nil
		}
		t.mu.Unlock()
		spare = tasks
	}
}

// stop returns when nothing is executed any more.
func (t *turns) stop() {
	t.queue.Lock()
	t.stopped = true
	close(t.ready)
	t.queue.Unlock()
	<-t.ended
}
