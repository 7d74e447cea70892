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
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/state"
)

// Mending the index. An index entry that is missing, or that names another record than its message's, says nothing
// about the message: the log has it. So the message waits (misplacedWaitMs), and the log is read for where the
// messages of its queue really lie. What a scan of the whole log has not found is damaged, and only that is passed.
//
// What can be seen at a start (files that are missing, short, or have holes) is built anew before anything is served:
// Build.

const (
	// EveryMs is how often the log is read for the same queue at most. What is asked for meanwhile waits.
	EveryMs = 60_000
	// mendPauseMs is the pause after a scan that failed; it doubles up to EveryMs.
	mendPauseMs = 5_000
	// mendSlice is how many queues are looked at in one section.
	mendSlice = 64
)

// offsetRange is the offsets from from up to to, to not among them.
type offsetRange struct{ from, to uint64 }

// Options say what a Mender works on.
type Options struct {
	Journal *journal.Journal
	Index   *consumequeue.Index
	Logger  *slog.Logger
	// Visible is how many messages of a queue can be given out: their records are stable. ok is false if there is no
	// such queue. It takes the journal's lock.
	Visible func(q state.QueueName) (begin, end uint64, ok bool)
	// Copied is where the copy of a message lies that was copied forward. It takes the journal's lock.
	Copied func(m state.MessageName) (consumequeue.Entry, bool)
	// Sync has the index take over what was stored. It takes the journal's lock.
	Sync func()
	// Mended is called with queues whose index was compared with the log: pops are to look at them again.
	Mended func([]state.QueueName)
	// Fail is called when the index can no longer be trusted.
	Fail func(error)
}

// Mender knows the queues whose index was wrong. Safe for concurrent use. Wrong and Lost may be called with the
// journal's lock, which is never taken with the Mender's own.
type Mender struct {
	o      Options
	ctx    context.Context
	stored atomic.Uint64

	busy    atomic.Bool // as running; read without mu
	mu      sync.Mutex
	queues  map[state.QueueName]*mending
	running bool
	stopped bool
	cancel  context.CancelFunc // of the running one
	done    sync.WaitGroup
}

// mending is what is known of one such queue. Guarded by Mender.mu.
type mending struct {
	wanted   bool
	reading  bool  // the log is being read for it
	dueMs    int64 // lease clock: not before then
	failures int   // in a row
	// lost has the messages, in order, that the newest scan of the log that succeeded has not found. They are no more
	// than there is damage in the log.
	lost []offsetRange
}

// NewMender makes a Mender that works until the context ends.
func NewMender(ctx context.Context, o Options) *Mender {
	return &Mender{o: o, ctx: ctx, queues: map[state.QueueName]*mending{}}
}

// Busy tells whether the log is being read for a queue.
func (m *Mender) Busy() bool { return m.busy.Load() }

// Wait waits until no log is read.
func (m *Mender) Wait() { m.done.Wait() }

// Queues is how many queues were wrong lately, or have lost messages.
func (m *Mender) Queues() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.queues)
}

// Stored is how many index entries were wrong and have been stored again.
func (m *Mender) Stored() uint64 { return m.stored.Load() }

// Wrong has the index of a queue compared with the log, in the background: at once, or when it is due. While that is
// being done already it does nothing, because everybody looks again afterwards. Any goroutine may call it.
func (m *Mender) Wrong(topic uint32, q uint16) {
	m.mu.Lock()
	defer m.mu.Unlock()
	name := state.QueueName{Topic: topic, Queue: q}
	x := m.queues[name]
	if x == nil {
		x = &mending{dueMs: m.o.Journal.Lease.Now()}
		m.queues[name] = x
	}
	if x.reading {
		return
	}
	x.wanted = true
	if x.dueMs <= m.o.Journal.Lease.Now() {
		m.start()
	}
}

// MendDue begins what has become due. Any goroutine may call it, about once a second.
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

// start starts the goroutine that mends, if none runs. It needs m.mu.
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
			names := m.take(ctx, m.o.Journal.Lease.Now())
			if len(names) == 0 {
				return
			}
			m.mend(ctx, names)
		}
	})
}

// Stop ends the mending for good, and waits for it.
func (m *Mender) Stop() {
	m.mu.Lock()
	m.stopped = true
	if m.cancel != nil {
		m.cancel()
	}
	m.mu.Unlock()
	m.done.Wait()
}

// take gives the queues that are due. When there are none the goroutine has to end.
func (m *Mender) take(ctx context.Context, nowMs int64) (names []state.QueueName) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name, x := range m.queues {
		switch {
		case x.dueMs > nowMs || ctx.Err() != nil:
		case x.wanted:
			x.wanted, x.reading, x.dueMs = false, true, nowMs+EveryMs
			names = append(names, name)
		case len(x.lost) == 0:
			delete(m.queues, name) // nothing was wrong for long enough
		}
	}
	if len(names) == 0 {
		m.running = false
		m.busy.Store(false)
	}
	return names
}

// mend reads the log for queues.
func (m *Mender) mend(ctx context.Context, names []state.QueueName) {
	nowMs := m.o.Journal.Lease.Now()
	queues, scanErr := m.compareWithLog(ctx, names)
	entries, lost := 0, uint64(0)
	var failed []error
	m.mu.Lock()
	for _, name := range names {
		x, q := m.queues[name], queues[name]
		x.reading = false
		if q == nil || q.gone {
			delete(m.queues, name)
			continue
		}
		entries += q.stored
		if err := errors.Join(scanErr, q.err); err != nil {
			failed = append(failed, err)
			x.wanted = true
			x.dueMs = nowMs + min(int64(mendPauseMs)<<min(x.failures, 8), EveryMs)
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
	m.o.Logger.Warn("the queue index was wrong and was repaired from the log",
		"queues", len(names), "entries stored again", entries, "damaged messages", lost)
	if len(failed) > 0 {
		m.o.Logger.Error("cannot repair the queue index from the log; trying again",
			"queues", len(failed), "error", failed[0])
	}
	for some := range slices.Chunk(names, mendSlice) {
		m.o.Mended(some)
	}
}

// Lost tells whether the log was read for a message and has it no more.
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
