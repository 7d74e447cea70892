package mmaplog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/leasemq/leasemq/codec"
)

// These constants are part of the on-disk format, which docs/reference/file-formats.md also describes. The data
// directory contains:
//
//	<Dir>/LOCK                       locked while a broker runs; holds its pid
//	<Dir>/io                         the I/O mode that a release up to 0.7 has saved (JSON)
//	<Dir>/log/<base>.log             a segment; base is its first position, 20 digits
//	<Dir>/log/<base>.log.tmp         a segment being created; removed at the next start
//	<Dir>/log/<base>.log.aside-<n>   data that recovery or Repair moved out of the log; never read, never deleted
//
// A segment file has exactly SegmentBytes bytes, and begins with this header:
//
//	 0  8 bytes  "leasemqL"
//	 8  u32      format version
//	12  u32      CRC-32C over bytes 0..63 with this field zero
//	16  u64      segment bytes
//	24  u64      base position: the position of the file's byte 0
//	32  32 bytes zero
//
// The records follow (see codec.Header). A position p lies in segment p / SegmentBytes at offset p % SegmentBytes.
const (
	segmentMagic       = "leasemqL"
	formatVersion      = codec.NewestFormat // the version of new segments; older versions are still read
	replicatedVersion  = 8                  // the version of a replicated log's new segments, which must be equal on all nodes
	segmentHeaderBytes = 64

	// endBytes is kept free at the end of each segment for its SEGMENT_END record.
	endBytes = codec.HeaderBytes

	minSegmentBytes = 64 << 10
	maxSegmentBytes = 4 << 30

	// maxBase is the highest base position of a segment. It keeps sums of positions and sizes from overflowing.
	maxBase = 1 << 62

	// MaxRecordBytes limits the size of a record, and thus the memory that a damaged length field can make a reader
	// allocate. Small segments or a small ring lower the limit; see Log.MaxRecord.
	MaxRecordBytes = 16 << 20

	lockName   = "LOCK"
	ioName     = "io"
	logDirName = "log"
	suffix     = ".log"
	tmpSuffix  = ".tmp"
	asideMark  = ".aside-"
	baseDigits = 20
)

func segmentName(base uint64) string { return fmt.Sprintf("%0*d%s", baseDigits, base, suffix) }

// parseSegmentName returns the base position of a segment's file name.
func parseSegmentName(name string) (uint64, bool) {
	digits, ok := strings.CutSuffix(name, suffix)
	if !ok || len(digits) != baseDigits {
		return 0, false
	}
	base, err := strconv.ParseUint(digits, 10, 64)
	return base, err == nil
}

// segmentHeader holds the fields of a segment header.
type segmentHeader struct {
	version      uint32
	segmentBytes int64
	base         uint64
}

func (h segmentHeader) put(b []byte) {
	clear(b[:segmentHeaderBytes])
	copy(b, segmentMagic)
	binary.LittleEndian.PutUint32(b[8:], h.version)
	binary.LittleEndian.PutUint64(b[16:], uint64(h.segmentBytes))
	binary.LittleEndian.PutUint64(b[24:], h.base)
	binary.LittleEndian.PutUint32(b[12:], codec.Checksum(0, b[:segmentHeaderBytes]))
}

// parseSegmentHeader decodes and checks a segment header. For a version that is too new, it returns a *VersionError
// whose File the caller must set.
func parseSegmentHeader(b []byte) (h segmentHeader, err error) {
	if string(b[:len(segmentMagic)]) != segmentMagic {
		return h, errors.New("the file does not begin like a leasemq segment")
	}
	var head [segmentHeaderBytes]byte
	copy(head[:], b)
	clear(head[12:16])
	if sum := codec.Checksum(0, head[:]); sum != binary.LittleEndian.Uint32(b[12:]) {
		return h, errors.New("the checksum of the segment header is wrong")
	}
	version := binary.LittleEndian.Uint32(b[8:])
	if version > formatVersion {
		return h, &VersionError{Found: version, Known: formatVersion}
	} else if version == 0 {
		return h, errors.New("the segment header has the invalid format version 0")
	}
	size := binary.LittleEndian.Uint64(b[16:])
	if !validSegmentBytes(int64(size)) {
		return h, fmt.Errorf("the segment header has the invalid segment size %d", size)
	}
	return segmentHeader{version: version, segmentBytes: int64(size), base: binary.LittleEndian.Uint64(b[24:])}, nil
}

func validSegmentBytes(n int64) bool {
	return n >= minSegmentBytes && n <= maxSegmentBytes && n%(64<<10) == 0
}

// remainder returns n % size. The usual sizes are powers of two, for which it avoids a division that takes older CPUs as
// long as copying a small message.
func remainder(n, size uint64) uint64 {
	if size&(size-1) == 0 {
		return n & (size - 1)
	}
	return n % size
}

// geometry converts between positions, segment numbers and file offsets for one segment size.
type geometry struct{ segmentBytes uint64 }

func (g geometry) segment(pos uint64) uint64 { return pos / g.segmentBytes }
func (g geometry) offset(pos uint64) int64   { return int64(remainder(pos, g.segmentBytes)) }
func (g geometry) base(segment uint64) uint64 {
	return segment * g.segmentBytes
}

// first returns the position of a segment's first record.
func (g geometry) first(segment uint64) uint64 {
	return segment*g.segmentBytes + segmentHeaderBytes
}

// maxRecord returns the size of the largest record that a segment can hold.
func (g geometry) maxRecord() int {
	return int(min(MaxRecordBytes, g.segmentBytes-segmentHeaderBytes-endBytes))
}

// fits reports whether a record of n bytes at pos leaves room for the SEGMENT_END record.
func (g geometry) fits(pos uint64, n int) bool {
	return uint64(g.offset(pos))+uint64(codec.Padded(n))+endBytes <= g.segmentBytes
}

// FirstPosition is the position of the first record of a log. It is also the offset of the first record in every
// segment.
const FirstPosition = segmentHeaderBytes
