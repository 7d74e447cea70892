package delay

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"slices"

	"github.com/leasemq/leasemq/mmaplog"
)

// A merge writes the entries of several runs to one new file. That takes seconds for millions of entries, so the merge
// holds only mergeMu while it writes. Meanwhile entries can be added and taken, and Sync lists the old runs. When the
// new file is complete and durable, it replaces them in one step. After a crash before the next Sync, the manifest
// still lists the old files, and Open deletes the new one.

var errNothing = errors.New("delay: nothing to write")

const (
	// mergeBatch is the number of entries that a merge passes to Options.Pending at once.
	mergeBatch = 1024
	// spillEveryBatches is the number of batches after which a merge writes out any heap that has grown too large.
	spillEveryBatches = 16
)

// mergeAll performs one merge for each kind that needs one. It returns at once if another call is running.
func (x *Index) mergeAll(ctx context.Context) error {
	if x.merging.Swap(true) {
		return nil
	}
	defer x.merging.Store(false)
	x.mergeMu.Lock()
	defer x.mergeMu.Unlock()
	for kind := range Kind(Kinds) {
		err := x.merge(ctx, kind)
		if mmaplog.IsShortage(err) {
			err = errors.Join(err, x.Yield())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// merge replaces the runs that pickMergeSources selects with a single run, and omits the entries that are no longer
// pending. An entry that is taken during the merge can be taken again from the new run.
func (x *Index) merge(ctx context.Context, kind Kind) error {
	sources := x.pickMergeSources(kind)
	if len(sources) == 0 {
		return nil
	}
	defer x.releaseSources(sources)
	from, maxEntries := make([]*run, len(sources)), uint64(0)
	for i := range sources {
		from[i] = sources[i].run
		maxEntries += from[i].entries - sources[i].at
	}
	m := merger{x: x, sources: sources}
	f, h, err := x.create(kind, x.newID(), maxEntries, func(w *runWriter) error {
		err := m.each(ctx, w.add)
		if err == nil && w.header.entries == 0 {
			err = errNothing
		}
		return err
	})
	var merged *run
	if err == nil {
		merged = &run{fileHeader: h, file: f, flushed: true}
		// Flush the file now, so that Sync does not have to wait for so large a file.
		err = errors.Join(f.Sync(), x.o.FS.SyncDir(x.o.Dir))
		if err != nil {
			return errors.Join(err, f.Close(), ignoreNotExist(x.o.FS.Remove(filepath.Join(x.o.Dir, fileName(h.id)))))
		}
	} else if !errors.Is(err, errNothing) {
		return err
	}
	x.filesMu.Lock()
	defer x.filesMu.Unlock()
	x.replace(from, merged) // merged is nil if no entry was still pending
	if merged != nil {
		x.stats.merged.Add(uint64(len(from)))
	}
	return nil
}

func (x *Index) newID() uint64 {
	x.filesMu.Lock()
	defer x.filesMu.Unlock()
	x.nextID++
	return x.nextID - 1
}

// pickMergeSources returns the runs of a kind to merge: those with unreadable blocks if there are any, or else those
// that are mostly dead, or else the smaller half if there are more than MaxRuns. Their files stay open until
// releaseSources.
func (x *Index) pickMergeSources(kind Kind) (sources []source) {
	x.mu.Lock()
	defer x.mu.Unlock()
	var files, bad, dead []*run
	for _, r := range x.kinds[kind].runs {
		if r.file != nil {
			files = append(files, r)
		}
		if len(r.badBlocks) > 0 {
			bad = append(bad, r)
		}
		if r.mostlyDead {
			dead = append(dead, r)
		}
	}
	switch {
	case len(bad) > 0:
		files = bad
	case len(dead) > 0:
		files = dead
	case len(files) <= x.o.MaxRuns:
		return nil
	default:
		left := func(r *run) uint64 { return r.entries - r.done }
		slices.SortFunc(files, func(a, b *run) int { return cmp.Compare(left(a), left(b)) })
		files = files[:len(files)/2+1]
	}
	for _, r := range files {
		r.readers++
		r.mostlyDead = false // the merge is optional, so a failure, as on a full disk, waits for the next pruning
		sources = append(sources, source{run: r, at: r.done, pinned: r})
	}
	return sources
}

// merger yields the entries of several runs in order, without duplicates and without those that are no longer pending.
type merger struct {
	x       *Index
	sources []source
}

func (m *merger) each(ctx context.Context, do func(*Entry) error) error {
	batch := make([]Entry, 0, mergeBatch)
	numbers, keep := make([]uint64, 0, mergeBatch), make([]bool, mergeBatch)
	batches := 0
	flush := func() error {
		numbers = numbers[:0]
		for i := range batch {
			numbers = append(numbers, batch[i].Number)
		}
		m.x.o.Pending(numbers, keep[:len(numbers)])
		for i := range batch {
			if !keep[i] {
				continue
			}
			if err := do(&batch[i]); err != nil {
				return err
			}
		}
		batch = batch[:0]
		if batches++; batches%spillEveryBatches == 0 {
			return m.spillAndWrite(ctx)
		}
		return ctx.Err()
	}
	last := uint64(0)
	for {
		e := takeEarliest(m.sources, m.skipBadBlock)
		if e == nil {
			break
		}
		if e.Number == last {
			continue
		}
		last = e.Number
		if batch = append(batch, *e); len(batch) == mergeBatch {
			if err := flush(); err != nil {
				return err
			}
		}
	}
	return flush()
}

func (m *merger) spillAndWrite(ctx context.Context) error {
	m.x.filesMu.Lock()
	defer m.x.filesMu.Unlock()
	return m.x.spillAndWrite(ctx)
}

func (m *merger) skipBadBlock(r *run, at uint64, why error) uint64 {
	m.x.mu.Lock()
	defer m.x.mu.Unlock()
	next, _ := m.x.skipBadBlock(r, at, why)
	return next
}
