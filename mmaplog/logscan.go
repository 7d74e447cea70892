package mmaplog

import (
	"cmp"
	"context"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/readfault"
)

// Scan calls fn, in log order, for each record that begins in [from, to), including the log's own records. from must be
// a record boundary. Scan reads the segment files, so it waits for the disk, and stops at the first record that was not
// completely written when it was called. Any goroutine may call it after Open.
//
// Scan returns a *RecordError for an invalid or lost record, and an error that wraps ErrRemoved when it reaches a
// deleted segment. It does not prevent deletions, but can finish the segment that it is reading.
func (l *Log) Scan(ctx context.Context, from, to uint64, fn func(Record) error) error {
	written := l.written.Load()
	done := ctx.Done()
	each := func(r Record) error {
		select {
		case <-done:
			return ctx.Err()
		default:
			return fn(r)
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	var c chain
	var buf []byte
	for from < min(to, written) {
		stop, used, err := l.scanSegment(&c, buf, from, to, written, each)
		if err != nil {
			return err
		}
		if !stop.ended {
			return nil
		}
		buf, from = used, l.geo.first(l.geo.segment(from)+1)
	}
	return nil
}

// scanSegment performs the part of a Scan that lies in the segment of from. It reuses and returns the read buffer.
func (l *Log) scanSegment(c *chain, buf []byte, from, to, written uint64, fn func(Record) error) (scanStop, []byte, error) {
	seg, err := l.openAt(from)
	if err != nil {
		return scanStop{}, nil, err
	}
	defer seg.release()
	base, off := l.geo.base(seg.index), l.geo.offset(from)
	s := l.scanOf(seg)
	s.buf = buf
	// from is below both limits, so a limit in this segment has an offset above 0, and 0 can mean no limit.
	if to-base < l.geo.segmentBytes {
		s.to = int64(to - base)
	}
	if written-base < l.geo.segmentBytes {
		s.readLimit = int64(written - base)
	}
	if off < segmentHeaderBytes || off%codec.Align != 0 {
		return scanStop{}, nil, &RecordError{File: seg.path, Offset: off, Position: from, What: "no record can begin there"}
	}
	stop, err := s.run(c, off, fn)
	if err == nil && !stop.ended && !stop.bounded {
		err = &RecordError{File: seg.path, Offset: stop.off, Position: base + uint64(stop.off), What: cmp.Or(stop.why, "the records stop")}
	}
	return stop, s.buf, err
}

// ReadHeader verifies the length, position and checksum of the record at a position below Written, and returns its
// header. It waits for the disk. It returns a *RecordError if there is no valid record, an error that wraps ErrRemoved
// if the segment was deleted, or a read error.
func (l *Log) ReadHeader(position uint64) (codec.Header, error) {
	written := l.written.Load()
	if position >= written {
		return codec.Header{}, &RecordError{File: l.dir, Position: position, What: "it was not written yet"}
	}
	if c, ok := l.copies.first(position, 1); ok && c.position == position && position >= l.First() {
		return codec.ParseHeader(c.raw), nil
	}
	seg, err := l.openAt(position)
	if err != nil {
		return codec.Header{}, err
	}
	defer seg.release()
	base := l.geo.base(seg.index)
	s := segmentScan{file: seg.file, path: seg.path, base: base}
	var r Record
	err = readfault.Classify(func() (err error) {
		r, err = s.readRecord(l.geo.offset(position), int64(min(written-base, l.geo.segmentBytes)))
		return err
	}, l.diskReads)
	return r.Header, err
}

// SegmentEnd returns the end of the segment that contains position, which is the base of the next segment.
func (l *Log) SegmentEnd(position uint64) uint64 { return l.geo.base(l.geo.segment(position) + 1) }
