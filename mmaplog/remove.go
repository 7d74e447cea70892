package mmaplog

import (
	"fmt"
	"log/slog"
)

// RemoveBefore deletes the segments that end at or below position, oldest first, and returns their number and total
// size. It keeps segments that are incomplete, unsynced or protected by a Hold, and always keeps the last one. To keep
// a snapshot usable, pass its From.LastPosition, so that recovery can still check the snapshot against that record.
//
// Each segment is removed from the readers' table and unlinked, and the directory is synced before the next one, so a
// crash cannot leave a gap. Reads in progress keep the file open. A disk error stops the deletion but does not fail the
// log. The error names the file; that segment is no longer readable, and the next call retries its deletion.
//
// Any goroutine may call RemoveBefore after Open.
func (l *Log) RemoveBefore(position uint64) (segments int, bytes int64, err error) {
	l.removeMu.Lock()
	defer l.removeMu.Unlock()
	for {
		select {
		case <-l.done:
			return segments, bytes, l.endError()
		default:
		}
		if l.removing == nil {
			if l.removing = l.takeOldest(position); l.removing == nil {
				return segments, bytes, nil
			}
		}
		l.copies.remove(0, l.First()) // every read of a file searches the copies
		if err := l.unlink(l.removing.path); err != nil {
			return segments, bytes, err
		}
		l.o.Logger.Debug("log segment removed", slog.Uint64("segment", l.geo.base(l.removing.index)))
		l.removing = nil
		l.spaceFreed.raise()
		l.stats.segmentsRemoved.Add(1)
		segments, bytes = segments+1, bytes+int64(l.geo.segmentBytes)
	}
}

// unlink durably deletes a segment's file.
func (l *Log) unlink(path string) (err error) {
	if f := l.openToShrink(path); f != nil {
		defer func() {
			if err == nil && syncsDirectories(l.o.FS) { // otherwise a power loss could bring back a truncated segment
				l.shrink(f)
			} else {
				f.Close()
			}
		}()
	}
	if err := l.o.FS.Remove(path); err != nil && !isNotExist(err) { // an earlier attempt may have unlinked it
		return fmt.Errorf("mmaplog: remove %s: %w", path, withoutPath(err))
	}
	if err := l.o.FS.SyncDir(l.dir); err != nil {
		return fmt.Errorf("mmaplog: sync of the directory after the removal of %s: %w", path, withoutPath(err))
	}
	return nil
}

// takeOldest removes the oldest segment from the readers' table and returns it, or returns nil if it must stay. The
// last segment always stays, although on a full disk it can be complete and synced. Without any segment, the log would
// restart at position 0.
func (l *Log) takeOldest(position uint64) *segment {
	l.segMu.Lock()
	defer l.segMu.Unlock()
	t := l.segments.Load()
	if len(t.list) < 2 {
		return nil
	}
	s := t.list[0]
	if l.geo.base(s.index+1) > min(position, l.heldFrom()) || s.index >= l.geo.segment(l.synced.Load()) {
		return nil
	}
	l.segments.Store(&segmentTable{first: t.first + 1, list: t.list[1:]})
	l.openFiles.remove(s)
	return s
}

// Space returns the available and total bytes of the data directory's file system. The space of deleted segments counts
// as available while it is being freed. Any goroutine may call Space.
func (l *Log) Space() (free, total int64, err error) {
	free, total, err = l.o.FS.Space(l.o.Dir)
	if err != nil {
		return free, total, fmt.Errorf("mmaplog: query free disk space: %w", err)
	}
	return min(free+l.shrinker.bytes.Load(), total), total, nil
}
