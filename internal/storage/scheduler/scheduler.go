// Package scheduler handles delayed messages from their SEND until they become visible to consumers. It makes them
// visible when they are due, and it recalls, reschedules and lists them.
//
// A delayed message is a DELAYED record in the log, which has a queue but no offset. The message is pending until a
// FIRE or RECALL record ends it. A FIRE record assigns offsets to many due messages at once, without copying their
// bodies. Package delay tracks the pending messages: [delay.Table] in the state has one bit for each, and [delay.Index]
// orders them by due time in files beside the log. docs/decisions/011 explains why messages are identified by number.
//
// The scheduler is separate from package delay because it imports the journal, which imports delay for its state. It
// depends on the broker only through the four functions in [Options].
//
// # Invariants
//
//   - A message ends only once. FIRE and RECALL both check its pending bit under the journal lock, so the first one
//     wins.
//   - A message never becomes visible before its due time on the clock of its kind.
//   - The index keeps an entry until the record that ends its message is durable. It may also have stale and duplicate
//     entries, so every entry is checked against the state.
//
// # Loops
//
// The delivery loop makes due messages visible (visible.go). The files loop does the slower work: it writes, merges and
// repairs the index's files (files.go), and drops the messages of deleted and purged topics (forgotten.go).
//
// # Locks
//
// The lock order is Scheduler.mu, then the locks for the index's files and entries, then the journal lock. Code that
// holds the journal lock may therefore call only index methods that take neither, such as Add (see package delay).
package scheduler

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/mmaplog"
)

// Options configure a scheduler. All fields except MaxRuns and DiskFor must be set.
type Options struct {
	Dir     string // directory of the index; created if it is missing
	MaxRuns int    // see delay.Options.MaxRuns
	FS      mmaplog.FS
	Logger  *slog.Logger
	Clock   journal.Clock
	Journal *journal.Journal

	// The broker provides the following functions.

	// Hold calls do under the journal lock. If do appends a record, Hold serves waiting pops before it unlocks.
	Hold func(do func(tx *journal.Tx))
	// DiskFor reports whether the disk has room to append the given bytes. It is called under the journal lock. message
	// is set for a copy of a message, which must leave more space free than the records that consumers depend on.
	// DiskFor may be nil. Prefer journal.Options.CheckDisk, which applies to every write.
	DiskFor func(bytes int, message bool) bool
	// Failed reports whether the broker has failed, after which the scheduler appends nothing.
	Failed func() bool
	// OnRoom is called when Room changes from false to true. It must not block.
	OnRoom func()
}

// Scheduler makes delayed messages visible when they are due. Any goroutine may call its methods. Those that take a
// *journal.Tx need the journal lock.
type Scheduler struct {
	o Options
	j *journal.Journal

	// Index orders the pending messages by due time.
	Index *delay.Index
	// BeforeFire, if set before Start, is called after due messages were taken from the index and before their FIRE
	// record is appended. Tests use it to pause deliveries.
	BeforeFire func()
	// MostFires is the maximum number of FIRE records that Search reads when it does not know the message's due time.
	// Open sets it to 65,536. Tests may lower it before Start.
	MostFires int
	// MostTracedBytes is the most that Search reads of the log after the message's original record. Open sets it to 1
	// GiB. Tests may lower it before Start.
	MostTracedBytes uint64

	deliveryLoop background.Loop
	filesLoop    background.Loop
	// These wake the two loops after the journal lock is released.
	wakeDelivery, wakeFiles wakeup

	serving atomic.Bool // recovery has ended
	// noRoomAtStart is set if recovery could not write an index file for lack of resources. Replayed entries then stay
	// in memory until the files loop can store them.
	noRoomAtStart bool
	nextRepair    atomic.Int64 // earliest monotonic time of the next repair, in nanoseconds

	// mu guards fired and the entries taken from the index. A run of the delivery loop checks under mu that it is still
	// current, so a stale run cannot change them.
	mu    sync.Mutex
	fired [delay.Kinds][]firedBatch // batches whose FIRE record is not durable yet, oldest first

	forgotten forgotten
	record    codec.Fire            // reused for every FIRE record; guarded by the journal lock
	watchers  []*moves              // one for each page that is being read; guarded by the journal lock
	lists     map[listKey]*openList // guarded by the journal lock
	origins   map[uint32]*origins   // of the topics that have open lists; guarded by the journal lock
	counters
}

// Open opens the index in o.Dir. Call it with the data directory locked, before the log is replayed starting at from.
func Open(o Options, found *mmaplog.Found, from mmaplog.From) (*Scheduler, error) {
	s := &Scheduler{o: o, j: o.Journal, MostFires: 64 << 10, MostTracedBytes: 1 << 30}
	s.lists, s.origins = map[listKey]*openList{}, map[uint32]*origins{}
	s.wakeDelivery.init(&s.deliveryLoop)
	s.wakeFiles.init(&s.filesLoop)
	var err error
	s.Index, err = delay.Open(delay.Options{
		Dir: o.Dir, MaxRuns: o.MaxRuns, FS: o.FS, Logger: o.Logger, Pending: s.markPending, Live: s.countPending, OnRoom: o.OnRoom,
		Fits:   func(a delay.Anchor) error { return checkAnchor(found, from, a) },
		Anchor: s.anchor, Durable: s.j.Await,
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// Start starts the delivery loop and the files loop.
func (s *Scheduler) Start() {
	s.Restart()
	s.filesLoop.Start(nil, s.filesStep)
}

// Restart replaces the current run of the delivery loop with a new one. Start calls it once, and tests call it again.
func (s *Scheduler) Restart() {
	var batch []delay.Entry
	s.deliveryLoop.Start(s.beginRun, func(run background.Run) time.Duration { return s.step(run, &batch) })
}

// Pause stops the delivery loop without waiting for it. It is for tests.
func (s *Scheduler) Pause() { s.deliveryLoop.Stop() }

// Kick makes the delivery loop check for due messages now.
func (s *Scheduler) Kick() { s.deliveryLoop.Kick() }

// Live returns the number of goroutines of the delivery loop (see background.Loop.Live).
func (s *Scheduler) Live() int { return s.deliveryLoop.Live() }

// Stop stops both loops and waits for them. The index remains usable.
func (s *Scheduler) Stop() {
	s.deliveryLoop.Stop()
	s.filesLoop.Stop()
	s.deliveryLoop.Wait()
	s.filesLoop.Wait()
}

// Room reports whether the index has room in memory for more delayed messages. If not, the files loop will make room.
func (s *Scheduler) Room() bool { return s.Index.Room() }

// wakeup wakes a loop after the journal lock is released. Requests that arrive before then are merged into one.
type wakeup struct {
	requested atomic.Bool
	wake      func()
}

func (w *wakeup) init(loop *background.Loop) {
	w.wake = func() {
		w.requested.Store(false) // before Kick, so that no request is lost
		loop.Kick()
	}
}

func (w *wakeup) request(tx *journal.Tx) {
	if !w.requested.Swap(true) {
		tx.Later(w.wake)
	}
}
