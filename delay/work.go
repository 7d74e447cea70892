package delay

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/leasemq/leasemq/mmaplog"
)

// nearMs defines which entries are due soon. They stay in memory when the heap is written to a run, because they would
// be read back almost at once.
const nearMs = 10_000

// WorkDue reports whether Work has anything to do and is not already running. It also moves queued entries to the heaps
// and refreshes the result of Glance.
func (x *Index) WorkDue() bool {
	if x.writing.Load() || x.merging.Load() {
		return false
	}
	_, pruneDue := x.pruneDue()
	x.mu.Lock()
	defer x.mu.Unlock()
	now := x.statsLocked()
	x.lastStats.Store(&now)
	for kind := range Kind(Kinds) {
		x.absorb(kind)
		l := &x.kinds[kind]
		if l.memory.len() > x.o.MemoryEntries || len(l.runs) > x.o.MaxRuns {
			return true
		}
		for _, r := range l.runs {
			if r.consumed() == r.entries || r.file == nil || len(r.badBlocks) > 0 || r.mostlyDead {
				return true
			}
		}
	}
	return pruneDue
}

// Work removes dead entries, deletes finished runs, writes oversized heaps to new runs, and merges runs if there are
// too many. It may wait for the disk for a long time. A step that another call is already performing is skipped. After
// an error no entry is lost, and the next call tries again.
func (x *Index) Work(ctx context.Context) error {
	x.prune()
	if err := x.MakeRoom(ctx); err != nil {
		return err
	}
	return x.mergeAll(ctx)
}

// MakeRoom deletes finished runs and writes oversized heaps to new runs. Unlike Work, it merges only if there are more
// than twice MaxRuns runs, because a merge takes seconds and startup should not wait for it. It returns at once if
// another call is running.
func (x *Index) MakeRoom(ctx context.Context) error {
	if x.writing.Swap(true) {
		return nil
	}
	defer x.writing.Store(false)
	if err := x.cleanAndSpill(ctx); err != nil {
		return err
	}
	if x.maxRunCount() > 2*x.o.MaxRuns {
		return x.mergeAll(ctx)
	}
	return nil
}

// cleanAndSpill removes the runs whose entries are all done, and writes oversized heaps to new runs.
func (x *Index) cleanAndSpill(ctx context.Context) error {
	x.filesMu.Lock()
	defer x.filesMu.Unlock()
	x.removeDoneRuns() // first, because on a full disk this frees the space for the new runs
	x.deleteObsolete(x.firstUnlistedID)
	err := x.spillAndWrite(ctx)
	if mmaplog.IsShortage(err) {
		err = errors.Join(err, x.yield())
	}
	return err
}

// maxRunCount returns the number of runs of the kind that has the most.
func (x *Index) maxRunCount() (most int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for kind := range x.kinds {
		most = max(most, len(x.kinds[kind].runs))
	}
	return most
}

// spillAndWrite turns oversized heaps into runs and writes those to files. The caller must hold filesMu.
func (x *Index) spillAndWrite(ctx context.Context) error {
	for kind := range Kind(Kinds) {
		x.spill(kind)
	}
	return x.writeRuns(ctx)
}

// spill moves entries from the heap to a new run in memory if the heap has more than MemoryEntries. Entries that are
// due within nearMs stay in the heap, unless they are more than half of it. The caller must hold filesMu.
func (x *Index) spill(kind Kind) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.absorb(kind)
	l := &x.kinds[kind]
	if l.memory.len() <= x.o.MemoryEntries {
		return
	}
	whole := l.memory.sort()
	near := searchEntries(whole, Entry{Due: l.nowMs + nearMs})
	if near > len(whole)/2 {
		near = 0
	}
	far := whole[near:]
	if l.spareHeap == nil { // the heap is likely to reach the same size again
		l.spareHeap = make(heap, 0, cap(whole))
	}
	l.memory, l.spareHeap = memoryQueue{heap: append(l.spareHeap[:0], whole[:near]...)}, nil
	h := fileHeader{kind: kind, id: x.nextID, entries: uint64(len(far)), first: far[0].Due, last: far[len(far)-1].Due}
	x.nextID++
	l.runs = append(l.runs, &run{fileHeader: h, mem: far, backing: whole[:0]})
}

// writeRuns writes each run that is only in memory to a file. The files are not durable until the next Sync. The caller
// must hold filesMu.
func (x *Index) writeRuns(ctx context.Context) error {
	for {
		r := x.unwritten()
		if r == nil {
			return nil
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		f, h, err := x.create(r.kind, r.id, r.entries, func(w *runWriter) error {
			for i := range r.mem {
				if err := w.add(&r.mem[i]); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		x.mu.Lock()
		n := len(r.mem)
		if r.readers == 0 {
			x.kinds[r.kind].spareHeap = r.backing
		}
		r.fileHeader, r.file, r.mem, r.backing = h, f, nil, nil
		x.mu.Unlock()
		x.stats.written.Add(1)
		x.releaseMemory(n)
	}
}

func (x *Index) unwritten() *run {
	x.mu.Lock()
	defer x.mu.Unlock()
	for kind := range x.kinds {
		for _, r := range x.kinds[kind].runs {
			if r.file == nil && r.mem != nil {
				return r
			}
		}
	}
	return nil
}

// create writes a run file with the entries that fill adds, at most maxEntries, and returns it open for reading. The
// file is neither durable nor in the manifest yet, so Open would delete it.
func (x *Index) create(kind Kind, id, maxEntries uint64, fill func(*runWriter) error) (f mmaplog.File, h fileHeader, err error) {
	path := filepath.Join(x.o.Dir, fileName(id))
	f, err = x.o.FS.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, h, err
	}
	w := newRunWriter(f, kind, id, maxEntries)
	if err = fill(w); err == nil {
		err = w.finish()
	}
	if err != nil {
		return nil, w.header, fmt.Errorf("delay: %s: %w",
			path, errors.Join(err, f.Close(), ignoreNotExist(x.o.FS.Remove(path))))
	}
	return f, w.header, nil
}

// removeDoneRuns removes the runs whose entries are all done. The caller must hold filesMu.
func (x *Index) removeDoneRuns() {
	var done []*run
	x.mu.Lock()
	for kind := range x.kinds {
		for _, r := range x.kinds[kind].runs {
			if r.file != nil && r.consumed() == r.entries {
				done = append(done, r)
			}
		}
	}
	x.mu.Unlock()
	if len(done) > 0 {
		x.replace(done, nil)
	}
}

// replace removes the runs in old from the index and adds merged, if it is not nil. It marks the old files as obsolete
// but does not delete them, because the manifest may list them until the next Sync. The caller must hold filesMu.
func (x *Index) replace(old []*run, merged *run) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if merged != nil {
		x.kinds[merged.kind].runs = append(x.kinds[merged.kind].runs, merged)
	}
	for kind := range x.kinds {
		l := &x.kinds[kind]
		l.runs = slices.DeleteFunc(l.runs, func(r *run) bool { return slices.Contains(old, r) })
		// Entries that were taken from an old run now count as taken from the heap. The merged run may repeat them,
		// which is harmless.
		for i := range l.taken {
			if slices.Contains(old, l.taken[i].run) {
				l.taken[i].run = nil
				x.inMemory.Add(1)
				x.dirty = true
			}
		}
	}
	for _, r := range old {
		if !r.removed { // removeDoneRuns may have removed it during the merge
			x.obsolete = append(x.obsolete, r.id)
			x.closeRun(r)
		}
		x.updateNextDue(r.kind)
	}
}
