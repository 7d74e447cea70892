package client

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"time"
)

const (
	// reportEvery is the period over which repeated events are counted before a summary is logged.
	reportEvery = 10 * time.Second
	// In each period, at most maxLinesPerKind lines are logged for each of at most maxKinds kinds of event.
	maxLinesPerKind, maxKinds = 5, 20
)

// reporter logs events about messages, with a rate limit and without blocking its callers. It logs the first few events
// of each kind at once. It counts the others, and logs their number after reportEvery or at shutdown. Its goroutine
// runs only while there are lines to write or counts to report.
type reporter struct {
	log  *slog.Logger
	over <-chan struct{} // closed at shutdown, to log the counts at once

	mu      sync.Mutex
	quiet   sync.Cond // signalled when running becomes false
	running bool
	wake    chan struct{} // signals that lines is not empty
	lines   []event
	until   time.Time // the end of the current period
	kinds   map[eventKind]*eventCount
	order   []eventKind
	others  eventCount // the events of all kinds beyond maxKinds
}

// eventKind identifies the events that are counted together.
type eventKind struct {
	level       slog.Level
	what, cause string
}

// event is one log line. It copies the fields of the message, so that it does not keep the message in memory.
type event struct {
	eventKind
	topic   string // set if the logger has no topic attribute
	id      MessageID
	queue   int
	offset  uint64
	attempt int    // 0 if the event concerns no delivery
	stack   string // the stack of a panic

	times int // how many events this line summarizes; 0 for a single event
	other bool
}

type eventCount struct {
	written, counted int
	newest           event
}

func (p *reporter) init(log *slog.Logger, over <-chan struct{}) {
	p.log, p.over, p.wake, p.kinds = log, over, make(chan struct{}, 1), make(map[eventKind]*eventCount)
	p.quiet.L = &p.mu
}

// add logs the message what for d, with cause as its error. It does not block.
func (p *reporter) add(level slog.Level, what string, d *Delivery, cause, stack string) {
	p.put(event{
		eventKind: eventKind{level, what, cause},
		id:        d.ID, queue: d.Queue, offset: d.Offset, attempt: d.Attempt, stack: stack,
	})
}

// addFailure logs the error or panic of the handler of j.
func (p *reporter) addFailure(j *job) {
	level, what, stack := slog.LevelWarn, "a handler failed", ""
	if panicked, ok := j.outcome.err.(*panicError); ok {
		level, what, stack = slog.LevelError, "panic in a handler", panicked.stack
	} else if j.outcome.exhausted {
		what = "a handler failed, and its message is dead because it has no retries left"
	} else if j.outcome.kind == OutcomeRejected {
		what = "a handler rejected a message"
	}
	p.add(level, what, j.d, j.outcome.reason, stack)
}

func (p *reporter) put(x event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.kinds) == 0 {
		p.until = time.Now().Add(reportEvery)
	}
	n := p.kinds[x.eventKind]
	switch {
	case n == nil && len(p.kinds) < maxKinds:
		n = new(eventCount)
		p.kinds[x.eventKind] = n
		p.order = append(p.order, x.eventKind)
	case n == nil:
		n = &p.others
		n.written = maxLinesPerKind
	}
	if n.written == maxLinesPerKind {
		n.counted++
		n.newest = x
		return
	}
	if n.written++; n.written > 1 {
		x.stack = ""
	}
	p.lines = append(p.lines, x)
	if !p.running {
		p.running = true
		go p.run()
	}
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

func (p *reporter) run() {
	timer := time.NewTimer(reportEvery)
	defer timer.Stop()
	for {
		lines, wait, over := p.next()
		for i := range lines {
			lines[i].write(p.log)
		}
		switch {
		case over:
			return
		case len(lines) == 0:
			timer.Reset(wait)
			select {
			case <-timer.C:
			case <-p.wake:
			case <-p.over:
			}
		}
	}
}

// next returns the lines to write, or else how long to wait. over is true if the goroutine should exit.
func (p *reporter) next() (lines []event, wait time.Duration, over bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if lines, p.lines = p.lines, nil; len(lines) > 0 {
		return lines, 0, false
	}
	if wait = time.Until(p.until); wait > 0 && len(p.kinds) > 0 {
		select {
		case <-p.over:
		default:
			return nil, wait, false
		}
	}
	for _, kind := range p.order {
		if n := p.kinds[kind]; n.counted > 0 {
			n.newest.times = n.counted
			lines = append(lines, n.newest)
		}
	}
	if n := &p.others; n.counted > 0 {
		n.newest.times, n.newest.other = n.counted, true
		lines = append(lines, n.newest)
	}
	clear(p.kinds)
	p.order, p.others = nil, eventCount{}
	if len(lines) == 0 {
		p.running = false
		p.quiet.Broadcast()
	}
	return lines, 0, len(lines) == 0
}

// wait blocks until all lines and counts are written. Close over first, or it waits until the end of the period.
func (p *reporter) wait() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.running {
		p.quiet.Wait()
	}
}

func (x *event) write(log *slog.Logger) {
	what := x.what
	attrs := make([]slog.Attr, 0, 8)
	if x.times > 0 {
		attrs = append(attrs, slog.Int("times", x.times))
		if what += ", again"; x.other {
			what = "more reports, with other errors; the newest: " + x.what
		}
	}
	if x.topic != "" {
		attrs = append(attrs, slog.String("topic", x.topic))
	}
	if x.attempt > 0 {
		attrs = append(attrs, slog.String("message", x.id.String()), slog.Int("queue", x.queue), slog.Uint64("offset", x.offset),
			slog.Int("attempt", x.attempt))
	}
	attrs = append(attrs, slog.String("error", x.cause))
	if x.stack != "" {
		attrs = append(attrs, slog.String("stack", x.stack))
	}
	log.LogAttrs(context.Background(), x.level, what, attrs...)
}

// retryLog logs the errors of a request that is retried. It is not safe for concurrent use.
type retryLog struct {
	log  *slog.Logger
	last string
}

// add logs err, unless it has the same text as the previous one.
func (l *retryLog) add(what string, err error) {
	if text := err.Error(); text != l.last {
		l.last = text
		l.log.Warn(what, "error", err)
	}
}

// reset records a success, after which the same error is logged again.
func (l *retryLog) reset() { l.last = "" }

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
