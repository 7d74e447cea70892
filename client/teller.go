package client

import (
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"time"
)

// teller calls OnSettled, one message at a time, on a goroutine that nothing else waits for.
type teller struct {
	call    func(d *Delivery, err error) // may be nil
	reports *reporter
	room    func() // it is called when there may be room for more messages
	stopped chan struct{}

	mu      *sync.Mutex // of the run; guards what follows
	queue   []told
	current *Delivery // OnSettled is being called for it
	closed  bool
	wake    *sync.Cond
}

type told struct {
	d   *Delivery
	err error
}

func (t *teller) init(call func(*Delivery, error), mu *sync.Mutex, reports *reporter, room func()) {
	t.call, t.mu, t.reports, t.room = call, mu, reports, room
	t.stopped, t.wake = make(chan struct{}), sync.NewCond(mu)
}

// add queues a message to be told of. The caller holds mu.
func (t *teller) add(d *Delivery, err error) {
	if t.call != nil {
		d.shared.retain()
		t.queue = append(t.queue, told{d, err})
		t.wake.Signal()
	}
}

// behind is how many messages are still to be told of. The caller holds mu.
func (t *teller) behind() int {
	if t.current != nil {
		return len(t.queue) + 1
	}
	return len(t.queue)
}

func (t *teller) run() {
	stopped := false
	defer func() {
		if !stopped { // OnSettled has ended the goroutine
			go t.run()
		}
	}()
	for {
		x, ok := t.next()
		if !ok {
			break
		}
		t.tell(x)
	}
	stopped = true
	close(t.stopped)
}

// next waits for a message; ok is false when there are no more.
func (t *teller) next() (x told, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current != nil {
		t.current.shared.release()
		t.current = nil
		t.room()
	}
	for len(t.queue) == 0 {
		if t.closed {
			return x, false
		}
		t.wake.Wait()
	}
	x = t.queue[0]
	t.queue[0] = told{}
	t.queue = t.queue[1:]
	t.current = x.d
	return x, true
}

func (t *teller) tell(x told) {
	defer func() {
		if v := recover(); v != nil {
			t.reports.add(slog.LevelError, "panic in OnSettled", x.d, fmt.Sprint(v), string(debug.Stack()))
		}
	}()
	t.call(x.d, x.err)
}

// stop has the rest told, and waits for that; false: it took longer than it may.
func (t *teller) stop(within time.Duration) bool {
	t.mu.Lock()
	t.closed = true
	t.wake.Signal()
	t.mu.Unlock()
	timer := time.NewTimer(within)
	defer timer.Stop()
	select {
	case <-t.stopped:
		return true
	case <-timer.C:
		return false
	}
}
