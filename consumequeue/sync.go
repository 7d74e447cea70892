package consumequeue

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"syscall"

	"github.com/leasemq/leasemq/mmaplog"
)

// ErrClosed is the error of Sync and Read after Close or Abort.
var ErrClosed = errors.New("consumequeue: closed")

// Sync stores every entry that was appended before the call, and flushes the files. The broker calls it before it
// publishes a snapshot. It may take a long time, and must not be called under the journal lock. An error loses no
// entries in memory, but after a failed flush every later Sync fails too.
func (x *Index) Sync() error {
	// Store copies of the tails, without the journal lock. The writer stores the same bytes again when a tail is
	// closed. A tail that was closed before storeTails reached it has been handed over, so awaitWriter covers it.
	if err := x.storeTails(); err != nil {
		return err
	}
	if err := x.awaitWriter(); err != nil {
		return err
	}
	return x.files.flush()
}

func (x *Index) storeTails() error {
	var copied [BlockEntries]Entry
	for i := 0; ; i++ {
		x.mu.Lock()
		if x.stopped {
			x.mu.Unlock()
			return ErrClosed
		}
		if i >= len(x.all) {
			x.mu.Unlock()
			return nil
		}
		q := x.all[i]
		if q == nil || q.flushed == q.end.Load() {
			x.mu.Unlock()
			continue
		}
		from, to := q.flushed, q.end.Load()
		first := blockStart(from)
		n := copy(copied[:], x.table.get(q, first).Entries[from-first:to-first])
		x.mu.Unlock()
		if err := x.files.write(q, piece{from, copied[:n]}); err != nil {
			return err
		}
	}
}

// awaitWriter waits until the writer has stored all handovers made so far. It returns the writer's error if a pass that
// started after the call fails.
func (x *Index) awaitWriter() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	target, begun := x.lastHandOver, x.passesBegun
	for x.stored < target {
		switch {
		case x.panicErr != nil:
			return x.panicErr
		case x.stopped:
			return ErrClosed
		case x.passesEnded > begun && x.failure != nil:
			return x.failure
		}
		if x.passesEnded <= begun {
			x.retryNow = true
			x.wake(wakeWriter)
		}
		x.progress.Wait()
	}
	return nil
}

// maxSingleFlushes is the most files and directories that are flushed one by one. Above that, the whole file system is
// flushed in one call; most of its data is the log, which is flushed anyway.
const maxSingleFlushes = 128

// flush makes all stored entries durable.
func (f *files) flush() error {
	for {
		recreations := f.recreations.Load()
		// If a file was recreated during the flush, its entries are now in an unflushed file, so flush again.
		if err := f.flushStored(); err != nil || f.recreations.Load() == recreations {
			return err
		}
	}
}

func (f *files) flushStored() error {
	f.storeMu.Lock()
	keys, dirs, failed := f.unsynced, f.unsyncedDirs, f.flushErr
	f.unsynced, f.unsyncedDirs = map[fileKey]*Queue{}, map[string]struct{}{}
	f.storeMu.Unlock()
	if failed != nil {
		return failed
	}
	return f.flushOnly(keys, dirs)
}

// flushOnly flushes some files and directories, and remembers a failure.
func (f *files) flushOnly(keys map[fileKey]*Queue, dirs map[string]struct{}) error {
	f.storeMu.Lock()
	f.flushes++
	f.storeMu.Unlock()
	err := f.flushFilesAndDirs(keys, dirs)
	f.storeMu.Lock()
	defer f.storeMu.Unlock()
	f.flushes--
	if err == nil {
		return nil
	}
	err = fmt.Errorf("consumequeue: flush: %w", err)
	if _, unopened := errors.AsType[*openError](err); unopened && mmaplog.IsShortage(err) {
		// Only an open failed, not a flush, so nothing is lost. Leave everything to the next attempt.
		maps.Copy(f.unsynced, keys)
		for name := range dirs {
			f.unsyncedDirs[name] = struct{}{}
		}
		return err
	}
	f.flushErr = err
	return err
}

// openError wraps the failure to open a file or directory for flushing. Unlike a failed flush, it loses no data.
type openError struct{ err error }

func (e *openError) Error() string { return e.err.Error() }
func (e *openError) Unwrap() error { return e.err }

func (f *files) flushFilesAndDirs(keys map[fileKey]*Queue, dirs map[string]struct{}) error {
	if len(keys)+len(dirs) > maxSingleFlushes {
		if err := flushFileSystem(f.dir); !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
	}
	for key, q := range keys {
		err := f.flushFile(q, key)
		if _, unopened := errors.AsType[*openError](err); err != nil && !unopened {
			err = f.recreateAndFlush(q, key, err)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", key.path(f.dir), err)
		}
	}
	for dir := range dirs {
		err := mmaplog.SyncDir(dir)
		switch {
		case err == nil, mmaplog.NoDirSync(err), errors.Is(err, fs.ErrNotExist): // its topic was dropped
		case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE): // these come from open, never from fsync
			return &openError{err}
		default:
			return err
		}
	}
	return nil
}

// flushFile flushes one file. It releases storeMu during the flush, so that the writer and the sweeper can continue.
// The sweeper may even delete this file.
func (f *files) flushFile(q *Queue, key fileKey) error {
	f.storeMu.Lock()
	o, err := f.openLocked(q, key)
	if err != nil {
		f.storeMu.Unlock()
		if err == errRemoved {
			return nil
		}
		return &openError{err}
	}
	o.flushing = true
	f.storeMu.Unlock()
	err = o.Flush()
	f.storeMu.Lock()
	o.flushing = false
	if o.evicted {
		o.Close()
	}
	f.storeMu.Unlock()
	return err
}
