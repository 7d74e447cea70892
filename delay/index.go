// Package delay tracks delayed messages, which enter their queues at a later time. A Table, which is part of the
// broker's state, knows which messages are pending: neither delivered to their queue nor recalled yet. An Index orders
// them by due time. The Index is derived from the log, and most of it is on disk.
//
// # The index
//
// The Index is a priority queue. New entries go into a heap in memory, which a search turns into a sorted slice
// (memoryQueue). When the heap grows too large, the entries that are not due soon are written to a run, which is a file
// sorted by due time. The next entry is the earliest among the top of the heap and the next entry of each run. When there
// are too many runs, some are merged. Ten million entries thus take about 40 files, and a few KiB of memory per file. A
// file that was searched also takes 16 bytes per block (searchCache).
//
// The entry of a recalled message stays until it is due, or until pruning or a merge removes it (prune.go). The caller
// must therefore ask the Table whether each entry that it takes is still pending. Duplicates are thus harmless, and
// only a missing entry loses a message. These invariants prevent that:
//
//   - Every entry is in the heap, in a run, or taken. A taken entry stays in the index until Done, and can be taken
//     again after GiveBack.
//   - The broker calls Done only when the record that ends the message is durable, because the files may omit the entry
//     from then on.
//   - When Sync returns, every entry that was added before the call and is not done is in a durable file that the
//     manifest lists. A snapshot of the state is published only after a Sync. Later entries are replayed from the log.
//   - A run is read from memory until its file is completely written. The next Sync flushes the file and lists it in
//     the manifest.
//   - The manifest names the point in the log for which it is valid (Anchor). The files contain every entry that was
//     added below that point, unless a durable record below that point ended it. The files are unusable if the log does
//     not contain that point, or if the replay starts after it.
//
// If files are missing, are damaged or belong to another log, Missing reports it. The broker then repairs the index by
// adding all pending messages again from the log (Index.Mend).
//
// # Locks
//
// Locks are acquired in this order:
//
//   - Index.mergeMu is held for the whole of a merge.
//   - Index.filesMu is held while files are written or removed, except while a merge writes its output (merge.go).
//   - Index.mu guards the heaps and runs. It may be held while a block is read from disk, but never during a write.
//   - The journal lock. Options.Anchor and Options.Pending acquire it while the locks above may be held.
//   - Index.inboxMu guards newly added entries, and is held only for a few instructions.
//
// Code that holds the journal lock may therefore call only Add and the methods that take no lock. The Table has no lock
// of its own and is guarded by the journal lock.
package delay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/internal/system/longlock"
	"github.com/leasemq/leasemq/mmaplog"
)

// Options configure an Index. Only Dir is required.
type Options struct {
	Dir string // created if it does not exist; the index owns everything in it
	// MemoryEntries is the number of entries of one kind above which the heap is written to a run. The default is 32 Ki
	// entries (1.8 MiB).
	MemoryEntries int
	// MaxRuns is the number of runs of one kind above which some are merged. The default is 96.
	MaxRuns int
	FS      mmaplog.FS // nil means the operating system's file system
	Logger  *slog.Logger
	// Pending sets keep[i] to whether the message numbers[i] is still pending. Merging and pruning remove the other
	// entries. Pending may take the journal lock, but must not call the index. If it is nil, all entries are kept.
	Pending func(numbers []uint64, keep []bool)
	// Live returns the number of pending messages, from which the index learns when pruning is due. It may take the
	// journal lock. If Live is nil or known is false, nothing is pruned.
	Live func() (messages uint64, known bool)
	// OnRoom is called when Room changes from false to true. It must not block or call the index.
	OnRoom func()
	// Fits returns an error if files that are valid for the given point in the log cannot be used. If Fits is nil, any
	// point is accepted.
	Fits func(Anchor) error
	// Anchor returns the current end of the log. The entries of all earlier records must have been added. Anchor may be
	// nil if there is no log.
	Anchor func() Anchor
	// Durable blocks until the log is durable up to a position.
	Durable func(ctx context.Context, position uint64) error
}

// Index orders the entries of delayed messages by due time, with one priority queue per Kind. Any goroutine may call
// its methods.
type Index struct {
	o Options

	inboxMu  sync.Mutex
	queued   [Kinds][]Entry // added, but not yet moved to a heap; guarded by inboxMu
	inMemory atomic.Int64   // entries of all kinds that are in memory

	mu    sync.Mutex
	kinds [Kinds]kindQueue
	raw   []byte // buffer for reading blocks
	dirty bool   // memory holds entries that the tail files lack

	deadAfterPrune uint64 // the lowest estimate of the dead entries since the last pruning; guarded by mu

	gap atomic.Pointer[gap] // why entries may be missing, or nil if the index is complete

	writing, merging atomic.Bool           // whether MakeRoom, or a merge, is running
	lastStats        atomic.Pointer[Stats] // the result for Glance

	mergeMu  longlock.Mutex // held for the whole of a merge
	filesMu  longlock.Mutex // held while files are written or removed; guards the fields below
	nextID   uint64
	tails    [Kinds]*tail
	obsolete []uint64 // ids of files to delete once the manifest no longer lists them
	// No manifest lists a file whose id is firstUnlistedID or higher.
	firstUnlistedID uint64

	manifest    []byte         // contents of the manifest as last written
	tailEntries [Kinds][]Entry // Sync's copy of the entries in memory; the buffers are reused

	stats struct{ written, merged, damaged atomic.Uint64 }
}

// kindQueue is the priority queue for the entries of one Kind. Index.mu guards all fields except the atomic ones.
type kindQueue struct {
	memory memoryQueue
	runs   []*run
	taken  []takenEntry
	nowMs  int64 // the time passed to the latest Take
	// nextDue is the earliest due time in the heap and the runs, as of the last updateNextDue. queuedDue is the
	// earliest due time in Index.queued.
	nextDue, queuedDue atomic.Int64

	// These buffers are reused, so that a steady stream of entries creates no garbage.
	spareQueued []Entry // the next Index.queued
	spareHeap   heap    // the next heap
}

// takenEntry is an entry that Take has returned and that is not done yet. run is nil if the entry came from the heap.
type takenEntry struct {
	Entry
	run   *run
	after uint64 // value of run.next just after the entry was taken
}

const never = math.MaxInt64

// Open opens the index in o.Dir. If files are missing, are damaged or do not fit the log, Open deletes them and returns
// an empty index whose Missing method gives the reason.
func Open(o Options) (*Index, error) {
	if o.MemoryEntries <= 0 {
		o.MemoryEntries = 32 << 10
	}
	if o.MaxRuns <= 0 {
		o.MaxRuns = 96
	}
	if o.FS == nil {
		o.FS = mmaplog.OS
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Pending == nil {
		o.Pending = func(_ []uint64, keep []bool) {
			for i := range keep {
				keep[i] = true
			}
		}
	}
	if o.Live == nil {
		o.Live = func() (uint64, bool) { return 0, false }
	}
	if o.OnRoom == nil {
		o.OnRoom = func() {}
	}
	if o.Fits == nil {
		o.Fits = func(Anchor) error { return nil }
	}
	if o.Anchor == nil {
		o.Anchor = func() Anchor { return Anchor{Position: 1} } // a zero Anchor would mark the index as incomplete
	}
	if o.Durable == nil {
		o.Durable = func(context.Context, uint64) error { return nil }
	}
	x := &Index{o: o, nextID: 1}
	x.clearMemory()
	if err := o.FS.MkdirAll(o.Dir); err != nil {
		return nil, err
	}
	if err := o.FS.SyncDir(filepath.Dir(o.Dir)); err != nil {
		return nil, err
	}
	if err := x.load(); err != nil {
		x.Miss(err)
		if err := x.reset(); err != nil {
			return nil, err
		}
	}
	return x, nil
}

// clearMemory discards all entries in memory and closes all files.
func (x *Index) clearMemory() {
	for kind := range x.kinds {
		for _, r := range x.kinds[kind].runs {
			x.closeRun(r)
		}
		x.kinds[kind].memory, x.kinds[kind].runs, x.kinds[kind].taken = memoryQueue{}, nil, nil
		x.kinds[kind].nextDue.Store(never)
		x.kinds[kind].queuedDue.Store(never)
		x.queued[kind] = nil
		x.dropTail(x.tails[kind])
		x.tails[kind] = nil
	}
	x.obsolete, x.manifest, x.firstUnlistedID = nil, nil, 0
	x.inMemory.Store(0)
}

// load reads the manifest, opens the files that it lists, and deletes all other index files.
func (x *Index) load() error {
	names, err := x.o.FS.ReadDir(x.o.Dir)
	if err != nil {
		return err
	}
	anchor, files, err := x.readManifest()
	if err != nil {
		return err
	}
	if anchor == (Anchor{}) {
		return ErrNotSaved
	}
	if err := x.o.Fits(anchor); err != nil {
		return err
	}
	keep := map[string]bool{manifestName: true}
	for _, l := range files {
		keep[fileName(l.id)] = true
		x.nextID = max(x.nextID, l.id+1)
		r, err := openRun(x.o.FS, x.o.Dir, l)
		if err != nil {
			return err
		}
		x.kinds[l.kind].runs = append(x.kinds[l.kind].runs, r)
	}
	for _, name := range names {
		if isIndexFile(name) && !keep[name] {
			if err := x.o.FS.Remove(filepath.Join(x.o.Dir, name)); err != nil {
				return err
			}
		}
	}
	for kind := range x.kinds {
		x.updateNextDue(Kind(kind))
	}
	x.firstUnlistedID = x.nextID
	return nil
}

func (x *Index) readManifest() (a Anchor, files []manifestFile, err error) {
	f, err := x.o.FS.OpenFile(filepath.Join(x.o.Dir, manifestName), os.O_RDONLY, 0)
	if errors.Is(err, os.ErrNotExist) {
		return a, nil, ErrNotSaved
	} else if err != nil {
		return a, nil, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return a, nil, err
	}
	if size > 1<<20 {
		return a, nil, fmt.Errorf("the manifest is too large: %d bytes", size)
	}
	b := make([]byte, size)
	if _, err := f.ReadAt(b, 0); err != nil && !errors.Is(err, io.EOF) {
		return a, nil, err
	}
	return parseManifest(b)
}

// reset discards all entries and deletes all index files.
func (x *Index) reset() error {
	x.clearMemory()
	names, err := x.o.FS.ReadDir(x.o.Dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if isIndexFile(name) {
			if err := x.o.FS.Remove(filepath.Join(x.o.Dir, name)); err != nil {
				return err
			}
		}
	}
	return x.o.FS.SyncDir(x.o.Dir)
}

// Add adds entries of one kind. It never blocks for long, makes no system call and wakes no goroutine, so it may be
// called under the journal lock.
//
// earlier reports that an entry is due before the previous result of NextDue, so the caller should wake any goroutine
// that sleeps until that time. wakeWorker reports that many entries are waiting to be moved to the heap, so the caller
// should wake the goroutine that calls Work.
func (x *Index) Add(kind Kind, entries ...Entry) (earlier, wakeWorker bool) {
	l := &x.kinds[kind]
	x.inboxMu.Lock()
	defer x.inboxMu.Unlock()
	x.queued[kind] = append(x.queued[kind], entries...)
	x.inMemory.Add(int64(len(entries)))
	for i := range entries {
		if due := entries[i].Due; due < l.queuedDue.Load() {
			earlier = earlier || due < l.nextDue.Load()
			l.queuedDue.Store(due)
		}
	}
	return earlier, len(x.queued[kind]) >= wakeAtQueued
}

// wakeAtQueued is the number of queued entries at which Add asks the caller to wake the worker.
const wakeAtQueued = 8 << 10

// Room reports whether the number of entries in memory is below its limit. If it is not, Work frees memory by writing
// runs. Room takes no lock.
func (x *Index) Room() bool { return x.inMemory.Load() < x.memoryLimit() }

// memoryLimit returns the number of entries in memory at which Room becomes false.
func (x *Index) memoryLimit() int64 { return 8 * int64(x.o.MemoryEntries) }

// releaseMemory records that n entries have left memory, and calls OnRoom if that brings the total below the limit.
func (x *Index) releaseMemory(n int) {
	if left := x.inMemory.Add(-int64(n)); left < x.memoryLimit() && left+int64(n) >= x.memoryLimit() {
		x.o.OnRoom()
	}
}

// NextDue returns the due time of the earliest entry that is not taken. ok is false if there is none. It takes no lock.
func (x *Index) NextDue(kind Kind) (dueMs int64, ok bool) {
	l := &x.kinds[kind]
	dueMs = l.queuedDue.Load() // must be read before nextDue, because absorb moves the value there
	dueMs = min(dueMs, l.nextDue.Load())
	return dueMs, dueMs != never
}

// absorb moves the queued entries of a kind into the heap. The caller must hold mu.
func (x *Index) absorb(kind Kind) {
	l := &x.kinds[kind]
	x.inboxMu.Lock()
	queued := x.queued[kind]
	x.queued[kind] = l.spareQueued[:0]
	if len(queued) > 0 {
		l.nextDue.Store(min(l.nextDue.Load(), l.queuedDue.Load()))
		l.queuedDue.Store(never)
	}
	x.inboxMu.Unlock()
	for i := range queued {
		l.memory.heap.push(queued[i])
	}
	if len(queued) > 0 {
		x.dirty = true
	}
	if l.spareQueued = queued[:0]; cap(queued) > maxSpareQueued {
		l.spareQueued = nil
	}
}

// maxSpareQueued is the largest capacity of a buffer of queued entries that is kept for reuse.
const maxSpareQueued = 4 * wakeAtQueued

// earliest returns the earliest entry that is not taken, and the run that holds it. from is nil if the entry is in the
// heap. The caller must hold mu.
func (x *Index) earliest(kind Kind) (e Entry, from *run, ok bool) {
	l := &x.kinds[kind]
	if l.memory.len() > 0 {
		e, ok = l.memory.first(), true
	}
	for _, r := range l.runs {
		if y, there := x.peek(r); there && (!ok || byDue(y, e) < 0) {
			e, from, ok = y, r, true
		}
	}
	return e, from, ok
}

// updateNextDue recomputes the earliest due time of a kind for NextDue. The caller must hold mu.
func (x *Index) updateNextDue(kind Kind) {
	next := int64(never)
	if e, _, ok := x.earliest(kind); ok {
		next = e.Due
	}
	x.kinds[kind].nextDue.Store(next)
}

// Take appends to dst up to limit entries that are due at nowMs, in order of due time. They remain taken until Done or
// GiveBack. Take may read from disk. It skips blocks that cannot be read, which Missing then reports.
func (x *Index) Take(kind Kind, nowMs int64, limit int, dst []Entry) []Entry {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.absorb(kind)
	l := &x.kinds[kind]
	l.nowMs = nowMs
	if l.nextDue.Load() > nowMs {
		return dst
	}
	defer x.updateNextDue(kind)
	for n := 0; n < limit; n++ {
		e, from, ok := x.earliest(kind)
		if !ok || e.Due > nowMs {
			break
		}
		t := takenEntry{Entry: e}
		if from == nil {
			l.memory.pop()
		} else {
			from.next++
			from.taken++
			t.run, t.after = from, from.next
		}
		l.taken = append(l.taken, t)
		dst = append(dst, e)
	}
	return dst
}

// Done removes the n entries that were taken first. The records that end their messages must be durable.
func (x *Index) Done(kind Kind, n int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	l, left := &x.kinds[kind], 0
	for i := range l.taken[:n] {
		if t := &l.taken[i]; t.run != nil {
			t.run.done = max(t.run.done, t.after)
			t.run.taken--
		} else {
			left++
		}
	}
	x.releaseMemory(left)
	l.taken = append(l.taken[:0], l.taken[n:]...)
}

// GiveBack returns all taken entries that are not done to the queue, so that Take returns them again.
func (x *Index) GiveBack(kind Kind) {
	x.mu.Lock()
	defer x.mu.Unlock()
	l := &x.kinds[kind]
	for i := range l.taken {
		if t := &l.taken[i]; t.run != nil {
			t.run.next, t.run.taken = t.run.done, 0
		} else {
			l.memory.heap.push(t.Entry)
		}
	}
	l.taken = l.taken[:0]
	x.updateNextDue(kind)
}

// Stats describes the size and activity of an Index.
type Stats struct {
	Memory                   int // entries in memory, including those taken from the heap
	Runs                     int
	RunEntries               uint64 // entries in runs that are not done
	RunBytes                 uint64 // total size of the run files
	Written, Merged, Damaged uint64 // runs written, runs merged, and damaged blocks found
}

// Glance returns the Stats as of the last call to WorkDue, except that Memory is current. It takes no lock.
func (x *Index) Glance() (s Stats) {
	if last := x.lastStats.Load(); last != nil {
		s = *last
	}
	s.Memory = int(x.inMemory.Load())
	return s
}

// Stats returns the current statistics.
func (x *Index) Stats() Stats {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.statsLocked()
}

// statsLocked computes the current statistics. The caller must hold mu.
func (x *Index) statsLocked() (s Stats) {
	s.Memory = int(x.inMemory.Load())
	for kind := range x.kinds {
		for _, r := range x.kinds[kind].runs {
			s.Runs++
			s.RunEntries += r.entries - r.consumed()
			if r.file != nil {
				s.RunBytes += uint64(r.bytes())
			}
		}
	}
	s.Written, s.Merged, s.Damaged = x.stats.written.Load(), x.stats.merged.Load(), x.stats.damaged.Load()
	return s
}

// Close waits for a running merge and closes the files. It writes nothing: entries that were added since the last Sync
// are replayed from the log.
func (x *Index) Close() {
	x.mergeMu.Lock() // a running merge would add a run after Close
	defer x.mergeMu.Unlock()
	x.filesMu.Lock()
	defer x.filesMu.Unlock()
	x.mu.Lock()
	defer x.mu.Unlock()
	for kind := range x.kinds {
		for _, r := range x.kinds[kind].runs {
			x.closeRun(r)
		}
		x.kinds[kind].runs = nil
		x.dropTail(x.tails[kind])
		x.tails[kind] = nil
	}
}

// closeRun marks r as removed and closes its file. If the run still has readers, releaseSources closes the file after
// the last one. The caller must hold mu.
func (x *Index) closeRun(r *run) {
	r.removed = true
	if r.readers == 0 && r.file != nil {
		if err := r.file.Close(); err != nil {
			x.o.Logger.Warn("cannot close an index file of delayed messages", "error", err)
		}
		r.file = nil
	}
}
