// Package broker decides every request, between the frames of package netserver and the records of package journal.
//
// A request becomes an op in its connection's event loop (loop.go), where everything that needs no state is done:
// decoding, checksums, signatures of receipts. Then it is decided in the section (section.go): the code that runs
// under the journal's lock. There it is checked against the state, and what follows is appended. Outside again its
// answer is encoded, and leaves when what it depends on is stable (answers.go). Nothing blocks a goroutine meanwhile:
// answers wait in a list of their loop, pops in one of the section (waiters.go).
//
// Locks, in this order: those of the scheduler and its index; the journal's; then those inside mmaplog, the queue
// index and the loops' inboxes, which are held for a few instructions each. Goroutines: the event loops of the
// network, the log's writer and flusher, the queue index's writer and loader, the ticker (ticker.go), the cleaner
// (cleaner.go), the scheduler's loops, and workers for reads that may wait for the disk.
package broker

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/access"
	"github.com/leasemq/leasemq/assign"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/actionlog"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
	netconn "github.com/leasemq/leasemq/netserver/conn"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/reindex"
	"github.com/leasemq/leasemq/retention"
	"github.com/leasemq/leasemq/scheduler"
	"github.com/leasemq/leasemq/state"
	"github.com/leasemq/leasemq/timingwheel"
	"github.com/xdg-go/scram"
)

// Options configure an engine. Only Dir must be set.
type Options struct {
	Dir           string
	IO            mmaplog.IOMode
	Fsync         mmaplog.Policy
	FsyncInterval time.Duration
	SegmentBytes  int64
	RingBytes     int
	Limits        Limits
	Logger        *slog.Logger
	// SnapshotBytes is how much log lies between two snapshots: 256 MiB; up to four times that while the state is large. A restart
	// replays at most about that much.
	SnapshotBytes int64
	Retention     Retention
	// Watermark is the share of the disk, in percent, above which sends are refused. 0: none.
	Watermark int
	// LockWait is how long Open waits for a broker that has the directory: one that was killed keeps it until
	// the system has taken its memory apart.
	LockWait time.Duration
	// LocalWithoutUsers: while there are no users, connections from other machines are refused (LOGIN_REQUIRED).
	LocalWithoutUsers bool
	// FrontStats are figures of the network, which STATS tells beside the engine's. Event loops call it. nil: there
	// are none.
	FrontStats func() []protocol.Stat

	// For tests.
	Clock  Clock // nil: the machine's
	Manual bool  // no ticker: the test calls Tick
	Verify bool  // the checks of verify.go, after every section
	// Observe is called in the section, when Verify is set, after every record: the state as a replay
	// of the log below end has it.
	Observe func(end uint64, hash func() state.Hash)
	// BeforeFire is called between the moment at which due messages are taken out of the index and the FIRE record for them: a delivery
	// can be held up there.
	BeforeFire func()
	Seed       uint64     // of the jitter; 0: a random one
	FS         mmaplog.FS // nil: the real one
	// IndexFile opens the files of the queue index. nil: consumequeue.OpenFile.
	IndexFile func(path string, size int64) (consumequeue.File, error)
}

// Clock is the time that the engine sees. Tests inject their own. One that is a BootClock, too, also sees the time
// during which the machine slept.
type (
	Clock     = journal.Clock
	BootClock = journal.BootClock
)

// Peer is a connection as the engine sees it.
type Peer = netconn.Peer

// ErrStoreFailed is the reason why an engine that failed went down.
var ErrStoreFailed = errors.New("broker: store failed")

// Engine is a running broker without a network. Its exported methods may be called from anywhere; Loops
// belong to their event loops.
type Engine struct {
	o      Options
	limits Limits // what Adjust changes is guarded by the journal's lock
	logger *slog.Logger
	// requests is the table of request types. (As a global variable it would refer to itself.)
	requests *[256]requestType
	journal  *journal.Journal
	log      *mmaplog.Log // of the journal
	index    *consumequeue.Index
	key      lease.Key
	clock    Clock

	// Clocks of the journal.
	lease *journal.LeaseClock
	delay *journal.DelayClock

	delays    *scheduler.Scheduler
	disturbed <-chan struct{} // see chaos; nil in every release

	ctx          context.Context // ends with the engine
	cancel       context.CancelFunc
	disk         diskSpace
	reserveShort atomic.Bool // the disk lacks some of its reserve
	diskUnknown  atomic.Bool // how full it is could not be told
	unheld       atomic.Bool // the log could not hold what keepReserve asked for
	cleaner      cleaner
	deadTopics   deadTopics
	evicting     evictor
	retention    *retention.Retention
	policy       atomic.Pointer[Retention] // of retention, from its next pass on
	// watermark and snapshotBytes are those of Options, or of Adjust.
	watermark, snapshotBytes atomic.Int64
	mender                   *reindex.Mender

	locked section // guarded by the journal's lock: only enter gives it out
	// sessions are those of the state, for what needs no lock: heartbeats.
	sessions *heartbeat.Registry
	// users are those of the state, for requests that have not entered the section.
	users         *access.Table
	usages        usages
	scram         *scram.Server
	mostStrangers int

	waiting     atomic.Int64  // parked pops
	unencoded   atomic.Int64  // bytes of granted pops that wait for their turn
	opened      atomic.Uint64 // connections since the start
	dispatched  atomic.Uint64 // up to where visible ends have been moved
	draining    atomic.Bool
	withheldTo  atomic.Int64  // lease clock until which no messages are given out; 0: they are. Written in the section
	todo        atomic.Bool   // the section has work left: look at it at the next wake-up
	markerRound atomic.Uint64 // see watchSessions
	failed      atomic.Bool
	failure     error
	failedCh    chan struct{}
	failOnce    sync.Once
	loopList    atomic.Pointer[[]*Loop]

	// suspected is the sessions that the newest marker round is about. It is replaced, never changed.
	suspected atomic.Pointer[[2][]*heartbeat.Live]

	work    workers // reads of pops that may wait for the disk
	peeks   workers
	recalls workers
	finds   workers
	backups backups
	ticking ticker
	stats   counters
	flushes flushMeasures
	waited  knownWaiting
	actions *actionlog.Log

	reindexed bool // the start has built the index anew
}

// scratch are values that the section reuses.
type scratch struct {
	grant      codec.Grant
	grantByKey codec.GrantByKey
	settle     codec.Settle
	change     codec.Change
	expire     codec.Expire
	end        codec.SessionEnd
	holders    []uint64

	attempts codec.Attempts
}

// Open recovers the data directory and starts the engine.
func Open(o Options) (*Engine, error) {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Clock == nil {
		o.Clock = journal.SystemClock()
	}
	if o.Seed == 0 {
		o.Seed = rand.Uint64()
	}
	if o.FS == nil {
		o.FS = mmaplog.OS
	}
	o.FS = mmaplog.Tolerant(o.FS, o.Logger)
	e := &Engine{
		o: o, limits: o.Limits.withDefaults(), logger: o.Logger, clock: o.Clock,
		failedCh: make(chan struct{}), requests: newRequests(), mostStrangers: mostStrangers(), flushes: newFlushMeasures(),
	}
	e.locked = section{
		Engine: e, measures: newLeaseMeasures(o.Clock.Mono()), progress: newProgressNotes(), rnd: rand.New(rand.NewPCG(o.Seed, 1)), gates: map[uint32]uint64{}, paused: map[uint32]bool{}, pauseEnds: protocol.PauseForever, toldFull: map[string]int64{},
		shares: map[assign.Name]*shareRun{}, moving: map[assign.Name]*shareRun{}, starting: map[subName]*startSearch{},
	}
	e.keep(Adjustable{o.Limits, o.Retention, o.Watermark, o.SnapshotBytes})
	e.locked.waiters.wheel, e.locked.stalls.wheel = timingwheel.New(0), timingwheel.New(0)
	e.ctx, e.cancel = context.WithCancel(context.Background())
	e.loopList.Store(&[]*Loop{})
	if err := e.locked.recover(); err != nil {
		e.abort()
		return nil, err
	}
	e.openActions()
	e.work.start(2, e.workerPanic)
	e.peeks.start(1, e.workerPanic)
	e.recalls.start(1, e.workerPanic)
	e.finds.start(1, e.workerPanic)
	e.backups.work.start(1, e.workerPanic)
	if !o.Manual {
		if chaos != nil {
			e.disturbed = chaos(e)
		}
		e.delays.Start()
		e.startEvicting()
		e.cleaner.start(e)
		e.deadTopics.start(e)
		e.ticking.start(e) // it wakes the one before
	}
	return e, nil
}

// recover opens the log, replays it, and begins the new epoch.
func (e *section) recover() (err error) {
	_, err = os.Stat(e.indexDir())
	shorter := errors.Is(err, fs.ErrNotExist) // a backup was restored, which has no index; or there is no log
	_, err = os.Stat(journal.CutFile(e.o.Dir))
	cut := err == nil
	if err = e.openIndex(); err != nil {
		return err
	}
	e.journal = journal.New(journal.Options{
		Log: mmaplog.Options{
			Dir: e.o.Dir, IO: e.o.IO, Policy: e.o.Fsync, Interval: e.o.FsyncInterval,
			SegmentBytes: e.o.SegmentBytes, RingBytes: e.o.RingBytes, OpenSegments: openSegments(fileLimit()),
			OnCommit: e.onCommit, OnFlush: e.onFlush, OnAllocate: e.onAllocate, OnRoom: e.onSegment, OnFail: e.fail, FS: e.o.FS, Logger: e.logger,
		},
		Clock: e.clock, LockWait: e.o.LockWait, Found: e.found, Replayed: e.replayed, Sync: e.syncIndexes, Misfit: e.misfit,
		Verify: e.o.Verify, Observe: e.o.Observe,
	})
	e.Tx, e.lease, e.delay = e.journal.Unshared(), &e.journal.Lease, &e.journal.Delay
	if err = e.journal.Open(); err != nil {
		return err
	}
	e.log = e.journal.Log()
	found := e.log.Recovery()
	e.limits.fit(e.log.MaxRecord())
	if e.key, err = loadKey(e.o.Dir, found.Records == 0 && found.From == 0); err != nil {
		return err
	}
	if err := e.finishIndex(); err != nil {
		return err
	}
	e.mender = reindex.NewMender(e.ctx, reindex.Options{
		Journal: e.journal, Index: e.index, Logger: e.logger, Visible: e.visible, Copied: func(m state.MessageName) (consumequeue.Entry, bool) { return e.copyOf(m.Topic, m.Queue, m.Offset) }, Sync: func() { e.enter().leave() },
		Mended: e.lookAtQueues, Fail: e.fail,
	})
	if err := e.delays.FinishReplay(e.ctx, found.From); err != nil {
		return err
	}
	if err := e.journal.Start(); err != nil {
		_ = e.disk.look(e.log)
		if advice := e.segmentAdvice(); advice != "" && mmaplog.IsShortage(err) {
			err = fmt.Errorf("%s: %w", advice, err)
		}
		return err
	}
	e.State.Delivered = e.delivered
	e.index.Start()
	e.retention = e.newRetention()
	e.rebuildRuns()
	if shorter || cut || e.Rebooted() && !found.CleanStop {
		e.claimAllAnew()
	}
	e.noteClocks() // after that: should it be the last that a crash leaves, the next start would take all claims for good
	if cut {
		if err := e.log.Sync(); err != nil {
			return err
		}
		if err := os.Remove(journal.CutFile(e.o.Dir)); err != nil { // then the next start does the same again
			e.logger.Warn("cannot remove the mark of a repair", "error", err)
		}
	}
	e.sessions, e.users = e.State.Sessions, e.State.Users
	if e.scram, err = scram.SHA256.NewServer(e.credentials); err != nil {
		return err
	}
	e.sessions.Serve(e.lease.Now())
	e.lookAtDisk()
	if e.log.Traits().CopiesOnWrite {
		e.logger.Warn("this file system needs free space for what is overwritten, also for acks: "+
			"some is held for a full disk; ext4 and XFS do without",
			"held", e.log.Reserved(), "dir", e.o.Dir)
	}
	e.logger.Info("recovered", "from", found.From, "records", found.Records, "bytes", found.Bytes, "clean_stop", found.CleanStop,
		"epoch", e.State.Epoch, "topics", e.State.Topics.Count(), "sessions", e.State.Sessions.Sessions(),
		"unsettled", e.State.Leases.Unsettled(), "took", found.Duration)
	return nil
}

// misfit tells of a record that does not fit the state. It runs under the lock.
func (e *Engine) misfit(what string) {
	if e.o.Verify {
		panic("broker: a record does not fit the state: " + what)
	}
	e.locked.Later(func() { e.logger.Error("a record does not fit the state and does nothing", "what", what) })
}

// found opens what needs the log and the state, before the log is replayed.
func (e *section) found(log *mmaplog.Found, from mmaplog.From) error {
	e.State.Delivered = e.deliveredBefore
	return e.openDelays(log, from)
}

// replayed gives the indexes what a record of the replay has for them.
func (e *section) replayed(r *mmaplog.Record) error {
	switch r.Header.Type {
	case codec.TypeMessage:
		p := codec.ParseMessagePlace(r.Assigned)
		if _, there := e.State.Topics.WithID(p.Topic); !there {
			return nil // the topic was deleted later
		}
		return e.index.Recover(p.Topic, p.Queue, p.Offset, state.IndexEntry(&r.Header, &p, r.Payload))
	case codec.TypeDelayed:
		return e.delays.Replay(e.ctx, r)
	}
	return nil
}

// syncIndexes stores the indexes, for a snapshot.
func (e *Engine) syncIndexes(ctx context.Context) error {
	if err := e.index.Sync(); err != nil {
		return err
	}
	if err := e.delays.Index.Sync(ctx); err != nil {
		return err
	}
	return e.Err()
}

// chaos is set in builds that are to be disturbed from inside: see chaos.go. What it returns is closed when the disturbances have ended,
// soon after the engine's context.
var chaos func(*Engine) <-chan struct{}

func (e *Engine) indexDir() string { return filepath.Join(e.o.Dir, "queues") }

// openIndex opens the index files. What is in them is looked at by finishIndex.
func (e *Engine) openIndex() (err error) {
	e.index, err = consumequeue.Open(consumequeue.Options{
		Dir: e.indexDir(), OnLoad: e.onLoad, Logger: e.logger, OnFail: e.fail,
		OpenFile: e.o.IndexFile, MaxOpenFiles: openIndexFiles(fileLimit()),
		Place:  func(x consumequeue.Entry) uint64 { return delay.PlaceOf(x, e.journal.SegmentBytes()) },
		OnHole: func(topic uint32, q uint16, _ uint64) { e.mender.Wrong(topic, q) },
	})
	return err
}

// finishIndex brings the index files in line with the log. If they lack what lies before the replayed part of it, the whole
// log is read for them. What is damaged there does not keep the broker from starting.
func (e *section) finishIndex() error {
	err := e.index.FinishRecovery(e.State.Topics.Ends())
	incomplete, ok := errors.AsType[*consumequeue.IncompleteError](err)
	if !ok {
		return err
	}
	began := time.Now()
	e.logger.Warn("index files are missing or damaged: they are built anew from the log", "found", incomplete)
	e.reindexed = true
	e.index.Abort()
	if err := e.openIndex(); err != nil {
		return err
	}
	lost, err := reindex.Build(e.ctx, e.journal, e.State, e.index, e.logger)
	if err == nil {
		err = e.index.FinishRecovery(e.State.Topics.Ends())
	}
	if err == nil {
		e.logger.Info("index files were built anew", "damaged messages", lost, "took", time.Since(began))
	}
	return err
}

func (e *Engine) abort() {
	e.cancel()
	if e.index != nil {
		e.index.Abort()
	}
	if e.delays != nil {
		e.delays.Index.Close()
	}
	if e.journal != nil {
		e.journal.Abort() // last: another broker may have the directory then
	}
}

// lastSnapshotTime is how long the snapshot of an orderly stop may take. Without it the next start replays more.
const lastSnapshotTime = 3 * time.Second

// Close stops in order: the log is flushed and marked as stopped cleanly. The front has been shut down
// before.
func (e *Engine) Close() error {
	e.ticking.stop()
	func() {
		sec := e.enter()
		defer sec.leave()
		sec.tellEnds(true)
	}()
	e.cancel() // what runs in the background must not wait for a disk that is full
	e.log.StopWaiting()
	e.stopDelays()
	e.cleaner.stop()
	e.deadTopics.stop()
	e.evicting.stop()
	e.work.stop()
	e.peeks.stop()
	e.recalls.stop()
	e.finds.stop()
	e.stopBackups()
	e.actions.Close()
	e.mender.Stop()
	if position, _ := e.journal.Newest(); e.log.Appended() > position && !e.failed.Load() && !e.log.DiskFull() {
		ctx, cancel := context.WithTimeout(context.Background(), lastSnapshotTime)
		if _, err := e.snapshotWithin(ctx); err != nil { // the next start replays more
			e.logger.Warn("no snapshot was taken at the stop", "error", err)
		}
		cancel()
	}
	// The log comes last: another broker may have the directory then.
	e.delays.Index.Close() // the snapshot has stored it
	indexErr := e.index.Close()
	err := e.journal.Close()
	if indexErr != nil && mmaplog.IsShortage(indexErr) { // all that it has stands in the log, too
		e.logger.Warn("the index could not be stored at the stop: the next start mends it from the log", "error", indexErr)
		indexErr = nil
	}
	return errors.Join(err, indexErr)
}

// Abort stops without writing anything more, as a kill would. For tests.
func (e *Engine) Abort() {
	e.cancel()
	e.log.StopWaiting()
	e.ticking.stop()
	e.stopDelays()
	e.cleaner.stop()
	e.deadTopics.stop()
	e.evicting.stop()
	e.work.stop()
	e.peeks.stop()
	e.recalls.stop()
	e.finds.stop()
	e.stopBackups()
	e.actions.Abort()
	e.mender.Stop()
	e.abort()
}

// Failed is closed when the engine has failed: head state is void, nothing is answered OK any more, and
// the process must end. Err tells why.
func (e *Engine) Failed() <-chan struct{} { return e.failedCh }

// Err is why the engine failed; nil before.
func (e *Engine) Err() error {
	select {
	case <-e.failedCh:
		return e.failure
	default:
		return nil
	}
}

// fail voids the head state. It may be called from any goroutine, with or without the section.
func (e *Engine) fail(err error) {
	e.failOnce.Do(func() {
		e.failure = fmt.Errorf("%w: %w", ErrStoreFailed, err)
		e.failed.Store(true)
		close(e.failedCh)
		e.logger.Error("the broker goes down: what is in memory is not what is on disk", "error", err)
	})
	e.wakeLoops()
}

// Draining tells whether the orderly stop has begun.
func (e *Engine) Draining() bool { return e.draining.Load() }

// Drain begins the orderly stop: requests that begin new work are refused, parked pops are answered.
func (e *Engine) Drain() { e.draining.Store(true) }

// Epoch is the number of this start of the broker.
func (e *Engine) Epoch() uint32 {
	sec := e.enter()
	defer sec.leave()
	return sec.State.Epoch
}

// Log is the engine's log, for reports.
func (e *Engine) Log() *mmaplog.Log { return e.log }
