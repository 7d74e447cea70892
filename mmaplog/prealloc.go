package mmaplog

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"
)

const (
	firstRetryPause = 20 * time.Millisecond
	maxRetryPause   = 2 * time.Second
)

// runPreallocator is the preallocator goroutine. It keeps one empty segment ready after the current one, so that the
// writer does not have to wait. A full disk does not fail the log: the preallocator sets DiskFull and retries.
func (l *Log) runPreallocator() {
	retry := time.NewTimer(time.Hour)
	retry.Stop()
	backoff := firstRetryPause
	for {
		for l.appended.Load() >= l.prepareAt.Load() {
			index := l.prepared.Load()
			err := l.prepareSegment(index)
			if err == nil {
				if l.full.Swap(false) {
					l.o.Logger.Info("the next log segment could be allocated again", slog.Uint64("segment", l.geo.base(index)))
				}
				backoff = firstRetryPause
				l.progress.raise()
				l.o.OnRoom()
				continue
			}
			if !IsShortage(err) {
				l.fail(err)
				return
			}
			if !l.full.Swap(true) {
				l.o.Logger.Error("the next log segment could not be allocated: "+
					"sends are refused until allocation succeeds",
					slog.Uint64("segment", l.geo.base(index)), slog.Any("error", err))
				l.progress.raise()
				l.o.OnRoom()
			}
			if l.closing.Load() {
				l.failWaitersAbove(l.writableEnd(), err) // shutdown does not wait for disk space
			}
			retry.Reset(backoff)
			backoff = min(2*backoff, maxRetryPause)
			break
		}
		select {
		case <-l.prepare:
			if l.full.Load() && !l.closing.Load() {
				select { // every append now raises prepare, so wait out the back-off
				case <-retry.C:
				case <-l.spaceFreed:
				case <-l.done:
					return
				}
			}
		case <-retry.C:
		case <-l.spaceFreed:
		case <-l.done:
			return
		}
	}
}

// RetryAllocation makes the log retry a failed allocation of its next segment now, instead of after a back-off of up to
// two seconds. It does not wait for the result. Any goroutine may call it.
func (l *Log) RetryAllocation() { l.spaceFreed.raise() }

// prepareSegment creates a segment file. It allocates, initializes and syncs the file under a temporary name, then
// renames it and syncs the directory. A file with a segment's name is therefore always complete and durable. The call
// may be retried if IsShortage is true of its error. After any other error, the state of the directory is unknown.
func (l *Log) prepareSegment(index uint64) error {
	began := time.Now()
	base, size := l.geo.base(index), int64(l.geo.segmentBytes)
	path := filepath.Join(l.dir, segmentName(base))
	tmp := path + tmpSuffix
	f, err := newSegmentFile(l.o.FS, tmp, segmentHeader{l.version, size, base})
	if err != nil {
		return err
	}
	if err := l.o.FS.Rename(tmp, path); err != nil {
		f.Close()
		return fmt.Errorf("mmaplog: new segment: %w", errors.Join(err, l.o.FS.Remove(tmp)))
	}
	if err := l.o.FS.SyncDir(l.dir); noDescriptor(err) {
		// No flush has failed and the file has no records, so it is safe to remove it and try again.
		return fmt.Errorf("mmaplog: new segment: %w", errors.Join(err, f.Close(), l.o.FS.Remove(path)))
	} else if err != nil {
		f.Close()
		// It is unknown whether the name is durable, so even a full disk must not be retried. %v hides the cause from
		// IsShortage.
		return fmt.Errorf("mmaplog: new segment %s: sync of the directory failed: %v", path, err)
	}
	l.o.OnAllocate()
	if err := l.adoptSegment(index, path, f); err != nil {
		return err
	}
	if o := l.tryOpenAt(base); o != nil { // open it now, so that the first reads need not wait
		o.release()
	}
	l.stats.segmentsMade.Add(1)
	l.o.Logger.Debug("log segment prepared", slog.Uint64("segment", base), slog.Duration("took", time.Since(began)))
	return nil
}

// newSegmentFile creates an allocated, durable and empty segment file under the temporary name tmp. On an error, it
// removes the file.
func newSegmentFile(fs FS, tmp string, h segmentHeader) (File, error) {
	f, err := fs.OpenFile(tmp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, fmt.Errorf("mmaplog: new segment: %w", err)
	}
	err = func() error {
		if err := f.Allocate(0, h.segmentBytes); err != nil {
			return err
		}
		var head [segmentHeaderBytes]byte
		h.put(head[:])
		if _, err := f.WriteAt(head[:], 0); err != nil {
			return err
		}
		return f.Sync()
	}()
	if err != nil {
		return nil, fmt.Errorf("mmaplog: new segment %s: %w", tmp, errors.Join(err, f.Close(), fs.Remove(tmp)))
	}
	return f, nil
}

// adoptSegment adds a durable segment file to the log. It takes ownership of w, which must be open for writing, and
// uses it for the segment's feeder.
func (l *Log) adoptSegment(index uint64, path string, w File) error {
	feeder, err := l.newFeeder(w, path, int64(l.geo.segmentBytes))
	if err != nil {
		return err
	}
	l.segMu.Lock()
	defer l.segMu.Unlock()
	l.addSegment(&segment{index: index, path: path, version: l.version})
	l.feeders[index] = feeder
	l.setPrepared(index + 1)
	return nil
}

// addSegment appends a segment to the readers' table. The caller holds segMu.
func (l *Log) addSegment(s *segment) {
	old := l.segments.Load()
	if old.end() != s.index {
		panic(fmt.Sprintf("mmaplog: segment %d added to a table of %d to %d", s.index, old.first, old.end()))
	}
	l.segments.Store(&segmentTable{first: old.first, list: append(old.list[:len(old.list):len(old.list)], s)})
}

// setPrepared records that the segments below end exist, and that the next one is needed as soon as appends reach the
// last of them.
func (l *Log) setPrepared(end uint64) {
	l.prepareAt.Store(l.geo.base(max(end, 1) - 1))
	l.prepared.Store(end)
}
