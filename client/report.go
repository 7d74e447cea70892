package client

import (
	"context"
	"log/slog"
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
