package mmaplog

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/readfault"
)

// CheckSegment verifies the header of the segment that contains from, and calls fn for its records in [from, to). Both
// positions must be record boundaries at or below Synced. It reads the file through disk, which may bypass the page
// cache. Any goroutine may call it after Open.
//
// It returns a *RecordError for the first record that is invalid or unreadable, and for an invalid header, whose
// position is the segment's base. The error wraps ErrRemoved if the segment was deleted. A failed read that proves no
// damage is returned as it is.
func (l *Log) CheckSegment(disk FS, from, to uint64, fn func(Record)) error {
	seg, file, err := l.openForCheck(disk, from)
	if err != nil {
		return err
	}
	defer file.Close()
	base, next, f := l.geo.base(seg.index), from, &zeroingFile{file: file, diskReads: l.diskReads}
	s := segmentScan{file: f, disk: f, path: seg.path, base: base, size: int64(l.geo.segmentBytes)}
	s.readLimit = int64(min(to-base, l.geo.segmentBytes))
	s.to = s.readLimit
	stop, err := s.run(&chain{}, l.geo.offset(from), func(r Record) error {
		fn(r)
		next = r.Header.Position + uint64(codec.Padded(int(r.Header.Length)))
		return nil
	})
	switch {
	case readfault.IsFailure(err):
		return err
	case err != nil:
		return &RecordError{File: seg.path, Offset: l.geo.offset(next), Position: next, What: err.Error()}
	case !stop.ended && next < to:
		return &RecordError{File: seg.path, Offset: stop.off, Position: next, What: cmp.Or(stop.why, "the records stop")}
	}
	var head [segmentHeaderBytes]byte
	if _, err = f.ReadAt(head[:], 0); readfault.IsFailure(err) {
		return err
	} else if err == nil {
		_, err = parseSegmentHeader(head[:])
	}
	if err != nil {
		return &RecordError{File: seg.path, Position: base, What: "the header of the segment is damaged: " + err.Error()}
	}
	return nil
}

// NextRecord returns the position at which a check can continue after the damaged record at from: that of the next
// valid record below to in the same segment, or else the first position of the next segment. The rules of CheckSegment
// apply.
func (l *Log) NextRecord(disk FS, from, to uint64) (next uint64, err error) {
	next = l.SegmentEnd(from) + FirstPosition
	seg, f, err := l.openForCheck(disk, from)
	if err != nil {
		return next, err
	}
	defer f.Close()
	base, zeroing := l.geo.base(seg.index), &zeroingFile{file: f, diskReads: l.diskReads}
	s := segmentScan{file: zeroing, path: seg.path, base: base, size: int64(min(to-base, l.geo.segmentBytes))}
	_, err = s.search(l.geo.offset(from)+codec.Align, func(r Record) error {
		next = r.Header.Position
		return errStop
	})
	if errors.Is(err, errStop) {
		err = nil
	}
	return next, err
}

// openForCheck opens the segment that contains a position.
func (l *Log) openForCheck(disk FS, position uint64) (*segment, File, error) {
	seg, err := l.segmentAt(position)
	if err != nil {
		return nil, nil, err
	}
	f, err := disk.OpenFile(seg.path, os.O_RDONLY, 0)
	if err != nil {
		_, gone := l.segmentAt(position)
		return nil, nil, cmp.Or(gone, err)
	}
	return seg, f, nil
}

// rebuildHeader writes the header of the segment at base again.
func (l *Log) rebuildHeader(base uint64) error {
	seg, err := l.segmentAt(base)
	if err != nil {
		return err
	}
	if err := l.overwrite(base, l.headerOf(seg)); err != nil {
		return fmt.Errorf("mmaplog: rewrite the header of %s: %w", seg.path, err)
	}
	l.o.Logger.Warn("a damaged segment header was written again: check this machine's disk", slog.String("file", seg.path))
	return nil
}

// Rewrite repairs a record or a segment header that CheckSegment has found damaged. If the page cache or the log's
// memory has a valid copy of the record, Rewrite stores that. Otherwise it is like Restore.
func (l *Log) Rewrite(position uint64) error {
	if l.geo.offset(position) == 0 {
		return l.rebuildHeader(position)
	}
	h, err := l.ReadHeader(position)
	if errors.Is(err, ErrRemoved) || errors.Is(err, ErrClosed) {
		return err
	} else if err != nil {
		return l.Restore(position)
	}
	storeMax(&l.lastDamage, position) // even if the write succeeds, the disk may not keep it
	raw := make([]byte, h.Length)
	if _, err = l.readFile(raw, position); err == nil {
		_, _, _, err = codec.ReadRecord(raw)
	}
	if err == nil {
		err = l.overwrite(position, raw)
	}
	if err != nil {
		return fmt.Errorf("mmaplog: rewrite the record at position %d: %w", position, err)
	}
	l.o.Logger.Warn("a damaged record was restored from the page cache: check this machine's disk", slog.Uint64("position", position))
	return nil
}
