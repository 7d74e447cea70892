// Package consumequeue is the queue index. It maps a queue and an offset to an [Entry]: the position and size of the
// message's record in the log, and the fields that the broker needs before it reads the record.
//
// The entries are stored with checksums in sparse files (docs/reference/file-formats.md). The main purpose of this
// package is to ensure that code under the journal lock never waits for those files. Such code uses only blocks of 4 KiB
// in memory. It exchanges work with three background goroutines through lists, and collects their results in
// [Index.Poll]:
//
//   - The writer stores blocks in files. Appends go to a queue's tail block. The tail is handed over to the writer when
//     it is full, or when it has been idle for a second and the tails exceed [Options.TailBytes]. The stored block then
//     stays in the cache while there is room.
//   - The loader reads the blocks that were looked up and are not in memory.
//   - The file remover (sweeper in identifiers) deletes obsolete files.
//
// Any goroutine may call Read, Search, Repair, Sync, Kick and Stats, but not under the journal lock. The first four may
// block.
//
// # Invariants
//
//   - The index is derived from the log, so recovery can rebuild whatever is missing.
//   - A queue's Begin and End never decrease.
//   - An appended entry stays in memory until it is in its file. It is durable after the next [Index.Sync].
//
// # Errors
//
// A failed write (for example, on a full disk) or load is logged, counted and retried indefinitely with a growing
// back-off. Unwritten blocks stay in memory, so no entry is lost. [Index.DirtyFree] falls meanwhile, which makes the
// broker hold back sends.
//
// Entries without a matching checksum count as lost, and so do those in an unreadable part of a file. If a write
// to an unreadable part fails, or the flush of any file fails, the file is recreated from its readable parts.
//
// [Index.FinishRecovery] detects lost entries as far as it can do so cheaply. The others are detected when they are
// read. The index then calls [Options.OnHole], and the broker rebuilds the entries from the log and passes them to
// [Index.Repair].
//
// # Locks
//
// The journal lock is locked before Index.mu, and the background goroutines never take it. Index.mu is held only to
// copy a block or to change lists, and never during a system call, so code under the journal lock can wait for it.
//
// Index.mu is never held together with a lock of files. files.replacing is locked after files.storeMu and before
// files.readMu, and those two are never held together.
package consumequeue

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// idleMs is the time without an append after which a tail may be closed.
	idleMs = 1000
	// clockStepMs is the resolution of Index.clockMs.
	clockStepMs = 250
	// maxTailsPerTick limits the tails that one Tick closes. doneBatch is the number of finished handovers that one
	// Poll collects, unless a quarter of the backlog is more. The remainder waits for the next call.
	maxTailsPerTick = 2048
	doneBatch       = 512
	// When the free list shrinks to reclaimThreshold blocks, takeFree evicts idle blocks that exceed the cache. When it
	// shrinks to growThreshold, the writer allocates more blocks.
	reclaimThreshold = chunkBlocks * 3 / 4
	growThreshold    = chunkBlocks / 2
)

// Options configure an index. A zero field selects its default.
type Options struct {
	Dir string // created if it is missing

	CacheBytes int // memory for cached blocks that are already stored (default 24 MiB)
	DirtyBytes int // memory for blocks that wait for the writer; see DirtyFree (default 64 MiB)
	// TailBytes is the memory for tail blocks above which idle tails are closed (default 64 MiB). Appends are fastest
	// if it has room for one block per queue.
	TailBytes    int
	MaxOpenFiles int // half for writing and half for reading (default 256)

	// OnLoad is called by a background goroutine when requested blocks have been loaded or DirtyFree has grown after it
	// was low, and by Repair. The broker should then call Poll under the journal lock, and retry the operations that
	// had to wait. OnLoad must not block or take the journal lock.
	OnLoad func()
	// OnFail is called if a background goroutine panics, after which the index is unusable. Failed writes and loads are
	// not reported here; they are logged, counted and retried.
	OnFail func(error)
	// OnHole is called whenever an entry in [Begin, End) is found to be missing from its file (see Repair). The loader
	// calls it before the block becomes visible, and Read and Search call it on their caller's goroutine. It must not
	// block or take the journal lock.
	OnHole func(topic uint32, queue uint16, offset uint64)

	// Place returns the log position by which Search orders an entry. The default is Entry.Position.
	Place func(Entry) uint64

	// ReadAt reads entries and their checksums from a file after recovery. The default is os.File.ReadAt.
	ReadAt func(f *os.File, b []byte, off int64) (int, error)

	// MayMap reports whether the entries of busy queues may now be written through memory mappings, which allocate up to
	// 72 KiB ahead in each file. It is called before each such write, and must not block or take the journal lock. Nothing
	// is mapped if MayMap is nil, on systems other than Linux, or in files that do not come from the function OpenFile.
	MayMap func() bool

	Logger *slog.Logger // nil disables logging

	// The remaining fields are for tests.
	OpenFile func(path string, size int64) (File, error) // the default is OpenFile
	after    func(time.Duration) <-chan time.Time
}

// Index is the index of all queues. The package comment explains which methods need the journal lock.
type Index struct {
	opt         Options
	log         *slog.Logger
	files       *files
	cacheBlocks int // capacity of the cache, for idle and loading blocks
	maxLoads    int // limit on the blocks that are loading

	// The journal lock guards these fields.
	clockMs   int64  // the time passed to Tick, updated in steps of at least clockStepMs
	pollCount uint64 // calls of Poll; a block that was looked up since the last one may still be in use
	tails     queueList
	ring      ring
	loading   int                 // blocks whose load was requested and has not been collected
	topics    map[uint32][]*Queue // the queues of each topic
	nextID    uint64

	lastRecovered *Queue // caches the queue of the last call of Recover

	dirty       atomic.Int64  // bytes of blocks that were handed over and are not stored yet
	notifyDirty atomic.Bool   // DirtyFree was low, so the writer must call OnLoad when it grows
	inbox       atomic.Int32  // len(done) + len(loaded) + len(repairs)
	wakes       atomic.Uint32 // the goroutines that Kick must wake: bit wakeWriter and so on
	signal      [wakeCount]chan struct{}
	stats       counters

	mu        sync.Mutex
	queues    map[queueKey]*Queue // changed under both mu and the journal lock; read under either
	all       []*Queue            // nil in the slots of dropped queues
	freeSlots []int               // indexes of the nil slots in all
	table     table
	free      []*Block
	chunks    int
	// These lists pass work between goroutines.
	pending  []handOver // waiting for the writer
	done     []handOver // stored, waiting for Poll
	requests []*Block   // waiting for the loader
	loaded   []*Block   // loaded, waiting for Poll
	repairs  []repair   // stored by Repair, waiting for Poll
	drops    []uint32   // deleted topics, waiting for the sweeper
	toSweep  []*Queue   // queues whose Begin has passed the end of a file, waiting for the sweeper
	sweeping bool       // the sweeper is processing work that it took from the lists
	// Sync waits on these fields for the writer.
	lastHandOver uint64     // number of the latest handover
	stored       uint64     // all handovers up to this number are in files
	passesBegun  uint64     // passes that the writer has started; a pass tries every unstored handover once
	passesEnded  uint64     // passes that have ended
	failure      error      // error of the writer's latest pass, or nil
	panicErr     error      // set when a background goroutine panics
	progress     *sync.Cond // signals changes of the fields above
	// retryNow tells the writer to retry failed writes without waiting for its back-off.
	retryNow bool

	stop    chan struct{} // closed by Close and Abort
	stopped bool          // set by Close and Abort, under mu
	started bool
	wg      sync.WaitGroup
}

type queueKey struct {
	topic uint32
	queue uint16
}

// handOver asks the writer to store the entries [from, to) of a block. Those entries no longer change.
type handOver struct {
	queue    *Queue
	block    *Block
	from, to uint64
	number   uint64 // sequence number, starting at 1
}

const (
	wakeWriter = iota
	wakeLoader
	wakeSweeper
	wakeCount
)

// Open creates an index for the files in o.Dir. The caller must then recover it with Recover and FinishRecovery, and
// call Start.
func Open(o Options) (*Index, error) {
	if o.Dir == "" {
		return nil, errors.New("consumequeue: no directory")
	}
	o.CacheBytes = cmp.Or(o.CacheBytes, 24<<20)
	o.DirtyBytes = cmp.Or(o.DirtyBytes, 64<<20)
	o.TailBytes = cmp.Or(o.TailBytes, 64<<20)
	o.MaxOpenFiles = cmp.Or(o.MaxOpenFiles, 256)
	if o.CacheBytes < 0 || o.DirtyBytes < 0 || o.TailBytes < 0 || o.MaxOpenFiles < 0 {
		return nil, fmt.Errorf("consumequeue: negative limit: cache %d, dirty %d, tails %d, files %d", o.CacheBytes, o.DirtyBytes, o.TailBytes, o.MaxOpenFiles)
	}
	if o.OnLoad == nil {
		o.OnLoad = func() {}
	}
	if o.OnFail == nil {
		o.OnFail = func(error) {}
	}
	if o.OnHole == nil {
		o.OnHole = func(uint32, uint16, uint64) {}
	}
	if o.Place == nil {
		o.Place = func(e Entry) uint64 { return e.Position }
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.OpenFile == nil {
		o.OpenFile = OpenFile
	}
	if o.ReadAt == nil {
		o.ReadAt = (*os.File).ReadAt
	}
	if o.after == nil {
		o.after = time.After
	}
	fs, err := openFiles(&o)
	if err != nil {
		return nil, err
	}
	x := &Index{
		opt:         o,
		log:         o.Logger,
		files:       fs,
		cacheBlocks: max(o.CacheBytes/BlockBytes, 2),
		topics:      map[uint32][]*Queue{},
		queues:      map[queueKey]*Queue{},
		table:       newTable((o.CacheBytes + o.DirtyBytes) / BlockBytes),
		stop:        make(chan struct{}),
	}
	x.maxLoads = min(max(x.cacheBlocks/2, 1), 1024)
	x.progress = sync.NewCond(&x.mu)
	for i := range x.signal {
		x.signal[i] = make(chan struct{}, 1)
	}
	x.addFree(newChunk())
	return x, nil
}

// Start starts the background goroutines. Call it after recovery.
func (x *Index) Start() {
	x.started = true
	x.wg.Add(3)
	go x.writeLoop()
	go x.loadLoop()
	go x.sweepLoop()
}

// Close stores and flushes all entries, and stops the background goroutines. Code under the journal lock must have
// stopped using the index. If Close fails, the next recovery rebuilds the entries that it could not store.
func (x *Index) Close() error {
	var err error
	if x.started {
		err = x.Sync()
	}
	x.Abort()
	return err
}

// Abort stops the background goroutines and closes the files, without storing the remaining entries.
func (x *Index) Abort() {
	x.mu.Lock()
	already := x.stopped
	x.stopped = true
	x.progress.Broadcast()
	x.mu.Unlock()
	if already {
		return
	}
	close(x.stop)
	x.wg.Wait()
	x.files.close()
}

// Kick wakes the background goroutines that were given work under the journal lock. Call it after every release of that
// lock.
func (x *Index) Kick() {
	if x.wakes.Load() == 0 {
		return
	}
	bits := x.wakes.Swap(0)
	for i := range x.signal {
		if bits&(1<<i) != 0 {
			x.wake(i)
		}
	}
}

func (x *Index) wake(goroutine int) {
	select {
	case x.signal[goroutine] <- struct{}{}:
	default:
	}
}

// DirtyFree returns how many more bytes of entries may be appended before the writer must catch up. Exceeding the limit
// slightly is harmless, because the entries stay in memory. If the result is less than half of Options.DirtyBytes, the
// index calls OnLoad when it has grown.
func (x *Index) DirtyFree() int {
	free := x.opt.DirtyBytes - int(x.dirty.Load())
	if free < x.opt.DirtyBytes/2 {
		x.notifyDirty.Store(true)
		// Check again. If the writer caught up before the flag was set, it will not call OnLoad.
		free = x.opt.DirtyBytes - int(x.dirty.Load())
	}
	return free
}
