package client

import (
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"time"
)

// notifier calls OnSettled for one message at a time. It has its own goroutine, so that handlers do not wait for it.
type notifier struct {
	call    func(d *Delivery, err error) // OnSettled; may be nil
	reports *reporter
	onRoom  func() // called after each notification, when there may be room to pop more
	stopped chan struct{}

	mu      *sync.Mutex // the run's lock; guards the fields below
	queue   []notification
	current *Delivery // the message whose OnSettled call is in progress
	closed  bool
	wake    *sync.Cond
}

type notification struct {
	d   *Delivery
	err error
}

func (t *notifier) init(call func(*Delivery, error), mu *sync.Mutex, reports *reporter, room func()) {
	t.call, t.mu, t.reports, t.onRoom = call, mu, reports, room
	t.stopped, t.wake = make(chan struct{}), sync.NewCond(mu)
}

// add queues a call of OnSettled. The caller holds mu.
func (t *notifier) add(d *Delivery, err error) {
	if t.call != nil {
		d.shared.retain()
		t.queue = append(t.queue, notification{d, err})
		t.wake.Signal()
	}
}

// backlog returns the number of queued and running calls. The caller holds mu.
func (t *notifier) backlog() int {
	if t.current != nil {
		return len(t.queue) + 1
	}
	return len(t.queue)
}

func (t *notifier) run() {
	stopped := false
	defer func() {
		if !stopped { // OnSettled called runtime.Goexit, so replace this goroutine
			go t.run()
		}
	}()
	for {
		x, ok := t.next()
		if !ok {
			break
		}
		t.notify(x)
	}
	stopped = true
	close(t.stopped)
}

// next waits for the next notification. ok is false once the notifier is stopped and its queue is empty.
func (t *notifier) next() (x notification, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current != nil {
		t.current.shared.release()
		t.current = nil
		t.onRoom()
	}
	for len(t.queue) == 0 {
		if t.closed {
			return x, false
		}
		t.wake.Wait()
	}
	x = t.queue[0]
	t.queue[0] = notification{}
	t.queue = t.queue[1:]
	t.current = x.d
	return x, true
}

func (t *notifier) notify(x notification) {
	defer func() {
		if v := recover(); v != nil {
			t.reports.add(slog.LevelError, "panic in OnSettled", x.d, fmt.Sprint(v), string(debug.Stack()))
		}
	}()
	t.call(x.d, x.err)
}

// stop waits until the queued calls have been made. It returns false if that takes longer than within.
func (t *notifier) stop(within time.Duration) bool {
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
