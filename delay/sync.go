package delay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/leasemq/leasemq/mmaplog"
)

// tail is a file of what was in memory at a Sync. The next one that finds something new there replaces it; after Open it is a run like others.
type tail struct {
	listed
	file mmaplog.File // until it is durable
}

// Sync returns when everything that was added before the call, and is not done, is in files that are durable and that the manifest lists. What is in
// memory is written as a file of its own, the tail.
func (x *Index) Sync(ctx context.Context) error {
	x.filesMu.Lock()
	defer x.filesMu.Unlock()
	if err := x.writeRuns(ctx); err != nil {
		return err
	}
	anchor, runs, changed := x.freeze()
	if changed {
		if err := x.writeTails(); err != nil {
			return err
		}
	}
	if err := x.flushFiles(); err != nil {
		return err
	}
	// A merge leaves out what is not pending any more, and what was done is over: the records that ended it must outlive a power cut if these files do.
	if err := x.o.Durable(ctx, anchor.Position); err != nil {
		return err
	}
	if err := x.storeManifest(appendManifest(nil, anchor, append(x.listTails(), runs...))); err != nil {
		return err
	}
	x.sweep(0)
	return nil
}

// sweep removes the files that are not needed any more, from an id on.
func (x *Index) sweep(from uint64) {
	x.doomed = slices.DeleteFunc(x.doomed, func(id uint64) bool {
		if id < from {
			return false
		}
		if err := ignoreGone(x.o.FS.Remove(filepath.Join(x.o.Dir, fileName(id)))); err != nil {
			x.o.Logger.Warn("cannot remove an obsolete index file of delayed messages", "error", err)
		}
		return true
	})
}

// Yield gives a full disk the room of all files that are not needed any more. The manifest may list them, so it goes first: a start before the
// next Sync has the log read.
func (x *Index) Yield() error {
	x.filesMu.Lock()
	defer x.filesMu.Unlock()
	return x.yield()
}

func (x *Index) yield() error {
	if len(x.doomed) == 0 {
		return nil
	}
	x.manifest = nil
	if err := ignoreGone(x.o.FS.Remove(filepath.Join(x.o.Dir, manifestName))); err != nil {
		return err
	}
	if err := x.o.FS.SyncDir(x.o.Dir); err != nil {
		return err
	}
	x.unlisted = 0
	x.sweep(0)
	return nil
}

// freeze takes down what there is at one moment, which is a place in the log: what is in memory, if the tails lack some of it, and the runs with
// what of them is over. All runs are in files.
func (x *Index) freeze() (anchor Anchor, runs []listed, changed bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if a := x.o.Anchor(); x.Missing() == nil {
		anchor = a
	}
	for kind := range Kind(Kinds) {
		x.absorb(kind)
		for _, r := range x.lanes[kind].runs {
			runs = append(runs, listed{r.id, r.entries, r.consumed(), r.kind})
		}
	}
	if !x.dirty {
		return anchor, runs, false
	}
	x.dirty = false
	for kind := range x.lanes {
		l := &x.lanes[kind]
		x.memory[kind] = append(x.memory[kind][:0], l.heap...)
		for i := range l.taken {
			if l.taken[i].run == nil {
				x.memory[kind] = append(x.memory[kind], l.taken[i].Entry)
			}
		}
	}
	return anchor, runs, true
}

// writeTails writes what was in memory.
func (x *Index) writeTails() error {
	var tails [Kinds]*tail
	for kind := range Kind(Kinds) {
		var err error
		if tails[kind], err = x.writeTail(kind); err != nil {
			for _, t := range tails[:kind] {
				x.dropTail(t)
			}
			x.mu.Lock()
			x.dirty = true
			x.mu.Unlock()
			return err
		}
	}
	for kind := range x.tails {
		x.dropTail(x.tails[kind])
	}
	x.tails = tails
	return nil
}

// dropTail gives up a tail. Its file goes when the manifest does not list it any more.
func (x *Index) dropTail(t *tail) {
	if t == nil {
		return
	}
	if t.file != nil {
		_ = t.file.Close() // nobody reads it
	}
	x.doomed = append(x.doomed, t.id)
}

// writeTail writes what was in memory of a kind; nil if there was nothing.
func (x *Index) writeTail(kind Kind) (*tail, error) {
	memory := x.memory[kind]
	if len(memory) == 0 {
		return nil, nil
	}
	sortByDue(memory)
	id := x.nextID
	x.nextID++
	f, h, err := x.create(kind, id, uint64(len(memory)), func(w *runWriter) error {
		for i := range memory {
			if err := w.add(&memory[i]); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &tail{listed{id: id, entries: h.entries, kind: kind}, f}, nil
}

// flushFiles makes durable what is not. What could not be flushed may be lost, though it can still be read: the log has to be read for it.
func (x *Index) flushFiles() error {
	var errs []error
	flushed := false
	for kind := range x.tails {
		if t := x.tails[kind]; t != nil && t.file != nil {
			err := errors.Join(t.file.Sync(), t.file.Close())
			t.file, flushed = nil, true
			if err != nil { // it is written anew by the next Sync
				x.doomed = append(x.doomed, t.id)
				x.tails[kind] = nil
				x.mu.Lock()
				x.dirty = true
				x.mu.Unlock()
				errs = append(errs, err)
			}
		}
	}
	for _, r := range x.unflushed() {
		err := r.file.Sync()
		x.mu.Lock()
		r.flushed = true
		x.mu.Unlock()
		if flushed = true; err != nil {
			x.Miss(fmt.Errorf("delay: %s could not be flushed: %w", fileName(r.id), err))
			errs = append(errs, err)
		}
	}
	if flushed {
		errs = append(errs, x.o.FS.SyncDir(x.o.Dir))
	}
	return errors.Join(errs...)
}

// unflushed are the runs that have files which are not durable.
func (x *Index) unflushed() (list []*run) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for kind := range x.lanes {
		for _, r := range x.lanes[kind].runs {
			if r.file != nil && !r.flushed {
				list = append(list, r)
			}
		}
	}
	return list
}

func (x *Index) listTails() (files []listed) {
	for _, t := range x.tails {
		if t != nil {
			files = append(files, t.listed)
		}
	}
	return files
}

// storeManifest stores a manifest, if it is another one than the last.
func (x *Index) storeManifest(b []byte) error {
	if bytes.Equal(b, x.manifest) {
		return nil
	}
	x.unlisted = x.nextID // whether that succeeds or not
	err := store(x.o.FS, x.o.Dir, manifestName, func(f mmaplog.File) error { return writeAt(f, b, 0) })
	if x.manifest = nil; err == nil {
		x.manifest = b
	}
	return err
}
