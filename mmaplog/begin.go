package mmaplog

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
)

// Found describes the segment files before recovery has read any record. It is valid only during Options.Begin.
type Found struct {
	First        uint64 // the position of the first record of the oldest segment; 0 if there is no segment
	End          uint64 // the end of the last segment file; 0 if there is no segment
	SegmentBytes int64

	v *recoverer
}

// ReadHeader verifies the length, position and checksum of the record at a position, and returns its header. It returns
// a *RecordError if there is no valid record, an error that wraps ErrRemoved below First, or a read error.
func (f *Found) ReadHeader(position uint64) (codec.Header, error) {
	index := f.v.l.geo.segment(position)
	switch {
	case len(f.v.files) == 0 || index >= f.v.end():
		return codec.Header{}, &RecordError{File: f.v.l.dir, Position: position, What: fmt.Sprintf("the last segment ends at position %d", f.End)}
	case index < f.v.first:
		return codec.Header{}, removed(position, f.First)
	}
	r, err := f.v.readRecord(position)
	return r.Header, err
}

// From describes the record boundary at which a replay begins. It comes from a snapshot, which guarantees that all
// earlier records are durable and already applied. If Position is 0, the whole log is replayed.
type From struct {
	Position     uint64 // the first record to replay; it follows LastPosition, possibly in the next segment
	LastPosition uint64 // the last record below Position
	LastCRC      uint32
	// The epoch and clocks of the record at LastPosition. The replayed records must be consistent with them.
	Epoch   uint32
	LeaseMs int64
	WallMs  int64

	// Durable is a position below which the log is known to have been durable, for example from a newer snapshot whose
	// records are missing. If the log ends before Durable, it is damaged. 0 means that no such position is known.
	Durable uint64
}

// begin calls Options.Begin to learn where the replay begins, and checks the result against the files. Everything below
// that position is durable, so rewrite never goes below it.
func (v *recoverer) begin() error {
	found := &Found{SegmentBytes: v.r.SegmentBytes, v: v}
	if len(v.files) > 0 {
		found.First, found.End = v.l.geo.first(v.first), v.l.geo.base(v.end())
	}
	var from From
	if ask := v.l.o.Begin; ask != nil {
		var err error
		if from, err = ask(found); err != nil {
			return fmt.Errorf("mmaplog: find the start of the replay: %w", err)
		}
	}
	v.durable = from.Durable
	if from.Position != 0 {
		return v.anchor(from)
	}
	if v.first > 0 {
		return missing(v.l.dir, v.l.geo.base(v.first-1),
			fmt.Sprintf("the log begins after it, with %s, and no snapshot covers it", segmentName(v.l.geo.base(v.first))))
	}
	v.start = v.l.geo.first(0)
	return nil
}

// anchor checks that the log contains the last record that from describes, and that from.Position follows that record.
func (v *recoverer) anchor(from From) error {
	geo, pos, last := v.l.geo, from.Position, from.LastPosition
	index, lastIndex := geo.segment(pos), geo.segment(last)
	refuse := func(path string, at uint64, format string, args ...any) error {
		return &AnchorError{File: path, Position: at, What: fmt.Sprintf(format, args...)}
	}
	v.start, v.r.From, v.chain.promise = pos, pos, pos
	switch {
	case len(v.files) == 0:
		return refuse(v.l.dir, pos, "there is no segment file")
	case index > v.end() || index == v.end() && pos != geo.first(index):
		return refuse(v.l.dir, pos, "the last segment ends at position %d", geo.base(v.end()))
	case geo.offset(pos) < segmentHeaderBytes || pos%codec.Align != 0:
		return refuse(v.l.dir, pos, "no record can begin there")
	case index < v.first:
		return missing(v.l.dir, geo.base(index),
			fmt.Sprintf("the log begins after it, with %s, and the oldest snapshot needs it from position %d on", segmentName(geo.base(v.first)), pos))
	case pos == geo.first(v.first) && last < pos && (index == 0 || lastIndex+1 == index):
		// The segment with the last record was deleted, or the log was empty, so there is nothing to compare.
		v.chain.last = codec.Header{Position: last, CRC: from.LastCRC, Epoch: from.Epoch, LeaseMs: from.LeaseMs, WallMs: from.WallMs}
		return nil
	case last >= pos || lastIndex < v.first || index-lastIndex > 1:
		return refuse(v.l.dir, pos, "no record at position %d can be the last one before it", last)
	}
	r, err := v.readRecord(last)
	if bad, ok := errors.AsType[*RecordError](err); ok {
		return refuse(bad.File, last, "%s", bad.What)
	} else if err != nil {
		return err
	}
	h, path := r.Header, v.files[lastIndex-v.first].path
	switch {
	case h.CRC != from.LastCRC:
		return refuse(path, last, "the record there has the checksum %08x, not %08x", h.CRC, from.LastCRC)
	case h.Epoch != from.Epoch || h.LeaseMs != from.LeaseMs || h.WallMs != from.WallMs:
		return refuse(path, last, "the record there has epoch %d and clocks %d ms and %d ms, not %d, %d ms and %d ms",
			h.Epoch, h.LeaseMs, h.WallMs, from.Epoch, from.LeaseMs, from.WallMs)
	}
	next := v.positionAfter(h)
	if next != pos && index > lastIndex && h.Type != codec.TypeSegmentEnd { // only a SEGMENT_END may lie between
		if r, err := v.readRecord(next); err == nil && r.Header.Type == codec.TypeSegmentEnd {
			h = r.Header
			next = v.positionAfter(h)
		}
	}
	if next != pos {
		return refuse(path, pos, "the record at position %d is followed by position %d", last, next)
	}
	v.chain.last = h
	return nil
}

// positionAfter returns the position of the record that follows the one with header h.
func (v *recoverer) positionAfter(h codec.Header) uint64 {
	if h.Type == codec.TypeSegmentEnd {
		return v.l.geo.first(v.l.geo.segment(h.Position) + 1)
	}
	return h.Position + uint64(codec.Padded(int(h.Length)))
}

// readRecord reads the record at a position, which must lie in one of v.files.
func (v *recoverer) readRecord(position uint64) (Record, error) {
	s := v.scanOf(v.l.geo.segment(position), nil)
	return s.readRecord(v.l.geo.offset(position), s.size)
}
