package mmaplog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
)

// recreateChunk is how many bytes RecreateSegment copies at once.
const recreateChunk = 1 << 20

// MissingSegments returns the base positions of the segments whose files another program has deleted. Any goroutine
// may call it after Open.
func (l *Log) MissingSegments() (missing []uint64, err error) {
	expected := l.segments.Load().list
	found, _, err := listDirectory(l.o.FS, l.dir)
	if err != nil && !isNotExist(err) {
		return nil, err
	}
	first := l.segments.Load().first // RemoveBefore may have deleted segments meanwhile
	for _, s := range expected {
		if _, exists := slices.BinarySearch(found, l.geo.base(s.index)); !exists && s.index >= first {
			missing = append(missing, l.geo.base(s.index))
		}
	}
	return missing, nil
}

// RecreateSegment writes the file of a missing segment again, from the deleted file if that is still open, and otherwise
// from Options.FetchFile. It does not verify the records. If the segment is not complete, writes to the log wait
// meanwhile. Calls must not overlap.
//
// It returns ErrNoGoodCopy if there is no source, and an error that wraps ErrRemoved if RemoveBefore has taken the segment.
func (l *Log) RecreateSegment(ctx context.Context, base uint64) error {
	if l.geo.segment(base) < l.geo.segment(l.Synced()) {
		return l.recreate(ctx, base)
	}
	result := make(chan error, 1)
	l.interlude.Store(new(func() { result <- l.recreate(ctx, base) }))
	l.wake.raise()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-l.done:
		return l.endError()
	}
}

// runInterlude runs Log.interlude while everything written is durable, so that no feeder is in use. It returns false if
// the log has ended.
func (w *writer) runInterlude() bool {
	l := w.l
	if !l.awaitProgress(func() bool { l.demandSync(w.pos); return l.synced.Load() >= w.pos }) {
		return false
	}
	(*l.interlude.Swap(nil))()
	w.feeder = nil
	return true
}

// recreate implements RecreateSegment. Unless the segment is complete and durable, it must run as the writer's interlude.
func (l *Log) recreate(ctx context.Context, base uint64) error {
	seg, err := l.segmentAt(base)
	if err != nil {
		return err
	}
	size, end := int64(l.geo.segmentBytes), min(l.SegmentEnd(base), l.Written())
	read, source := l.o.FetchFile, "another node"
	if o := seg.acquire(); o != nil {
		defer o.release()
		read, source = l.scanOf(o).readAtPosition, "the open file"
	} else if end <= base+segmentHeaderBytes {
		source = "nothing, because it was empty"
	} else if read == nil {
		return ErrNoGoodCopy
	} else {
		storeMax(&l.lastDamage, end-1) // the records get other checksums
	}
	tmp := seg.path + tmpSuffix
	f, err := newSegmentFile(l.o.FS, tmp, segmentHeader{seg.version, size, base})
	if err != nil {
		return err
	}
	buffer := make([]byte, min(recreateChunk, size))
	for at := base + segmentHeaderBytes; at < end && err == nil; at += recreateChunk {
		chunk := buffer[:min(recreateChunk, end-at)]
		if err = ctx.Err(); err == nil {
			err = read(chunk, at)
		}
		if err == nil {
			_, err = f.WriteAt(chunk, l.geo.offset(at))
		}
	}
	if err == nil {
		err = f.Sync()
	}
	var next feeder
	if err == nil && seg.index >= l.geo.segment(l.Synced()) {
		next, err = l.newFeeder(f, seg.path, size)
	} else {
		err = errors.Join(err, f.Close())
	}
	if err == nil {
		err = l.install(seg, tmp, next)
	}
	if err != nil {
		_ = l.o.FS.Remove(tmp) // the next start removes it otherwise
		return fmt.Errorf("mmaplog: recreate %s: %w", seg.path, err)
	}
	l.o.Logger.Warn("a deleted segment file was written again", slog.String("file", seg.path), slog.String("from", source))
	return nil
}

// install makes the file tmp that of a segment. It takes ownership of next, which is nil if the segment is complete.
func (l *Log) install(seg *segment, tmp string, next feeder) error {
	l.removeMu.Lock() // keeps the directory locked and the segment from being deleted
	defer l.removeMu.Unlock()
	_, err := l.segmentAt(l.geo.base(seg.index))
	if err == nil {
		err = l.o.FS.Rename(tmp, seg.path)
	}
	if err != nil {
		if next != nil {
			err = errors.Join(err, next.close())
		}
		return err
	}
	l.openFiles.reopen(seg)
	if err = l.o.FS.SyncDir(l.dir); next == nil {
		return err
	}
	if err != nil {
		l.fail(fmt.Errorf("mmaplog: recreate %s: sync of the directory failed: %w", seg.path, err))
	}
	l.segMu.Lock()
	former := l.feeders[seg.index]
	l.feeders[seg.index] = next
	l.segMu.Unlock()
	return errors.Join(err, former.close())
}
