// Package scheduler looks after delayed messages between their SEND and the moment at which they become visible. It
// makes them visible when they are due, takes them back (RECALL), moves them to another time (RESCHEDULE), and lists
// them.
//
// A delayed message is a DELAYED record of the log. It knows its queue, and has no offset yet. A FIRE record gives it
// its offset when it is due: small, for many messages at once, without a second copy of their bodies. A RECALL record
// takes it back. Package delay keeps which messages are pending: a bit for each in the state (delay.Table), and
// beside the log an index of when they are due (delay.Index). Whichever of FIRE and RECALL is appended first wins,
// since both look at that bit under the journal's lock. Why messages are kept by number is in docs/decisions/011.
//
// This is not a part of package delay, because the journal needs that package for its state, and the scheduler needs
// the journal. Options has all that is needed of the broker: four functions.
//
// # Loops
//
// One loop makes messages visible (visible.go). Another one does what may take longer: it writes and merges the files
// of the index, mends them from the log (files.go), and ends the messages of topics that are gone (forgotten.go).
//
// # Locks
//
// Scheduler.mu comes before the locks of the index, and these come before the journal's.
package scheduler

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/background"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
)

// Options configure a scheduler. All but DiskFor must be set.
type Options struct {
	Dir     string // of the index; made if missing
	MaxRuns int    // delay.Options.MaxRuns
	FS      mmaplog.FS
	Logger  *slog.Logger
	Clock   journal.Clock
	Journal *journal.Journal

	// What the broker does for the scheduler.

	// Hold runs do while the journal's lock is held. If it appends something, waiting pops are served before the lock
	// is released.
	Hold func(do func(tx *journal.Tx))
	// DiskFor tells whether the disk has room to append so many bytes. It is called in a Hold. A message that is stored
	// again must leave more room free than what lets consumers go on. It may be nil; prefer
	// journal.Options.CheckDisk, which applies to every write.
	DiskFor func(bytes int, message bool) bool
	// Failed tells whether the broker has failed: then nothing is appended any more.
	Failed func() bool
	// OnRoom is told when there is room for more delayed messages that there was not (see Room). It must not block.
	OnRoom func()
}

// Scheduler makes delayed messages visible. Its methods may be called from any goroutine; those with a journal.Tx
// need the journal's lock.
type Scheduler struct {
	o Options
	j *journal.Journal

	// Index is when messages are due.
	Index *delay.Index
	// BeforeFire is called between the moment at which due messages are taken out of the index and the FIRE record
	// for them. Tests hold deliveries up there. It is set before Start. nil: nothing is.
	BeforeFire func()
	// MostFires is how many FIRE records a Search by an id alone reads. Open sets 65,536; tests set less before Start.
	MostFires int

	visible background.Loop
	files   background.Loop
	// What is added to the index may ask for these loops to look.
	visibleSoon, filesSoon wakeup

	serving atomic.Bool   // the recovery has ended
	crowded bool          // the start found no room for a file: what it adds stays in memory until the files loop finds some
	mendAt  time.Duration // when the log may be read for the index again, on the monotonic clock; the files loop's own

	// mu makes a step of a run's bookkeeping one with the question whether the run is current.
	mu    sync.Mutex
	fired [delay.Kinds][]firedBatch // taken, and not yet durable; in order

	forgotten forgotten
	record    codec.Fire // used again for each FIRE; guarded by the journal's lock
	counters
}

// Open opens the index, before the log is replayed from from on. Nobody else has the data directory then.
func Open(o Options, found *mmaplog.Found, from mmaplog.From) (*Scheduler, error) {
	s := &Scheduler{o: o, j: o.Journal, MostFires: 64 << 10}
	s.visibleSoon.init(&s.visible)
	s.filesSoon.init(&s.files)
	var err error
	s.Index, err = delay.Open(delay.Options{
		Dir: o.Dir, MaxRuns: o.MaxRuns, FS: o.FS, Logger: o.Logger, Pending: s.pending, OnRoom: o.OnRoom,
		Fits:   func(a delay.Anchor) error { return fits(found, from, a) },
		Anchor: s.anchor, Durable: s.j.Await,
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// Start begins to make messages visible.
func (s *Scheduler) Start() {
	s.Restart()
	s.files.Start(nil, s.filesStep)
}

// Restart begins a new run of the loop that makes messages visible, and ends the one before. Start does it once;
// tests do it more often.
func (s *Scheduler) Restart() {
	var batch []delay.Entry
	s.visible.Start(s.begin, func(run background.Run) time.Duration { return s.step(run, &batch) })
}

// Pause ends the run of the loop that makes messages visible, and does not wait for it. For tests.
func (s *Scheduler) Pause() { s.visible.Stop() }

// Kick has the loop look at once what is due.
func (s *Scheduler) Kick() { s.visible.Kick() }

// Live is how many goroutines the loop that makes messages visible has: see background.Loop.Live.
func (s *Scheduler) Live() int { return s.visible.Live() }

// Stop ends both loops and waits for them. The index can still be used.
func (s *Scheduler) Stop() {
	s.visible.Stop()
	s.files.Stop()
	s.visible.Wait()
	s.files.Wait()
}

// Room tells whether there is room for more delayed messages. If there is none, the files loop makes some.
func (s *Scheduler) Room() bool { return s.Index.Room() }

// wakeup wakes a loop when the journal's lock was released, once however often it is asked for meanwhile.
type wakeup struct {
	asked atomic.Bool
	wake  func()
}

func (w *wakeup) init(loop *background.Loop) {
	w.wake = func() {
		w.asked.Store(false) // before the loop looks
		loop.Kick()
	}
}

func (w *wakeup) after(tx *journal.Tx) {
	if !w.asked.Swap(true) {
		tx.Later(w.wake)
	}
}
