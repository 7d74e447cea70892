package mmaplog

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"io"

	"github.com/leasemq/leasemq/codec"
)

// Record is one record as the log gives it out. The slices are valid during the call only.
type Record struct {
	Header   codec.Header
	Assigned []byte
	Payload  []byte
	Raw      []byte // the whole record without its padding
}

const (
	// Bytes read at once; a longer record gets a longer buffer. The kernel reads ahead by itself: asking for it with
	// FADV_WILLNEED made a cold start slower (0.4 instead of 0.8 GB/s).
	scanBuffer = 4 << 20
	lookBuffer = 1 << 20   // the same, behind the end of the data
	lookBlock  = 4 << 10   // skipped at once where it is all zero
	fieldsEnd  = 16 + 8    // header bytes that hold length and own position
	headerPos  = 16        // offset of the own position in a header
	noOffset   = int64(-1) // nothing found
)

// noRecord is for a search that only counts.
func noRecord(Record) error { return nil }

// chain is what a record must fit on to: the state that the records before it left. It is the
// same from segment to segment.
type chain struct {
	last    codec.Header // the record before; zero if there is none
	promise uint64       // newest: all below was durable
	records int64
	bytes   int64
}

// segmentScan reads the records of one segment in order.
type segmentScan struct {
	file     io.ReaderAt
	path     string
	base     uint64
	size     int64
	to       int64 // no record that begins here or behind is read; 0: no such bound
	have     int64 // nor one that ends behind this, nor any byte there; 0: no such bound
	zeroFrom int64 // the file is known to be zero from here on, so look ends here; 0: not known

	buf []byte // file bytes from off on
	off int64
	lo  int // start of the next record in buf
}

// scanStop says why a segment's records end.
type scanStop struct {
	off     int64  // where: the offset behind the last good record
	ended   bool   // by a SEGMENT_END record
	bounded bool   // by the bounds of the scan
	wrong   bool   // by a record that is good and yet contradicts the ones before it
	why     string // what is there instead of a good record; empty for a zero word
}

// run calls fn for every good record from off on and says where they end. Errors: those of fn and of
// reading.
func (s *segmentScan) run(c *chain, off int64, fn func(Record) error) (scanStop, error) {
	s.off, s.lo, s.buf = off, 0, s.buf[:0]
	for {
		at := s.off + int64(s.lo)
		stop := func(format string, args ...any) (scanStop, error) {
			return scanStop{off: at, why: fmt.Sprintf(format, args...)}, nil
		}
		switch {
		case s.to > 0 && at >= s.to, s.have > 0 && at+codec.HeaderBytes > s.have:
			return scanStop{off: at, bounded: true}, nil
		case at+codec.HeaderBytes > s.size:
			return stop("the segment ends without a closing record")
		}
		head, err := s.need(codec.HeaderBytes)
		if err != nil {
			return scanStop{}, err
		}
		length := int64(binary.LittleEndian.Uint32(head))
		own := binary.LittleEndian.Uint64(head[headerPos:])
		pos := s.base + uint64(at)
		switch {
		case length == 0:
			return scanStop{off: at}, nil
		case length < codec.HeaderBytes || length > MaxRecordBytes || at+length > s.size:
			return stop("a record cannot have %d bytes there", length)
		case own != pos:
			return stop("the record there belongs to position %d", own)
		case s.have > 0 && at+length > s.have:
			return scanStop{off: at, bounded: true}, nil
		}
		raw, err := s.need(int(length))
		if err != nil {
			return scanStop{}, err
		}
		h, assigned, payload, err := codec.ReadRecord(raw)
		contradiction := ""
		switch {
		case err != nil:
			return stop("%v", err)
		case h.Epoch < c.last.Epoch:
			return stop("the record there is of epoch %d, the one before of epoch %d", h.Epoch, c.last.Epoch)
		case h.LeaseMs < c.last.LeaseMs:
			contradiction = fmt.Sprintf("the lease clock falls from %d ms to %d ms", c.last.LeaseMs, h.LeaseMs)
		case h.Synced > pos:
			contradiction = fmt.Sprintf("a record promises that position %d, behind itself, was durable", h.Synced)
		}
		if contradiction != "" {
			return scanStop{off: at, wrong: true, why: contradiction}, nil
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

// readRecord reads and checks the one record at off, of which nothing is known but that it should end at or
// below have. The error is a *RecordError, or that of reading.
func (s *segmentScan) readRecord(off, have int64) (Record, error) {
	bad := func(format string, args ...any) (Record, error) {
		return Record{}, &RecordError{File: s.path, Offset: off, Position: s.base + uint64(off), What: fmt.Sprintf(format, args...)}
	}
	if off < segmentHeaderBytes || off%codec.Align != 0 {
		return bad("no record can begin there")
	}
	if off+codec.HeaderBytes > have {
		return bad("it lies behind byte %d, where the records end", have)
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

// readFull fills b from the file; the end of the file is an error.
func readFull(file io.ReaderAt, path string, b []byte, off int64) error {
	n, err := file.ReadAt(b, off)
	if n == len(b) {
		return nil
	}
	if err == nil || err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("mmaplog: read %s at %d: %w", path, off+int64(n), bare(err))
}

// need returns the next n bytes, which the segment has. They stay valid until the next call.
func (s *segmentScan) need(n int) ([]byte, error) {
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
	if s.have > 0 {
		end = s.have // what lies behind it may be changing
	}
	more := min(int64(cap(s.buf)-len(s.buf)), end-from)
	got := len(s.buf)
	s.buf = s.buf[:got+int(more)]
	if err := readFull(s.file, s.path, s.buf[got:], from); err != nil {
		return nil, err
	}
	return s.buf[:n], nil
}

// behind is what lies behind the end of the data in a segment.
type behind struct {
	used    int64  // offset behind the last byte that is not zero; noOffset if all are zero
	records int    // good records
	end     int64  // offset behind the last of them
	bytes   int64  // their length
	promise uint64 // newest promise in them
}

// look searches [off, size) for records at 8-byte steps: anything that names its own position and has a
// good checksum. They decide between a torn tail and damage. found is called for each.
func (s *segmentScan) look(off int64, found func(Record) error) (behind, error) {
	b := behind{used: noOffset}
	if off >= s.size {
		return b, nil
	}
	zero := make([]byte, lookBlock)
	buf := make([]byte, min(lookBuffer+fieldsEnd, s.size-off))
	var record []byte
	skip := off // good records are stepped over whole
	for end := cmp.Or(s.zeroFrom, s.size); off < end; off += lookBuffer {
		window := buf[:min(int64(len(buf)), s.size-off)]
		if err := readFull(s.file, s.path, window, off); err != nil {
			return b, err
		}
		for start := 0; start < min(len(window), lookBuffer); start += lookBlock {
			block := window[start:min(start+lookBlock, len(window))]
			if bytes.Equal(block, zero[:len(block)]) {
				continue // no header begins here: its length is not zero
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
