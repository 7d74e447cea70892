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

// nearMs is how far ahead entries stay in memory when others are written: what is due within it would be written in vain.
const nearMs = 10_000

// WorkDue tells whether there is something for Work to do.
func (x *Index) WorkDue() bool {
	if x.writing.Load() || x.merging.Load() {
		return false
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	now := x.count()
	x.seen.Store(&now)
	for kind := range Kind(Kinds) {
		x.absorb(kind)
		l := &x.lanes[kind]
		if len(l.heap) > x.o.MemoryEntries || len(l.runs) > x.o.MaxRuns {
			return true
		}
		for _, r := range l.runs {
			if r.consumed() == r.entries || r.file == nil || len(r.bad) > 0 {
				return true
			}
		}
	}
	return false
}

// Work makes room in memory, merges runs when there are too many, and removes those that are over. It may wait for
// the disk for long. While one call is at it another returns at once. After an error everything is in memory still,
// and tried again by the next call.
func (x *Index) Work(ctx context.Context) error {
	if err := x.MakeRoom(ctx); err != nil {
		return err
	}
	return x.mergeAll(ctx)
}

// MakeRoom writes runs while there is too much in memory. It merges some only if there are twice as many as there
// should be: a merge takes seconds, for which a start should not wait. While one call is at it another returns at
// once.
func (x *Index) MakeRoom(ctx context.Context) error {
	if x.writing.Swap(true) {
		return nil
	}
	defer x.writing.Store(false)
	if err := x.tidy(ctx); err != nil {
		return err
	}
	if x.mostFiles() > 2*x.o.MaxRuns {
		return x.mergeAll(ctx)
	}
	return nil
}

// tidy removes what is over and writes what is too much in memory.
func (x *Index) tidy(ctx context.Context) error {
	x.filesMu.Lock()
	defer x.filesMu.Unlock()
	x.removeOver() // first: on a full disk it is what makes room for the rest
	x.sweep(x.unlisted)
	err := x.relieve(ctx)
	if mmaplog.IsShortage(err) {
		err = errors.Join(err, x.yield())
	}
	return err
}

// mostFiles is how many runs there are of the kind that has the most.
func (x *Index) mostFiles() (most int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for kind := range x.lanes {
		most = max(most, len(x.lanes[kind].runs))
	}
	return most
}

// relieve writes what is too much in memory. It needs filesMu.
func (x *Index) relieve(ctx context.Context) error {
	for kind := range Kind(Kinds) {
		x.spill(kind)
	}
	return x.writeRuns(ctx)
}

// spill makes a run of what is far away, if there is too much in memory.
func (x *Index) spill(kind Kind) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.absorb(kind)
	l := &x.lanes[kind]
	if len(l.heap) <= x.o.MemoryEntries {
		return
	}
	sortByDue(l.heap)
	near, _ := slices.BinarySearchFunc(l.heap, l.nowMs+nearMs, func(e Entry, ms int64) int {
		if e.Due < ms {
			return -1
		}
		return 1
	})
	if near > len(l.heap)/2 {
		near = 0
	}
	whole, far := l.heap, l.heap[near:]
	if l.spare == nil { // there will be as much again
		l.spare = make(heap, 0, cap(whole))
	}
	l.heap, l.spare = append(l.spare[:0], l.heap[:near]...), nil
	h := head{kind: kind, id: x.nextID, entries: uint64(len(far)), first: far[0].Due, last: far[len(far)-1].Due}
	x.nextID++
	l.runs = append(l.runs, &run{head: h, mem: far, whole: whole[:0]})
}

// writeRuns writes the runs that are in memory only. They are not durable before the next Sync.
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
		if r.users == 0 {
			x.lanes[r.kind].spare = r.whole
		}
		r.head, r.file, r.mem, r.whole = h, f, nil, nil
		x.mu.Unlock()
		x.stats.written.Add(1)
		x.makeRoom(n)
	}
}

func (x *Index) unwritten() *run {
	x.mu.Lock()
	defer x.mu.Unlock()
	for kind := range x.lanes {
		for _, r := range x.lanes[kind].runs {
			if r.file == nil && r.mem != nil {
				return r
			}
		}
	}
	return nil
}

// create writes a file of entries, which is good for reading then. Nothing of it is durable, and nothing refers to it yet: Open would remove it.
// most is how many entries there may be.
func (x *Index) create(kind Kind, id, most uint64, fill func(*runWriter) error) (f mmaplog.File, h head, err error) {
	path := filepath.Join(x.o.Dir, fileName(id))
	f, err = x.o.FS.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, h, err
	}
	w := newRunWriter(f, kind, id, most)
	if err = fill(w); err == nil {
		err = w.finish()
	}
	if err != nil {
		return nil, w.head, fmt.Errorf("delay: %s: %w", path, errors.Join(err, f.Close(), ignoreGone(x.o.FS.Remove(path))))
	}
	return f, w.head, nil
}

// removeOver removes the runs of which everything is over.
func (x *Index) removeOver() {
	var over []*run
	x.mu.Lock()
	for kind := range x.lanes {
		for _, r := range x.lanes[kind].runs {
			if r.file != nil && r.consumed() == r.entries {
				over = append(over, r)
			}
		}
	}
	x.mu.Unlock()
	if len(over) > 0 {
		x.replace(over, nil)
	}
}

// replace takes runs out of the index, and puts merged in their place, if there is one. The files go with the next Sync: until then the manifest
// may list them. It needs filesMu.
func (x *Index) replace(over []*run, merged *run) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if merged != nil {
		x.lanes[merged.kind].runs = append(x.lanes[merged.kind].runs, merged)
	}
	for kind := range x.lanes {
		l := &x.lanes[kind]
		l.runs = slices.DeleteFunc(l.runs, func(r *run) bool { return slices.Contains(over, r) })
		for i := range l.taken { // of a run that was merged: they come twice, which does no harm
			if slices.Contains(over, l.taken[i].run) {
				l.taken[i].run = nil
				x.room.Add(1)
				x.dirty = true
			}
		}
	}
	for _, r := range over {
		if !r.gone { // else it was over before its merge ended
			x.doomed = append(x.doomed, r.id)
			x.drop(r)
		}
		x.look(r.kind)
	}
}
