package mmaplog

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/leasemq/leasemq/codec"
)

// The header of a segment with records never changes. If the last segment has an older format version, a single broker
// fills it first, after a FORMAT record that the caller appends. The next segment gets the newest version at the start,
// so that releases from before that record also refuse the directory. Versions never decrease from one segment to the next.

// Formats returns the oldest segment format version that this release reads, and the version that it writes.
func Formats() (reads, writes int) { return 1, formatVersion }

// Version returns the format version of the segment that is being appended to. That is the newest version, unless an
// upgraded log has yet to leave its old segment. Any goroutine may call Version after Start, and the result never decreases.
func (l *Log) Version() uint32 {
	if l.geo.segment(l.appended.Load()) < l.newestFrom { // endSegment publishes the new segment at once
		return l.tailVersion
	}
	return l.version
}

// upgradeNext gives the segment after the current one the newest format version, if an older release preallocated it.
// That segment has no records, so rewriting its header is enough, and needs no disk space.
func (l *Log) upgradeNext() error {
	next := l.geo.segment(l.recovery.End) + 1
	if l.newestFrom <= next {
		return nil
	}
	// A crash can leave several empty segments. Remove the last one first, so that there is never a gap.
	for l.prepared.Load() > next+1 {
		if err := l.dropLast(); err != nil {
			return err
		}
	}
	err := l.rewriteHeader(next)
	if IsShortage(err) { // possible on a copy-on-write file system
		l.o.Logger.Warn("cannot rewrite the header of the next log segment: recreating the segment",
			slog.Any("error", err))
		err = l.dropLast()
	}
	l.newestFrom = next
	return err
}

// prepareUpgrade creates the next segment if the current one has an older version, and the disk has room for it.
func (l *Log) prepareUpgrade() error {
	next := l.geo.segment(l.recovery.End) + 1
	if l.newestFrom < next || l.prepared.Load() > next {
		return nil
	}
	if err := l.prepareSegment(next); !IsShortage(err) {
		return err
	}
	return nil
}

// leaveOldSegment ends the current segment of a cluster's log if it has an older version, and a newer one is ready.
func (l *Log) leaveOldSegment() error {
	if next := l.geo.segment(l.recovery.End) + 1; l.newestFrom >= next && l.prepared.Load() > next {
		l.endSegment(&codec.Header{LeaseMs: l.appender.leaseMs, WallMs: l.appender.wallMs})
		if err := l.Sync(); err != nil {
			return err
		}
	}
	if l.Version() < replicatedVersion {
		return errors.New("mmaplog: the disk has no room for the new segment with which the log of a cluster begins")
	}
	return nil
}

// rewriteHeader rewrites the header of an empty segment. The file has a temporary name meanwhile, so if a crash tears
// the header, the next start removes the file.
func (l *Log) rewriteHeader(index uint64) error {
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
			err = l.withReserve(func() error { _, err := f.WriteAt(head, 0); return err })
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
	t := l.segments.Load()
	t.list[index-t.first].version = l.version
	return nil
}

// dropLast deletes the last segment, which must have no records, under its final or its temporary name. It may be
// called only before the log's goroutines start.
func (l *Log) dropLast() error {
	l.segMu.Lock()
	t := l.segments.Load()
	n := len(t.list) - 1
	s := t.list[n]
	l.segments.Store(&segmentTable{first: t.first, list: t.list[:n:n]})
	l.setPrepared(s.index)
	l.segMu.Unlock()
	l.openFiles.remove(s)
	for _, name := range []string{s.path, s.path + tmpSuffix} {
		if err := l.o.FS.Remove(name); err != nil && !isNotExist(err) {
			return fmt.Errorf("mmaplog: remove the empty segment %s: %w", name, err)
		}
	}
	if err := l.o.FS.SyncDir(l.dir); err != nil && !IsShortage(err) { // an empty segment that reappears is harmless
		return fmt.Errorf("mmaplog: remove the empty segment %s: %w", s.path, err)
	}
	return nil
}

func (l *Log) segmentPath(index uint64) string {
	return filepath.Join(l.dir, segmentName(l.geo.base(index)))
}
