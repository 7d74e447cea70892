package mmaplog

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"io"

	"github.com/leasemq/leasemq/codec"
)

// Record is a record that was read from the log. When it is passed to a callback, its slices are valid only during the
// call.
type Record struct {
	Header   codec.Header
	Assigned []byte
	Payload  []byte
	Raw      []byte // the whole record without its padding
}

const (
	// scanBuffer is how many bytes a scan reads at once, unless a record is longer. The kernel's own read-ahead is
	// enough: FADV_WILLNEED was measured to halve the speed of a cold start, from 0.8 to 0.4 GB/s.
	scanBuffer   = 4 << 20
	searchBuffer = 1 << 20   // how many bytes a search reads at once
	searchBlock  = 4 << 10   // a search skips blocks of this size that contain only zeros
	fieldsEnd    = 16 + 8    // the header bytes up to the end of the position field
	headerPos    = 16        // the offset of the position field in a header
	noOffset     = int64(-1) // nothing was found
)

// ignoreRecord is the callback for a search that only counts records.
func ignoreRecord(Record) error { return nil }

// chain is the state of a scan that carries over from record to record, and from segment to segment.
type chain struct {
	last    codec.Header // the previous record, which the next must be consistent with; zero if there is none
	promise uint64       // the highest promise so far
	records int64
	bytes   int64
}

// segmentScan reads the records of one segment in order.
type segmentScan struct {
	file      io.ReaderAt
	disk      *zeroingFile // the file below file, if it reads lost blocks as zeros
	path      string
	base      uint64
	size      int64
	to        int64 // read no record that begins at or after this offset; 0 means no limit
	readLimit int64 // read no byte at or after this offset; 0 means no limit
	zeroFrom  int64 // the file is known to be zero from this offset on, so search stops here; 0 if unknown

	buf []byte // the bytes of the file from off on
	off int64
	lo  int // the start of the next record in buf
}

// scanStop says where and why the scan of a segment stopped.
type scanStop struct {
	off          int64  // the offset after the last valid record
	ended        bool   // the scan reached a SEGMENT_END record
	bounded      bool   // the scan reached one of its limits
	inconsistent bool   // a record with a valid checksum contradicts the earlier ones
	why          string // why the bytes at off are not a valid record; empty if their length field is 0
}

// run calls fn for each valid record from off on, and returns where the valid records end. It returns an error only if
// fn or a read fails.
func (s *segmentScan) run(c *chain, off int64, fn func(Record) error) (scanStop, error) {
	s.off, s.lo, s.buf = off, 0, s.buf[:0]
	for {
		at := s.off + int64(s.lo)
		stop := func(format string, args ...any) (scanStop, error) {
			return scanStop{off: at, why: fmt.Sprintf(format, args...)}, nil
		}
		switch {
		case s.to > 0 && at >= s.to, s.readLimit > 0 && at+codec.HeaderBytes > s.readLimit:
			return scanStop{off: at, bounded: true}, nil
		case at+codec.HeaderBytes > s.size:
			return stop("the segment ends without a closing record")
		}
		head, err := s.peek(codec.HeaderBytes)
		if err != nil {
			return scanStop{}, err
		}
		length := int64(binary.LittleEndian.Uint32(head))
		own := binary.LittleEndian.Uint64(head[headerPos:])
		pos := s.base + uint64(at)
		switch {
		case s.disk.hasLost(at, at+codec.HeaderBytes):
			return stop("the disk cannot read a sector of the record")
		case length == 0:
			return scanStop{off: at}, nil
		case length < codec.HeaderBytes || length > MaxRecordBytes || at+length > s.size:
			return stop("a record cannot have %d bytes there", length)
		case own != pos:
			return stop("the record there belongs to position %d", own)
		case s.readLimit > 0 && at+length > s.readLimit:
			return scanStop{off: at, bounded: true}, nil
		}
		raw, err := s.peek(int(length))
		if err != nil {
			return scanStop{}, err
		}
		h, assigned, payload, err := codec.ReadRecord(raw)
		contradiction := ""
		switch {
		case s.disk.hasLost(at, at+length):
			return stop("the disk cannot read a sector of the record")
		case err != nil:
			return stop("%v", err)
		case h.Epoch < c.last.Epoch:
			return stop("the record there is of epoch %d, the one before of epoch %d", h.Epoch, c.last.Epoch)
		case h.LeaseMs < c.last.LeaseMs:
			contradiction = fmt.Sprintf("the lease clock falls from %d ms to %d ms", c.last.LeaseMs, h.LeaseMs)
		case h.Synced > pos:
			contradiction = fmt.Sprintf("a record promises that position %d, beyond its own, was durable", h.Synced)
		}
		if contradiction != "" {
			return scanStop{off: at, inconsistent: true, why: contradiction}, nil
		}
		if err := fn(Record{Header: h, Assigned: assigned, Payload: payload, Raw: raw}); err != nil {
			return scanStop{}, fmt.Errorf("mmaplog: record at position %d (%s, byte %d): %w", pos, s.path, at, err)
		}
		c.last = h
		c.promise = max(c.promise, h.Synced)
		c.records++
		c.bytes += length
		s.lo += codec.Padded(int(length))
		if h.Type == codec.TypeSegmentEnd {
			return scanStop{off: s.off + int64(s.lo), ended: true}, nil
		}
	}
}

// readRecord reads and verifies the record at off, which must end at or before the offset have. It returns a
// *RecordError if there is no valid record, or a read error.
func (s *segmentScan) readRecord(off, have int64) (Record, error) {
	bad := func(format string, args ...any) (Record, error) {
		return Record{}, &RecordError{File: s.path, Offset: off, Position: s.base + uint64(off), What: fmt.Sprintf(format, args...)}
	}
	if off < segmentHeaderBytes || off%codec.Align != 0 {
		return bad("no record can begin there")
	}
	if off+codec.HeaderBytes > have {
		return bad("the records end at byte %d", have)
	}
	var head [codec.HeaderBytes]byte
	if err := readFull(s.file, s.path, head[:], off); err != nil {
		return Record{}, err
	}
	h := codec.ParseHeader(head[:])
	switch {
	case h.Length < codec.HeaderBytes || h.Length > MaxRecordBytes || off+int64(h.Length) > have:
		return bad("a record cannot have %d bytes there", h.Length)
	case h.Position != s.base+uint64(off):
		return bad("the record there belongs to position %d", h.Position)
	}
	raw := make([]byte, h.Length)
	if err := readFull(s.file, s.path, raw, off); err != nil {
		return Record{}, err
	}
	h, assigned, payload, err := codec.ReadRecord(raw)
	if err != nil {
		return bad("%v", err)
	}
	return Record{Header: h, Assigned: assigned, Payload: payload, Raw: raw}, nil
}

// readFull fills b from the file. Reaching the end of the file first is an error.
func readFull(file io.ReaderAt, path string, b []byte, off int64) error {
	n, err := file.ReadAt(b, off)
	if n == len(b) {
		return nil
	}
	if err == nil || err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("mmaplog: read %s at %d: %w", path, off+int64(n), withoutPath(err))
}

// peek returns the next n bytes, which the segment must contain. They are valid until the next call.
func (s *segmentScan) peek(n int) ([]byte, error) {
	if s.lo+n <= len(s.buf) {
		return s.buf[s.lo : s.lo+n], nil
	}
	if s.lo > len(s.buf) { // the padding of the last record was not read
		s.off, s.lo, s.buf = s.off+int64(s.lo), 0, s.buf[:0]
	}
	rest := s.buf[s.lo:]
	if size := max(int(min(scanBuffer, s.size)), n); cap(s.buf) < size {
		s.buf = make([]byte, len(rest), size)
		copy(s.buf, rest)
	} else {
		s.buf = s.buf[:copy(s.buf[:len(rest)], rest)]
	}
	s.off, s.lo = s.off+int64(s.lo), 0
	from := s.off + int64(len(s.buf))
	end := s.size
	if s.readLimit > 0 {
		end = s.readLimit // the writer may be changing the bytes after it
	}
	more := min(int64(cap(s.buf)-len(s.buf)), end-from)
	got := len(s.buf)
	s.buf = s.buf[:got+int(more)]
	if err := readFull(s.file, s.path, s.buf[got:], from); err != nil {
		return nil, err
	}
	return s.buf[:n], nil
}

// leftovers describes what a search found after the last valid record of a segment.
type leftovers struct {
	used    int64  // the offset after the last nonzero byte; noOffset if all bytes are zero
	records int    // the number of valid records
	end     int64  // the offset after the last of those records
	bytes   int64  // their total size
	promise uint64 // their highest promise
}

// search looks for valid records at every multiple of 8 bytes in [off, size), and calls found for each. A record is
// valid if it contains its own position and has a correct checksum. The promises of these records distinguish damage
// from a torn tail.
func (s *segmentScan) search(off int64, found func(Record) error) (leftovers, error) {
	b := leftovers{used: noOffset}
	if off >= s.size {
		return b, nil
	}
	zero := make([]byte, searchBlock)
	buf := make([]byte, min(searchBuffer+fieldsEnd, s.size-off))
	var record []byte
	skip := off // the end of the last record found
	for end := cmp.Or(s.zeroFrom, s.size); off < end; off += searchBuffer {
		window := buf[:min(int64(len(buf)), s.size-off)]
		if err := readFull(s.file, s.path, window, off); err != nil {
			return b, err
		}
		for start := 0; start < min(len(window), searchBuffer); start += searchBlock {
			block := window[start:min(start+searchBlock, len(window))]
			if bytes.Equal(block, zero[:len(block)]) {
				continue // no header begins here, because its length would not be zero
			}
			used := len(bytes.TrimRight(block, "\x00"))
			b.used = off + int64(start+used)
			for i := start; i < start+used && i+fieldsEnd <= len(window); i += codec.Align {
				at := off + int64(i)
				if at < skip || binary.LittleEndian.Uint64(window[i+headerPos:]) != s.base+uint64(at) {
					continue
				}
				length := int64(binary.LittleEndian.Uint32(window[i:]))
				if length < codec.HeaderBytes || length > MaxRecordBytes || at+length > s.size {
					continue
				}
				if int64(cap(record)) < length {
					record = make([]byte, length)
				}
				record = record[:length]
				if err := readFull(s.file, s.path, record, at); err != nil {
					return b, err
				}
				h, assigned, payload, err := codec.ReadRecord(record)
				if err != nil {
					continue
				}
				b.records++
				b.bytes += length
				b.promise = max(b.promise, h.Synced)
				skip = at + int64(codec.Padded(int(length)))
				b.end = skip
				if err := found(Record{Header: h, Assigned: assigned, Payload: payload, Raw: record}); err != nil {
					return b, fmt.Errorf("mmaplog: record at position %d (%s, byte %d): %w", h.Position, s.path, at, err)
				}
			}
		}
	}
	return b, nil
}
