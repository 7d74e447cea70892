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

// tail is a file that holds the entries that were in memory at a Sync. The next Sync that finds new entries in memory
// replaces it. Open treats it as an ordinary run.
type tail struct {
	manifestFile
	file mmaplog.File // open until the file is durable, then nil
}

// Sync makes the index durable. When it returns nil, every entry that was added before the call and is not done is in a
// durable file that the manifest lists. The entries in memory are written to one tail file per kind.
func (x *Index) Sync(ctx context.Context) error {
	x.filesMu.Lock()
	defer x.filesMu.Unlock()
	if err := x.writeRuns(ctx); err != nil {
		return err
	}
	anchor, runs, changed := x.captureForSync()
	if changed {
		if err := x.writeTails(); err != nil {
			return err
		}
	}
	if err := x.flushFiles(); err != nil {
		return err
	}
	// The files omit entries that are done or that a merge found to be no longer pending. The records that ended those
	// messages must be durable before the manifest is, or a power loss could bring back a message without an entry.
	if err := x.o.Durable(ctx, anchor.Position); err != nil {
		return err
	}
	if err := x.storeManifest(appendManifest(nil, anchor, append(x.listTails(), runs...))); err != nil {
		return err
	}
	x.deleteObsolete(0)
	return nil
}

// deleteObsolete deletes the obsolete files whose id is at least from. The caller must hold filesMu.
func (x *Index) deleteObsolete(from uint64) {
	x.obsolete = slices.DeleteFunc(x.obsolete, func(id uint64) bool {
		if id < from {
			return false
		}
		if err := ignoreNotExist(x.o.FS.Remove(filepath.Join(x.o.Dir, fileName(id)))); err != nil {
			x.o.Logger.Warn("cannot remove an obsolete index file of delayed messages", "error", err)
		}
		return true
	})
}

// Yield frees space on a full disk by deleting all obsolete files. The manifest may list them, so Yield deletes it
// first. If the broker restarts before the next Sync, it must rebuild the index from the log.
func (x *Index) Yield() error {
	x.filesMu.Lock()
	defer x.filesMu.Unlock()
	return x.yield()
}

func (x *Index) yield() error {
	if len(x.obsolete) == 0 {
		return nil
	}
	x.manifest = nil
	if err := ignoreNotExist(x.o.FS.Remove(filepath.Join(x.o.Dir, manifestName))); err != nil {
		return err
	}
	if err := x.o.FS.SyncDir(x.o.Dir); err != nil {
		return err
	}
	x.firstUnlistedID = 0
	x.deleteObsolete(0)
	return nil
}

// captureForSync records the index at one point in the log. It returns that point, or a zero Anchor if the index is
// incomplete, and the manifest entries of all runs. If the tail files are outdated, it also copies the entries in
// memory to tailEntries and reports changed. The caller must hold filesMu and must have written all runs to files.
func (x *Index) captureForSync() (anchor Anchor, runs []manifestFile, changed bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if a := x.o.Anchor(); x.Missing() == nil {
		anchor = a
	}
	for kind := range Kind(Kinds) {
		x.absorb(kind)
		for _, r := range x.kinds[kind].runs {
			runs = append(runs, manifestFile{r.id, r.entries, r.consumed(), r.kind})
		}
	}
	if !x.dirty {
		return anchor, runs, false
	}
	x.dirty = false
	for kind := range x.kinds {
		l := &x.kinds[kind]
		x.tailEntries[kind] = append(append(x.tailEntries[kind][:0], l.memory.sorted...), l.memory.heap...)
		for i := range l.taken {
			if l.taken[i].run == nil {
				x.tailEntries[kind] = append(x.tailEntries[kind], l.taken[i].Entry)
			}
		}
	}
	return anchor, runs, true
}

// writeTails writes tailEntries to new tail files, which replace the old ones. After an error, the old ones remain.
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

// dropTail closes a tail, which may be nil, and marks its file as obsolete.
func (x *Index) dropTail(t *tail) {
	if t == nil {
		return
	}
	if t.file != nil {
		_ = t.file.Close() // the file is never read again
	}
	x.obsolete = append(x.obsolete, t.id)
}

// writeTail writes the tailEntries of one kind to a new file. It returns nil if there are none.
func (x *Index) writeTail(kind Kind) (*tail, error) {
	memory := x.tailEntries[kind]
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
	return &tail{manifestFile{id: id, entries: h.entries, kind: kind}, f}, nil
}

// flushFiles syncs all tail and run files that are not durable yet. The data of a file whose sync fails may be lost
// even though it can still be read. For a run, flushFiles therefore marks the index as incomplete.
func (x *Index) flushFiles() error {
	var errs []error
	flushed := false
	for kind := range x.tails {
		if t := x.tails[kind]; t != nil && t.file != nil {
			err := errors.Join(t.file.Sync(), t.file.Close())
			t.file, flushed = nil, true
			if err != nil { // the next Sync writes a new tail
				x.obsolete = append(x.obsolete, t.id)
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

// unflushed returns the runs whose files are not durable yet.
func (x *Index) unflushed() (list []*run) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for kind := range x.kinds {
		for _, r := range x.kinds[kind].runs {
			if r.file != nil && !r.flushed {
				list = append(list, r)
			}
		}
	}
	return list
}

func (x *Index) listTails() (files []manifestFile) {
	for _, t := range x.tails {
		if t != nil {
			files = append(files, t.manifestFile)
		}
	}
	return files
}

// storeManifest durably writes b as the manifest, unless it equals the manifest that was last written.
func (x *Index) storeManifest(b []byte) error {
	if bytes.Equal(b, x.manifest) {
		return nil
	}
	x.firstUnlistedID = x.nextID // even a failed write may leave the new manifest on disk
	err := writeAtomically(x.o.FS, x.o.Dir, manifestName, func(f mmaplog.File) error { return writeAt(f, b, 0) })
	if x.manifest = nil; err == nil {
		x.manifest = b
	}
	return err
}
