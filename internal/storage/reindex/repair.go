package reindex

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// This file repairs the index while the broker runs. An entry that is missing or points at the wrong record does not
// mean that its message is lost. The broker therefore postpones the message, and the Mender scans the log for the true
// positions of the queue's messages. Only a message that a scan of the whole log does not find is skipped as damaged.
//
// Damage that recovery detects (missing or short files, and holes) is repaired by Build before the broker serves.

const (
	// EveryMs is the minimum time between two scans for the same queue, unless a scan fails. Requests in between wait.
	EveryMs = 60_000
	// retryPauseMs is the pause after a failed scan. It doubles with each further failure, up to EveryMs.
	retryPauseMs = 5_000
	// notifyBatch is the most queues in one call of Options.Mended, which takes the journal lock.
	notifyBatch = 64
)

// offsetRange is the half-open range of offsets [from, to).
type offsetRange struct{ from, to uint64 }

// Options configure a Mender. All fields must be set.
type Options struct {
	Journal *journal.Journal
	Index   *consumequeue.Index
	Logger  *slog.Logger
	// Visible returns the range [begin, end) of a queue's offsets whose records are stable, so that they can be
	// delivered. ok is false if the queue does not exist. It takes the journal lock.
	Visible func(q state.QueueName) (begin, end uint64, ok bool)
	// Copied returns the entry for the copy of a message, if retention has copied it forward. It takes the journal
	// lock.
	Copied func(m state.MessageName) (consumequeue.Entry, bool)
	// Sync makes the index apply the repaired entries to its blocks in memory. It takes the journal lock.
	Sync func()
	// Mended is called with the queues that a scan has covered, even if their repair failed. The broker should retry
	// the waiting pops of those queues.
	Mended func([]state.QueueName)
	// Fail is called when the index can no longer be trusted.
	Fail func(error)
}

// Mender repairs the index of queues that were reported as wrong, on a background goroutine. It is safe for concurrent
// use. Wrong and Lost may be called under the journal lock, because the Mender never takes that lock while it holds its
// own.
type Mender struct {
	o      Options
	ctx    context.Context
	stored atomic.Uint64

	busy    atomic.Bool // copy of running, for reads without mu
	mu      sync.Mutex
	queues  map[state.QueueName]*queueRepair
	running bool
	stopped bool
	cancel  context.CancelFunc // cancels the running goroutine
	done    sync.WaitGroup
}

// queueRepair is the repair state of one queue. Mender.mu guards it.
type queueRepair struct {
	wanted   bool  // a scan was requested
	scanning bool  // a scan for this queue is running
	dueMs    int64 // lease clock before which no scan may start
	failures int   // consecutive failed scans
	// lost holds the sorted offsets that the last successful scan did not find. It has at most one range for each
	// damaged place in the log.
	lost []offsetRange
}

// NewMender returns a Mender that runs repairs until ctx ends.
func NewMender(ctx context.Context, o Options) *Mender {
	return &Mender{o: o, ctx: ctx, queues: map[state.QueueName]*queueRepair{}}
}

// Busy reports whether a repair is running.
func (m *Mender) Busy() bool { return m.busy.Load() }

// Wait waits until no repair is running.
func (m *Mender) Wait() { m.done.Wait() }

// Queues returns the number of queues that were recently reported as wrong, or that have lost messages.
func (m *Mender) Queues() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.queues)
}

// Stored returns the number of wrong index entries that have been rewritten.
func (m *Mender) Stored() uint64 { return m.stored.Load() }

// Wrong requests a background repair of a queue's index. The repair starts now, or when EveryMs has passed since the
// queue's last one. During a scan for that queue, Wrong does nothing, because pops check their entries again
// afterwards. Any goroutine may call it.
func (m *Mender) Wrong(topic uint32, q uint16) {
	m.mu.Lock()
	defer m.mu.Unlock()
	name := state.QueueName{Topic: topic, Queue: q}
	x := m.queues[name]
	if x == nil {
		x = &queueRepair{dueMs: m.o.Journal.Lease.Now()}
		m.queues[name] = x
	}
	if x.scanning {
		return
	}
	x.wanted = true
	if x.dueMs <= m.o.Journal.Lease.Now() {
		m.start()
	}
}

// MendDue starts the requested repairs whose time has come. Call it about once per second, from any goroutine.
func (m *Mender) MendDue() {
	m.mu.Lock()
	defer m.mu.Unlock()
	nowMs := m.o.Journal.Lease.Now()
	for _, x := range m.queues {
		if x.wanted && x.dueMs <= nowMs {
			m.start()
			return
		}
	}
}

// start starts the repair goroutine, unless it is running. The caller must hold m.mu.
func (m *Mender) start() {
	if m.running || m.stopped || m.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancel(m.ctx)
	m.running, m.cancel = true, cancel
	m.busy.Store(true)
	m.done.Go(func() {
		defer cancel()
		defer func() {
			if r := recover(); r != nil {
				m.o.Fail(fmt.Errorf("panic while repairing the queue index: %v\n%s", r, debug.Stack()))
			}
		}()
		for {
			names := m.takeDue(ctx, m.o.Journal.Lease.Now())
			if len(names) == 0 {
				return
			}
			m.repair(ctx, names)
		}
	})
}

// Stop permanently stops the Mender, and waits for a running repair to end.
func (m *Mender) Stop() {
	m.mu.Lock()
	m.stopped = true
	if m.cancel != nil {
		m.cancel()
	}
	m.mu.Unlock()
	m.done.Wait()
}

// takeDue returns the queues whose repair is due, and marks them as being scanned. If there are none, it marks the
// goroutine as stopped, and the goroutine must return.
func (m *Mender) takeDue(ctx context.Context, nowMs int64) (names []state.QueueName) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name, x := range m.queues {
		switch {
		case x.dueMs > nowMs || ctx.Err() != nil:
		case x.wanted:
			x.wanted, x.scanning, x.dueMs = false, true, nowMs+EveryMs
			names = append(names, name)
		case len(x.lost) == 0:
			delete(m.queues, name) // no problem was reported since the last scan
		}
	}
	if len(names) == 0 {
		m.running = false
		m.busy.Store(false)
	}
	return names
}

// repair runs one scan for the named queues, records the results, and schedules retries for those that failed.
func (m *Mender) repair(ctx context.Context, names []state.QueueName) {
	nowMs := m.o.Journal.Lease.Now()
	queues, scanErr := m.compareWithLog(ctx, names)
	entries, lost := 0, uint64(0)
	var failed []error
	m.mu.Lock()
	for _, name := range names {
		x, q := m.queues[name], queues[name]
		x.scanning = false
		if q == nil || q.deleted {
			delete(m.queues, name)
			continue
		}
		entries += q.rewritten
		if err := errors.Join(scanErr, q.err); err != nil {
			failed = append(failed, err)
			x.wanted = true
			x.dueMs = nowMs + min(int64(retryPauseMs)<<min(x.failures, 8), EveryMs)
			x.failures++
			continue
		}
		x.failures, x.lost = 0, q.lost
		for _, r := range q.lost {
			lost += r.to - r.from
		}
	}
	m.mu.Unlock()
	m.stored.Add(uint64(entries))
	if ctx.Err() != nil {
		return
	}
	if repaired := len(names) - len(failed); repaired > 0 {
		m.o.Logger.Warn("the queue index was wrong and was repaired from the log",
			"queues", repaired, "entries stored again", entries, "damaged messages", lost)
	}
	if len(failed) > 0 {
		m.o.Logger.Error("cannot repair the queue index from the log; trying again",
			"queues", len(failed), "error", failed[0])
	}
	for batch := range slices.Chunk(names, notifyBatch) {
		m.o.Mended(batch)
	}
}

// Lost reports whether the last successful scan found that the log no longer has a readable record of the message.
func (m *Mender) Lost(topic uint32, q uint16, offset uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	x := m.queues[state.QueueName{Topic: topic, Queue: q}]
	if x == nil {
		return false
	}
	_, found := slices.BinarySearchFunc(x.lost, offset, func(r offsetRange, offset uint64) int {
		switch {
		case r.to <= offset:
			return -1
		case r.from > offset:
			return 1
		}
		return 0
	})
	return found
}
