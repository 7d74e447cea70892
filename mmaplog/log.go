package mmaplog

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	mmap "github.com/edsrzf/mmap-go"

	"github.com/leasemq/leasemq/codec"
)

// Log is a broker's commit log: an append-only sequence of records in segment files of equal size.
//
// Open recovers and replays the log. Start appends the EPOCH record and enables appends. Close or Abort ends the log.
// docs/crash-model.md states the durability guarantees.
//
// The log maintains these invariants for the positions that docs/architecture.md defines (Log positions):
//
//  1. appended >= written >= synced.
//  2. The bytes below written have been passed to the operating system, and survive a crash of the process. The bytes
//     below synced have all been flushed without an error.
//  3. Each position has one owner. The appender advances appended, the writer advances written, and the goroutine that
//     is flushing advances synced.
//  4. No position advances after the log has failed or stopped. The writer and flusher check that under mu, so one that
//     returns late from a stuck disk cannot publish its result.
//  5. A segment file and its name are durable before the writer writes to it. Under SyncAlways, a segment is completely
//     durable before the first byte of the next one is written.
//  6. The next segment is durable before a SEGMENT_END record is written, except on a single broker with a full disk.
//
// Only the appender may call Next, the Append methods, Last and SetEpoch; the caller serializes them with its own lock.
// Start, Close and Abort are called once, while nothing appends. All other methods are safe for concurrent use. The
// package comment gives the lock order.
type Log struct {
	o         Options
	geo       geometry
	dir       string // the directory of the segment files
	mode      IOMode
	lock      io.Closer
	recovery  Recovery
	ring      *ring
	slack     uint64 // ring bytes reserved for the log's own SEGMENT_END and CLEAN_STOP records
	endAtOpen uint64 // the end of the log at Open; earlier records are not in the ring
	started   bool

	version     uint32 // the format version of new segments
	newestFrom  uint64 // the first segment that has or will have that version; constant after Start
	tailVersion uint32 // the format version of the segment in which recovery found the end

	appender appendState

	// ringDeltas[k % len] is the difference between a log position in segment k and its ring position. The appender
	// sets it before it appends to segment k.
	ringDeltas []atomic.Uint64

	_         [64]byte // the appender writes this cache line
	appended  atomic.Uint64
	quietFrom atomic.Uint64 // the records from here on requested no flush; noQuiet if the last one did
	_         [64]byte      // the writer and the flusher write this cache line
	written   atomic.Uint64
	synced    atomic.Uint64
	_         [64]byte

	flushing  chan struct{} // holds a token while the writer or the flusher flushes under SyncAlways
	lazy      atomic.Uint64 // the end of the newest record of AppendLazy
	lazyArmed atomic.Bool   // lazyTimer is running
	lazyTimer *time.Timer
	linger    linger

	requested  atomic.Uint64 // the highest position for which a flush was requested
	asleep     atomic.Bool   // the writer waits for wake
	wake       signal        // to the writer, from Kick
	progress   signal        // to the writer: a segment was prepared or could not be, or synced advanced
	syncSoon   signal        // to the flusher: there are unsynced bytes
	syncNow    signal        // to the flusher: flush now
	fillRing   signal        // to the ring filler
	spaceFreed signal        // to the preallocator, which ends its back-off
	prepare    signal        // to the preallocator

	prepareAt atomic.Uint64 // the preallocator creates a segment when appended reaches this position
	prepared  atomic.Uint64 // the number of the first segment that does not exist yet
	full      atomic.Bool   // the next segment could not be allocated
	closing   atomic.Bool
	ready     atomic.Bool // Start has returned, so a write that lacks disk space waits instead of failing
	traits    Traits
	reserve   reserve

	segments    atomic.Pointer[segmentTable] // replaced under segMu when a segment is added or removed
	segMu       sync.Mutex
	holds       []*Hold           // the holds that prevent deletions; guarded by segMu
	openFiles   openSegments      // the segments that are open for reading
	stopWaiting atomic.Bool       // see StopWaiting
	feeders     map[uint64]feeder // the segments that are open for writing: the oldest unsynced one and later ones

	copies     memoryCopies
	lastDamage atomic.Uint64          // see LastDamage
	interlude  atomic.Pointer[func()] // work that the writer must do between two writes, or nil

	removeMu sync.Mutex // serializes deletions, and guards removing
	removing *segment   // a segment that has left the table, but whose file may still exist
	shrinker shrinker

	mu      sync.Mutex // guards advancing written and synced, and the fields below
	ended   bool       // the log has failed or stopped
	waiters []syncWaiter
	failure atomic.Pointer[error]
	done    chan struct{} // closed when ended
	group   sync.WaitGroup

	unsynced bound
	stats    counters
}

// appendState is the state that only the appender uses. The journal lock guards it.
type appendState struct {
	head     uint64 // the position of the next record
	ringHead uint64 // the ring position of head
	epoch    uint32
	leaseMs  int64 // the clocks of the last record
	wallMs   int64
	last     uint64 // the position of the last record; 0 if there is none
	lastCRC  uint32
	quiet    bool
	closed   bool
	scratch  [codec.HeaderBytes]byte
}

const noQuiet = ^uint64(0)

// Open locks the data directory, recovers the log, and calls replay for each record in log order, starting where
// Options.Begin says. It appends nothing. Besides I/O errors, it returns:
//
//   - a *DamageError if durable data is damaged;
//   - a *LockedError if another broker has locked the directory;
//   - an *AnchorError if the log does not match the result of Options.Begin;
//   - a *VersionError if a newer release wrote the directory.
func Open(o Options, replay func(Record) error) (*Log, error) {
	began := time.Now()
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	o.FS = Tolerant(o.FS, o.Logger)
	l := &Log{
		o:         o,
		dir:       filepath.Join(o.Dir, logDirName),
		openFiles: openSegments{limit: o.OpenSegments},
		feeders:   map[uint64]feeder{},
		wake:      newSignal(),
		progress:  newSignal(), syncSoon: newSignal(), syncNow: newSignal(),
		fillRing: newSignal(), prepare: newSignal(), spaceFreed: newSignal(),
		done: make(chan struct{}), flushing: make(chan struct{}, 1),
	}
	l.lazyTimer = time.AfterFunc(time.Hour, l.flushLazy)
	l.lazyTimer.Stop()
	l.linger.sleep = sleepBriefly
	l.segments.Store(&segmentTable{})
	l.quietFrom.Store(noQuiet)
	if err := l.open(replay); err != nil {
		l.release()
		return nil, err
	}
	l.recovery.Duration = time.Since(began)
	l.recovery.log(o.Logger, o.Replicated)
	return l, nil
}

func (l *Log) open(replay func(Record) error) error {
	if err := l.o.FS.MkdirAll(l.dir); err != nil {
		return fmt.Errorf("mmaplog: %w", err)
	}
	lock, err := l.o.FS.Lock(filepath.Join(l.o.Dir, lockName))
	if err != nil {
		if locked, ok := errors.AsType[*LockedError](err); ok {
			locked.Dir = l.o.Dir
		}
		return fmt.Errorf("mmaplog: %w", err)
	}
	l.lock = lock
	l.traits = findTraits(l.o.FS, l.dir)
	if err := l.reserve.open(l.o.FS, l.o.Dir); err != nil {
		return err
	}
	if err := l.recover(replay); err != nil {
		return err
	}
	if l.recovery.Fresh {
		if err := l.syncNewDirectories(); err != nil {
			return err
		}
	}
	if err := l.chooseIO(); err != nil {
		return err
	}
	if l.ring, err = newRing(l.o.RingBytes); err != nil {
		return err
	}
	// Readers may still use the ring after Close, so it is unmapped only when the Log is unreachable.
	runtime.AddCleanup(l, func(region mmap.MMap) { region.Unmap() }, l.ring.region)
	l.sizeRing()

	end := l.recovery.End
	l.endAtOpen = end
	l.appender.head = end // recover has set the other fields
	l.ringDeltas[l.deltaSlot(l.geo.segment(end))].Store(end)
	l.appended.Store(end)
	l.written.Store(end)
	l.synced.Store(end)
	l.unsynced.init(l.o)
	return nil
}

// syncNewDirectories makes the names of a new data directory and of its log subdirectory durable.
func (l *Log) syncNewDirectories() error {
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return fmt.Errorf("mmaplog: %w", err)
	}
	// The broker may have no permission to open the parent.
	if err := l.o.FS.SyncDir(filepath.Dir(l.o.Dir)); err != nil && !errors.Is(err, os.ErrPermission) {
		return fmt.Errorf("mmaplog: %w", err)
	}
	return nil
}

// sizeRing computes how much of the ring to reserve for the log's own records, and sizes ringDeltas for the number of
// segments that the ring can span. Two consecutive segments together hold at least one segment's worth of records,
// because the first ended only when a record of the second did not fit.
func (l *Log) sizeRing() {
	crossings := 2*(uint64(l.o.RingBytes)/(l.geo.segmentBytes-3*endBytes)+1) + 1
	l.slack = (crossings + 2) * endBytes
	if l.o.Replicated {
		l.slack += SpareBytes
	}
	n := uint64(1)
	for n < 2*crossings+4 {
		n *= 2
	}
	l.ringDeltas = make([]atomic.Uint64, n)
}

// Start begins an epoch and enables appends. It appends the EPOCH record, and returns when that record is durable.
// epoch must be above Recovery().LastEpoch, and leaseMs must not be below Recovery().LastLeaseMs.
func (l *Log) Start(epoch uint32, leaseMs, wallMs int64) error {
	r := &l.recovery
	switch {
	case l.started:
		return errors.New("mmaplog: the log is already started")
	case epoch <= r.LastEpoch:
		return fmt.Errorf("mmaplog: epoch %d is not above %d, the last one in the log", epoch, r.LastEpoch)
	case leaseMs < r.LastLeaseMs:
		return fmt.Errorf("mmaplog: lease clock %d ms is behind %d ms, where the log ends", leaseMs, r.LastLeaseMs)
	}
	if err := l.startWriting(); err != nil {
		return err
	}
	l.SetEpoch(epoch)
	h := codec.Header{Type: codec.TypeEpoch, LeaseMs: leaseMs, WallMs: wallMs}
	l.Append(&h, nil, nil, 0)
	l.Kick()
	if err := l.Sync(); err != nil {
		return err
	}
	l.ready.Store(true)
	return nil
}

// startWriting opens the last segments for writing and starts the log's goroutines.
func (l *Log) startWriting() error {
	if err := l.upgradeNext(); err != nil {
		return err
	}
	if err := l.openTail(); err != nil {
		return err
	}
	if err := l.prepareUpgrade(); err != nil {
		return err
	}
	for index := range l.feeders { // RecreateSegment can save a deleted file only if it is open for reading
		if o := l.tryOpenAt(l.geo.base(index)); o != nil {
			o.release()
		}
	}
	l.started = true
	l.ring.fill(0, l.ring.ahead)
	l.run("writer", l.runWriter)
	l.run("flusher", l.runFlusher)
	l.run("preallocator", l.runPreallocator)
	l.run("ring filler", l.runRingFiller)
	return nil
}

// run starts one of the log's goroutines. A panic in any of them ends the process.
func (l *Log) run(name string, loop func()) {
	l.group.Go(func() {
		loop()
		l.o.Logger.Debug("log goroutine ended", slog.String("loop", name))
	})
}

// Recovery returns what Open found and did.
func (l *Log) Recovery() Recovery { return l.recovery }

// First returns the position of the oldest record that has not been deleted, or where the first record will be.
func (l *Log) First() uint64 { return l.geo.first(l.segments.Load().first) }

// Traits returns the traits of the log's file system.
func (l *Log) Traits() Traits { return l.traits }

// Appended returns the end of the appended records.
func (l *Log) Appended() uint64 { return l.appended.Load() }

// Written returns the position below which the log survives a crash of the process.
func (l *Log) Written() uint64 { return l.written.Load() }

// Synced returns the position below which the log survives a power loss.
func (l *Log) Synced() uint64 { return l.synced.Load() }

// Committed returns the position below which records may be revealed to clients: Synced under SyncAlways, and Written
// otherwise.
func (l *Log) Committed() uint64 {
	if l.o.Policy == SyncAlways {
		return l.synced.Load()
	}
	return l.written.Load()
}

// CommitTarget returns a position that Committed will reach without a further append or request. It is less than
// Appended only while the log ends with quiet or lazy records under SyncAlways.
func (l *Log) CommitTarget() uint64 {
	if l.o.Policy == SyncAlways {
		return l.flushWanted()
	}
	return l.appended.Load()
}

// Err returns the storage error that ended the log, or nil. No position advances after such an error.
func (l *Log) Err() error {
	if p := l.failure.Load(); p != nil {
		return *p
	}
	return nil
}

// ErrClosed is returned by calls after Close or Abort.
var ErrClosed = errors.New("mmaplog: the log is closed")

// Sync waits until everything that was appended so far is durable.
func (l *Log) Sync() error { return l.SyncTo(context.Background(), l.Appended()) }

// SyncTo waits until everything below pos is durable. pos must not be beyond Appended.
func (l *Log) SyncTo(ctx context.Context, pos uint64) error {
	wait := l.await(pos)
	l.demandSync(pos)
	l.wakeWriter()
	select {
	case err := <-wait:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Close flushes the log, appends a CLEAN_STOP record, and closes the files. Nothing may be appended during or after the
// call, and reads of records that have left the ring return ErrClosed. If the disk is full or the log has failed, Close
// ends the log without that record and returns the cause.
func (l *Log) Close() error {
	var err error
	if l.started {
		l.closing.Store(true)
		// Flush first, so that the promise of the CLEAN_STOP record covers all earlier records. The next recovery then
		// has only that record to rewrite.
		if err = l.Sync(); err == nil {
			l.appendCleanStop()
			err = l.Sync()
		} else if IsShortage(err) && l.Err() == nil {
			l.SyncTo(context.Background(), l.writableEnd()) // flush what fits into the existing segments
		}
	}
	l.stop()
	return errors.Join(err, l.release())
}

func (l *Log) appendCleanStop() {
	if l.o.Replicated {
		return // the other nodes have another record at this position
	}
	if l.full.Load() && !l.geo.fits(l.appender.head, codec.HeaderBytes) {
		return // the record would need a new segment, and the disk is full
	}
	h := codec.Header{Type: codec.TypeCleanStop, LeaseMs: l.appender.leaseMs, WallMs: l.appender.wallMs}
	l.appendRecord(&h, nil, nil, 0)
	l.publishAppended(false)
}

// Abort ends the log as if the process had been killed: written bytes remain, and nothing more is written. It is for
// tests.
func (l *Log) Abort() {
	l.stop()
	l.release()
}

// stop ends the log and waits for its goroutines to exit.
func (l *Log) stop() {
	l.end(ErrClosed, nil)
	l.group.Wait()
	l.lazyTimer.Stop()
	l.appender.closed = true
}

// release closes all files and unlocks the directory. The goroutines must have exited.
func (l *Log) release() error {
	l.removeMu.Lock() // a deletion in progress still needs the directory lock
	defer l.removeMu.Unlock()
	l.shrinker.freeAll()
	var errs []error
	l.segMu.Lock()
	for _, f := range l.feeders {
		errs = append(errs, f.close())
	}
	l.feeders = nil
	table := l.segments.Load()
	l.segments.Store(&segmentTable{first: table.first})
	l.segMu.Unlock()
	for _, s := range table.list {
		l.openFiles.remove(s)
	}
	if l.lock != nil {
		errs = append(errs, l.lock.Close())
		l.lock = nil
	}
	return errors.Join(errs...)
}
