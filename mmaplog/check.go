package mmaplog

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"

	"github.com/leasemq/leasemq/codec"
)

// CheckSegment verifies the header of the segment that contains from, and calls fn for its records in [from, to). Both
// positions must be record boundaries at or below Synced. It reads the file through disk, which may bypass the page
// cache. Any goroutine may call it after Open.
//
// It returns a *RecordError for the first record that is invalid or unreadable, and for an invalid header, whose
// position is the segment's base. The error wraps ErrRemoved if the segment was deleted.
func (l *Log) CheckSegment(disk FS, from, to uint64, fn func(Record)) error {
	seg, err := l.segmentAt(from)
	if err != nil {
		return err
	}
	f, err := disk.OpenFile(seg.path, os.O_RDONLY, 0)
	if err != nil {
		_, gone := l.segmentAt(from)
		return cmp.Or(gone, err)
	}
	defer f.Close()
	base, next := l.geo.base(seg.index), from
	s := segmentScan{file: f, path: seg.path, base: base, size: int64(l.geo.segmentBytes)}
	s.readLimit = int64(min(to-base, l.geo.segmentBytes))
	s.to = s.readLimit
	stop, err := s.run(&chain{}, l.geo.offset(from), func(r Record) error {
		fn(r)
		next = r.Header.Position + uint64(codec.Padded(int(r.Header.Length)))
		return nil
	})
	switch {
	case err != nil:
		return &RecordError{File: seg.path, Offset: l.geo.offset(next), Position: next, What: err.Error()}
	case !stop.ended && next < to:
		return &RecordError{File: seg.path, Offset: stop.off, Position: next, What: cmp.Or(stop.why, "the records stop")}
	}
	var head [segmentHeaderBytes]byte
	if _, err = f.ReadAt(head[:], 0); err == nil {
		_, err = parseSegmentHeader(head[:])
	}
	if err != nil {
		return &RecordError{File: seg.path, Position: base, What: "the header of the segment is damaged: " + err.Error()}
	}
	return nil
}

// Rewrite repairs a record that CheckSegment has found damaged. If the page cache still has a valid copy, Rewrite
// stores that. Otherwise it is like Restore.
func (l *Log) Rewrite(position uint64) error {
	h, err := l.ReadHeader(position)
	if errors.Is(err, ErrRemoved) || errors.Is(err, ErrClosed) {
		return err
	} else if err != nil {
		return l.Restore(position)
	}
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
