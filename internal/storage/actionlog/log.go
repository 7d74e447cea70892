package actionlog

import (
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/internal/system/background"
)

const (
	// An entry is written when no action has been merged into it for minQuiet. After quickEntries entries for the same
	// connection and action, that time doubles with each entry, so that a busy program causes few entries. No entry
	// stays open for longer than maxOpenTime, and the count restarts after that time without an action.
	minQuiet     = 500 * time.Millisecond
	quickEntries = 10
	maxOpenTime  = time.Minute
	// maxOpenPerSource limits the open entries of one connection and action. Further actions are merged into an entry
	// that names neither topic nor group.
	maxOpenPerSource = 100
	// maxOpen limits all open entries, and maxQueued limits the entries that wait for a failing disk.
	maxOpen   = 500
	maxQueued = 500
	// retryAfter is the pause after a write has failed.
	retryAfter = 5 * time.Second
)

// Options configure a Log. Dir must be set.
type Options struct {
	Dir    string
	Logger *slog.Logger // gets a copy of each entry, even if the disk cannot take it
	// Room reports whether the disk has space for the log. While it returns false, entries stay in memory. If it is
	// nil, there is always space.
	Room func() bool
	// FileBytes is the size at which a new file is started, by default 4 MiB. Files is the number of files that are
	// kept, by default 4.
	FileBytes int64
	Files     int
}

// Log is the action log in one directory. It is safe for concurrent use.
type Log struct {
	o       Options
	loop    background.Loop
	lost    atomic.Uint64
	written atomic.Uint64

	mu      sync.Mutex // guards the fields up to end
	running bool
	closed  bool
	open    map[Entry]*openEntry // by mergeKey
	sources map[source]*sourceActivity
	swept   time.Time // when idle sources were last removed
	queued  []Entry   // complete entries, oldest first; only the writing goroutine changes it
	end     position  // end of the written entries

	// Only the writing goroutine uses these fields.
	torn    bool // the file does not end with a whole line
	failing bool
}

// openEntry is an entry into which further actions may be merged.
type openEntry struct {
	Entry
	began, newest time.Time
}

// source identifies the actions of one kind on one connection.
type source struct {
	conn   uint64
	action string
}

// sourceActivity says how busy a source is, which determines how long its entries stay open.
type sourceActivity struct {
	open    int       // number of its open entries
	written int       // number of its completed entries since it was last idle
	at      time.Time // time of its newest action
}

// Open returns the log in a directory, which only one process may use at a time. It creates no file before the first
// entry.
func Open(o Options) *Log {
	if o.FileBytes <= 0 {
		o.FileBytes = 4 << 20
	}
	if o.Files <= 0 {
		o.Files = 4
	}
	if o.Room == nil {
		o.Room = func() bool { return true }
	}
	l := &Log{o: o, open: map[Entry]*openEntry{}, sources: map[source]*sourceActivity{}}
	l.end, l.torn = endOfNewestFile(o.Dir)
	return l
}

// Lost returns the number of actions that were dropped since Open.
func (l *Log) Lost() uint64 { return l.lost.Load() }

// Written returns the number of entries that were written since Open.
func (l *Log) Written() uint64 { return l.written.Load() }

// Note records an action. It does not wait for the disk.
func (l *Log) Note(x Entry) {
	x.Requests = max(x.Requests, 1)
	x.truncate()
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		l.lost.Add(uint64(x.Requests))
		return
	}
	from := source{x.Conn, x.Action}
	p := l.sources[from]
	if p == nil {
		p = &sourceActivity{}
	}
	if now.Sub(p.at) > maxOpenTime {
		p.written = 0
	}
	p.at = now
	kind := x.mergeKey()
	h := l.open[kind]
	if h == nil && p.open >= maxOpenPerSource {
		x = Entry{
			Time: x.Time, Action: x.Action, Result: x.Result, Messages: x.Messages, Details: "of several kinds",
			User: x.User, Client: x.Client, Address: x.Address, Requests: x.Requests, Conn: x.Conn,
		}
		kind = x.mergeKey()
		h = l.open[kind]
	}
	switch {
	case h != nil:
		h.merge(&x)
		h.newest = now
		return
	case len(l.open) >= maxOpen:
		l.lost.Add(uint64(x.Requests))
		return
	}
	p.open++
	l.sources[from] = p
	l.open[kind] = &openEntry{Entry: x, began: now, newest: now}
	if !l.running {
		l.running = true
		l.loop.Start(nil, func(background.Run) time.Duration { return l.step(false) })
	}
	l.loop.Kick()
}

// due returns the time at which an open entry is complete. The caller holds l.mu.
func (l *Log) due(h *openEntry) time.Time {
	slower := min(max(l.sources[source{h.Conn, h.Action}].written-quickEntries, 0), 10)
	quiet := min(minQuiet<<slower, maxOpenTime)
	at := h.newest.Add(quiet)
	if last := h.began.Add(maxOpenTime); last.Before(at) {
		return last
	}
	return at
}

// step writes the entries that are due, or all of them, and returns the time until the next step.
func (l *Log) step(all bool) time.Duration {
	due, pause := l.queueDueEntries(all)
	for _, x := range due {
		x.logTo(l.o.Logger)
	}
	if len(l.queued) == 0 {
		return pause
	}
	if !l.write() && (pause == background.Never || pause > retryAfter) {
		return retryAfter
	}
	return pause
}

// queueDueEntries moves the open entries that are due, or all of them, to the queue. It also forgets idle sources. It
// returns those entries, and the time until it has more to do.
func (l *Log) queueDueEntries(all bool) (ready []*openEntry, pause time.Duration) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	pause = background.Never
	wait := func(d time.Duration) {
		if pause == background.Never || d < pause {
			pause = d
		}
	}
	for kind, h := range l.open {
		if left := l.due(h).Sub(now); left > 0 && !all {
			wait(left)
			continue
		}
		ready = append(ready, h)
		delete(l.open, kind)
	}
	for _, h := range ready {
		p := l.sources[source{h.Conn, h.Action}]
		p.open--
		p.written++
	}
	if now.Sub(l.swept) > maxOpenTime { // not in every step, because there may be many sources
		l.swept = now
		for from, p := range l.sources {
			if p.open == 0 && now.Sub(p.at) > maxOpenTime {
				delete(l.sources, from)
			}
		}
	}
	if len(l.sources) > 0 {
		wait(l.swept.Add(maxOpenTime + 1).Sub(now))
	}
	slices.SortFunc(ready, func(a, b *openEntry) int { return a.Time.Compare(b.Time) })
	for _, h := range ready {
		l.queued = append(l.queued, h.Entry)
	}
	if over := len(l.queued) - maxQueued; over > 0 {
		l.dropOldest(over)
	}
	return ready, pause
}

// dropOldest drops the n oldest queued entries. The caller holds l.mu.
func (l *Log) dropOldest(n int) {
	for _, x := range l.queued[:n] {
		l.lost.Add(uint64(x.Requests))
	}
	l.queued = slices.Clone(l.queued[n:])
}

// Close writes the remaining entries and stops the log. Later actions count as lost.
func (l *Log) Close() {
	l.stop()
	l.step(true)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropOldest(len(l.queued))
}

// Abort stops the log without writing the remaining entries, as a crash would.
func (l *Log) Abort() { l.stop() }

func (l *Log) stop() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.loop.Stop()
	l.loop.Wait()
}
