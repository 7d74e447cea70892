// Package delay knows the messages that become visible later: which are pending (Table, a part of the broker's state), and by when they are due
// (Index, which is derived and lies mostly on the disk).
//
// # The index
//
// It is a priority queue. What was added lately is in memory, in a heap; when that becomes too much, what is far away is written as a *run*: a
// file of entries sorted by when they are due. What is due next is the least of the heap's first and each run's next. When there are many
// runs some are merged into one. So 10 million entries are some 40 files, of each of which a few KiB are in memory.
//
// Nothing is found by a search, and nothing is ever changed in place: a message that was recalled stays in the index until its time comes, or
// until its run is merged. Whoever takes an entry asks the Table whether it is pending. Therefore duplicates do no harm either. Only an entry
// that is missing would, so:
//
//  1. An entry is in the heap, in a run, or taken. What is taken stays in the index until it is Done, and comes again after GiveBack.
//  2. The broker calls Done when the record that ends the message is durable, not before: a file may then forget it.
//  3. After Sync everything that was added before it and is not Done is in files that are durable, and that the manifest lists. A
//     snapshot of the state is published behind a Sync; what came after it is replayed from the log.
//  4. What is being written is still read from memory until the file is whole. It is flushed by the next Sync, and in the manifest then.
//  5. The manifest has the place in the log for which it is right (Anchor): what was added by records below it is there, and what is not there
//     any more was ended by records below it, which are durable. Where the log does not have that place, or is replayed from behind
//     it, the files say nothing.
//
// If files are missing, damaged, or of another log, the log has it all: Missing says so, and the broker has everything added again that is
// pending (Mend).
//
// # Locks
//
// Add takes Index.inbox, which is held for some instructions: the broker's section may call it. Index.mu is held
// while entries are taken, which may read a block from the disk; never during writes. Index.filesMu is held by who
// writes files, before mu, but not while runs are merged: see merge.go. Options.Anchor is called under both, and
// takes the section: so the section may call only what takes neither.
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

	"github.com/leasemq/leasemq/mmaplog"
)

// Options configure an index. Only Dir must be set.
type Options struct {
	Dir string // made if missing; everything in it belongs to this package
	// MemoryEntries is how many entries of a kind stay in memory before the far ones are written: 32 Ki (1.8 MiB).
	MemoryEntries int
	// MaxRuns is how many runs of a kind there are before some are merged: 96.
	MaxRuns int
	FS      mmaplog.FS // nil: the real one
	Logger  *slog.Logger
	// Pending tells which numbers are still pending, in keep, which has a place for each; merging leaves out the others. nil: all are. No lock
	// of this package is held when it is called.
	Pending func(numbers []uint64, keep []bool)
	// OnRoom is told when there is room in memory that there was not (see Room). It must not block, and must not call the index.
	OnRoom func()
	// Fits tells whether an index will do that is right for a place in the log; the error says why not. nil: it will.
	Fits func(Anchor) error
	// Anchor is the end of the log: everything that it has below was added. nil: there is no log.
	Anchor func() Anchor
	// Durable returns when the log is durable up to a position.
	Durable func(ctx context.Context, position uint64) error
}

// Index is the index. Its methods may be called from any goroutine.
type Index struct {
	o Options

	inbox  sync.Mutex
	queued [Kinds][]Entry // added, and not yet in a lane
	room   atomic.Int64   // entries in memory, in all

	mu    sync.Mutex
	lanes [Kinds]lane
	raw   []byte // a buffer for blocks
	dirty bool   // the heaps have something that the tails lack

	gap atomic.Pointer[gap] // what is missing; nil: nothing

	writing, merging atomic.Bool           // somebody is at it
	seen             atomic.Pointer[Stats] // see Glance

	mergeMu sync.Mutex // held by a merge
	filesMu sync.Mutex // of who writes files; it guards the rest
	nextID  uint64
	tails   [Kinds]*tail
	doomed  []uint64 // files to be removed when the manifest does not list them
	// unlisted is the id from which on no file is in a manifest.
	unlisted uint64

	manifest []byte         // as it was written last
	memory   [Kinds][]Entry // used again by Sync

	stats struct{ written, merged, damaged atomic.Uint64 }
}

// lane is the entries of one kind. Guarded by Index.mu, but for next.
type lane struct {
	heap  heap
	runs  []*run
	taken []takenEntry
	nowMs int64 // when entries were taken last
	// next is when the first entry is due that is not taken, as of the last look; sooner the same of what was queued since.
	next, sooner atomic.Int64

	// Memory that is used again, so that a stream of entries leaves no garbage.
	queue []Entry // for Index.queued
	spare heap    // for the heap
}

// takenEntry is an entry that was taken, and from which run: nil if from the heap.
type takenEntry struct {
	Entry
	run   *run
	after uint64 // the run's cursor behind it
}

const never = math.MaxInt64

// Open opens an index. If the files are not all there, or are not what is needed, it is empty, without files, and Missing says why.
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
	if o.OnRoom == nil {
		o.OnRoom = func() {}
	}
	if o.Fits == nil {
		o.Fits = func(Anchor) error { return nil }
	}
	if o.Anchor == nil {
		o.Anchor = func() Anchor { return Anchor{Position: 1} } // any but 0, which says that something is missing
	}
	if o.Durable == nil {
		o.Durable = func(context.Context, uint64) error { return nil }
	}
	x := &Index{o: o, nextID: 1}
	x.forget()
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

// forget empties what is in memory.
func (x *Index) forget() {
	for kind := range x.lanes {
		for _, r := range x.lanes[kind].runs {
			x.drop(r)
		}
		x.lanes[kind].heap, x.lanes[kind].runs, x.lanes[kind].taken = nil, nil, nil
		x.lanes[kind].next.Store(never)
		x.lanes[kind].sooner.Store(never)
		x.queued[kind] = nil
		x.dropTail(x.tails[kind])
		x.tails[kind] = nil
	}
	x.doomed, x.manifest, x.unlisted = nil, nil, 0
	x.room.Store(0)
}

// load reads the manifest and opens what it lists. Other files are removed.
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
		return errUnanchored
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
		x.lanes[l.kind].runs = append(x.lanes[l.kind].runs, r)
	}
	for _, name := range names {
		if isOurs(name) && !keep[name] {
			if err := x.o.FS.Remove(filepath.Join(x.o.Dir, name)); err != nil {
				return err
			}
		}
	}
	for kind := range x.lanes {
		x.look(Kind(kind))
	}
	x.unlisted = x.nextID
	return nil
}

func (x *Index) readManifest() (a Anchor, files []listed, err error) {
	f, err := x.o.FS.OpenFile(filepath.Join(x.o.Dir, manifestName), os.O_RDONLY, 0)
	if err != nil {
		return a, nil, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return a, nil, err
	}
	if size > 1<<20 {
		return a, nil, fmt.Errorf("the manifest has %d bytes", size)
	}
	b := make([]byte, size)
	if _, err := f.ReadAt(b, 0); err != nil && !errors.Is(err, io.EOF) {
		return a, nil, err
	}
	return parseManifest(b)
}

// reset forgets everything and removes its files.
func (x *Index) reset() error {
	x.forget()
	names, err := x.o.FS.ReadDir(x.o.Dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if isOurs(name) {
			if err := x.o.FS.Remove(filepath.Join(x.o.Dir, name)); err != nil {
				return err
			}
		}
	}
	return x.o.FS.SyncDir(x.o.Dir)
}

// Add adds entries. first tells that one is due earlier than NextDue said before: whoever sleeps until then should be woken. It never blocks for
// long, makes no system call and wakes nobody. much tells that so much was added that whoever works should be woken: what is added is kept in a
// list until somebody does.
func (x *Index) Add(kind Kind, entries ...Entry) (first, much bool) {
	l := &x.lanes[kind]
	x.inbox.Lock()
	defer x.inbox.Unlock()
	x.queued[kind] = append(x.queued[kind], entries...)
	x.room.Add(int64(len(entries)))
	for i := range entries {
		if due := entries[i].Due; due < l.sooner.Load() {
			first = first || due < l.next.Load()
			l.sooner.Store(due)
		}
	}
	return first, len(x.queued[kind]) >= muchQueued
}

// muchQueued is how much is added, about, before it is moved.
const muchQueued = 8 << 10

// Room tells whether there is room in memory for more entries. When there is none Work makes some.
func (x *Index) Room() bool { return x.room.Load() < x.most() }

// most is how many entries there are in memory when there is no room for more.
func (x *Index) most() int64 { return 8 * int64(x.o.MemoryEntries) }

// makeRoom notes that n entries have left the memory.
func (x *Index) makeRoom(n int) {
	if left := x.room.Add(-int64(n)); left < x.most() && left+int64(n) >= x.most() {
		x.o.OnRoom()
	}
}

// NextDue is when the earliest entry is due that is not taken; ok is false if there is none. It takes no lock.
func (x *Index) NextDue(kind Kind) (dueMs int64, ok bool) {
	l := &x.lanes[kind]
	dueMs = l.sooner.Load() // before next: absorb moves it there
	dueMs = min(dueMs, l.next.Load())
	return dueMs, dueMs != never
}

// absorb moves what was added into the heap. It needs mu.
func (x *Index) absorb(kind Kind) {
	l := &x.lanes[kind]
	x.inbox.Lock()
	queued := x.queued[kind]
	x.queued[kind] = l.queue[:0]
	if len(queued) > 0 {
		l.next.Store(min(l.next.Load(), l.sooner.Load()))
		l.sooner.Store(never)
	}
	x.inbox.Unlock()
	for i := range queued {
		l.heap.push(queued[i])
	}
	if len(queued) > 0 {
		x.dirty = true
	}
	if l.queue = queued[:0]; cap(queued) > mostQueue {
		l.queue = nil
	}
}

// mostQueue is the capacity up to which a list of what was added is used again.
const mostQueue = 4 * muchQueued

// first is where the earliest entry is: in a run, or in the heap if that is nil. It needs mu.
func (x *Index) first(kind Kind) (e Entry, from *run, ok bool) {
	l := &x.lanes[kind]
	if len(l.heap) > 0 {
		e, ok = l.heap[0], true
	}
	for _, r := range l.runs {
		if y, there := x.peek(r); there && (!ok || byDue(y, e) < 0) {
			e, from, ok = y, r, true
		}
	}
	return e, from, ok
}

// look notes when the first entry is due. It needs mu.
func (x *Index) look(kind Kind) {
	next := int64(never)
	if e, _, ok := x.first(kind); ok {
		next = e.Due
	}
	x.lanes[kind].next.Store(next)
}

// Take adds up to most entries that are due at nowMs to dst, in the order in which they are due. They count as taken until Done or GiveBack. It may
// read the disk; what cannot be read is left out, and missing then.
func (x *Index) Take(kind Kind, nowMs int64, most int, dst []Entry) []Entry {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.absorb(kind)
	l := &x.lanes[kind]
	l.nowMs = nowMs
	if l.next.Load() > nowMs {
		return dst
	}
	defer x.look(kind)
	for n := 0; n < most; n++ {
		e, from, ok := x.first(kind)
		if !ok || e.Due > nowMs {
			break
		}
		t := takenEntry{Entry: e}
		if from == nil {
			l.heap.pop()
		} else {
			from.next++
			from.out++
			t.run, t.after = from, from.next
		}
		l.taken = append(l.taken, t)
		dst = append(dst, e)
	}
	return dst
}

// Done forgets the n entries that were taken first: the records that end them are durable.
func (x *Index) Done(kind Kind, n int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	l, left := &x.lanes[kind], 0
	for i := range l.taken[:n] {
		if t := &l.taken[i]; t.run != nil {
			t.run.over = max(t.run.over, t.after)
			t.run.out--
		} else {
			left++
		}
	}
	x.makeRoom(left)
	l.taken = append(l.taken[:0], l.taken[n:]...)
}

// GiveBack has everything come again that was taken and is not done.
func (x *Index) GiveBack(kind Kind) {
	x.mu.Lock()
	defer x.mu.Unlock()
	l := &x.lanes[kind]
	for i := range l.taken {
		if t := &l.taken[i]; t.run != nil {
			t.run.next, t.run.out = t.run.over, 0
		} else {
			l.heap.push(t.Entry)
		}
	}
	l.taken = l.taken[:0]
	x.look(kind)
}

// Stats is what there is of an index.
type Stats struct {
	Memory                   int // entries in memory, those that are taken from there included
	Runs                     int
	RunEntries               uint64 // in runs, and not over
	RunBytes                 uint64 // of files
	Written, Merged, Damaged uint64 // runs written, runs merged, blocks found damaged
}

// Glance is Stats as of the last WorkDue, but for the memory: it takes no lock.
func (x *Index) Glance() (s Stats) {
	if last := x.seen.Load(); last != nil {
		s = *last
	}
	s.Memory = int(x.room.Load())
	return s
}

// Stats counts what there is.
func (x *Index) Stats() Stats {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.count()
}

// count needs mu.
func (x *Index) count() (s Stats) {
	s.Memory = int(x.room.Load())
	for kind := range x.lanes {
		for _, r := range x.lanes[kind].runs {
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

// Close closes the files. It stores nothing more: what was added since the last Sync is in the log.
func (x *Index) Close() {
	x.mergeMu.Lock() // who merges would add a run
	defer x.mergeMu.Unlock()
	x.filesMu.Lock()
	defer x.filesMu.Unlock()
	x.mu.Lock()
	defer x.mu.Unlock()
	for kind := range x.lanes {
		for _, r := range x.lanes[kind].runs {
			x.drop(r)
		}
		x.lanes[kind].runs = nil
		x.dropTail(x.tails[kind])
		x.tails[kind] = nil
	}
}

// drop closes the file of a run that is gone, when nobody reads it any more. It needs mu.
func (x *Index) drop(r *run) {
	r.gone = true
	if r.users == 0 && r.file != nil {
		if err := r.file.Close(); err != nil {
			x.o.Logger.Warn("cannot close an index file of delayed messages", "error", err)
		}
		r.file = nil
	}
}
