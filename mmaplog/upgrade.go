package mmaplog

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
)

// A log whose last segment has an older format version goes on in a new one, so that no segment ever holds a record
// that its version does not know. Versions never fall from one segment to the next.
//
// Start makes sure that the next segment has the newest version (renewNext, before the segments are opened for writing;
// makeNext, after that), and ends the old one with a SEGMENT_END record. Killed anywhere between, the next start does
// the rest. If the disk has no room for a next segment, the log goes on in the old one until it has.

// Formats returns the oldest format version of segments that a log is read from, and the one that it is written in.
func Formats() (reads, writes int) { return 1, formatVersion }

// Version is the format version of the segment that is being appended to: 6, or less while an old log has no room for
// a new segment. A record of a type that exists since version n may be appended if it is n or above, even if the record
// will lie in the next segment. Any goroutine may ask, after Start: the answer only grows.
func (l *Log) Version() uint32 {
	if l.geo.segment(l.appended.Load()) < l.newestFrom { // the end of a segment is published at once
		return l.tailVersion
	}
	return l.version
}

// renewNext gives the segment behind the tail the newest version, if it was made ahead with an older one. It has no
// records, so it can do without room on the disk: the file gets another header.
func (l *Log) renewNext() error {
	next := l.geo.segment(l.recovery.End) + 1
	if l.newestFrom <= next {
		return nil
	}
	for l.prepared.Load() > next+1 { // a crash can leave more than one; the last one goes first, so that there is never a gap
		if err := l.dropLast(); err != nil {
			return err
		}
	}
	err := l.renewHeader(next)
	if IsShortage(err) { // a file system that copies on write
		l.o.Logger.Warn("cannot rewrite the header of the next log segment: recreating the segment",
			slog.Any("error", err))
		err = l.dropLast()
	}
	l.newestFrom = next
	return err
}

// makeNext makes the segment behind a tail of an older version, if there is none, and tells whether the log can go on
// there.
func (l *Log) makeNext() (bool, error) {
	next := l.geo.segment(l.recovery.End) + 1
	if l.newestFrom < next {
		return false, nil
	}
	if l.prepared.Load() > next {
		return true, nil
	}
	err := l.prepareSegment(next)
	if IsShortage(err) {
		l.o.Logger.Warn("no disk space for a log segment of the new format: "+
			"keeping the old format until space is freed",
			slog.Any("error", err))
		return false, nil
	}
	return err == nil, err
}

// renewHeader writes the header of an empty segment anew. Meanwhile the file has a temporary name: if the header is
// torn, the next start removes the file.
func (l *Log) renewHeader(index uint64) error {
	path := l.segmentPath(index)
	tmp := path + tmpSuffix
	fs := l.o.FS
	for _, step := range []func() error{
		func() error { return fs.Rename(path, tmp) },
		func() error { return fs.SyncDir(l.dir) },
		func() error {
			f, err := fs.OpenFile(tmp, os.O_RDWR, 0)
			if err != nil {
				return err
			}
			head := make([]byte, segmentHeaderBytes)
			segmentHeader{l.version, int64(l.geo.segmentBytes), l.geo.base(index)}.put(head)
			err = l.onReserve(func() error { _, err := f.WriteAt(head, 0); return err })
			if err == nil {
				err = f.Sync()
			}
			return errors.Join(err, f.Close())
		},
		func() error { return fs.Rename(tmp, path) },
		func() error { return fs.SyncDir(l.dir) },
	} {
		if err := step(); err != nil {
			return fmt.Errorf("mmaplog: new header of the empty segment %s: %w", path, err)
		}
	}
	return nil
}

// dropLast removes the last segment, which has no records, under whichever of its two names it has. Only before the
// log's goroutines run.
func (l *Log) dropLast() error {
	l.segMu.Lock()
	t := l.segments.Load()
	n := len(t.list) - 1
	s := t.list[n]
	l.segments.Store(&segmentTable{first: t.first, list: t.list[:n:n]})
	l.segmentsExist(s.index)
	l.segMu.Unlock()
	l.reading.remove(s)
	for _, name := range []string{s.path, s.path + tmpSuffix} {
		if err := l.o.FS.Remove(name); err != nil && !isGone(err) {
			return fmt.Errorf("mmaplog: remove the empty segment %s: %w", name, err)
		}
	}
	if err := l.o.FS.SyncDir(l.dir); err != nil && !IsShortage(err) { // an empty segment that comes back does no harm
		return fmt.Errorf("mmaplog: remove the empty segment %s: %w", s.path, err)
	}
	return nil
}

func (l *Log) segmentPath(index uint64) string {
	return filepath.Join(l.dir, segmentName(l.geo.base(index)))
}
