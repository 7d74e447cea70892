// Package logread reads the records of a pop from the log, with few system calls and few copies.
//
// The records of a batch are adjacent, so one read fetches them. Messages that are sent singly alternate in the log
// with those of other queues and topics. A system call for each of them would double the cost of a pop, and so would
// reading all that lies between them. The pops of the other queues soon need those bytes, so a [Reader] keeps them
// (cache.go).
//
// The package verifies nothing. A caller that finds a damaged record must call [Reader.Forget].
package logread

import (
	"cmp"
	"errors"
	"slices"
	"sync"
)

const (
	// blockBytes is the unit in which the log is cached, and the size of the largest read that includes other records.
	blockBytes = 256 << 10
	// callBytes is how many bytes can be copied in the time of one system call.
	callBytes = 16 << 10
	// maxReadFactor bounds a read that is not kept, as a multiple of the bytes that were asked for.
	maxReadFactor = 8
)

type buffer [blockBytes]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

// ErrCold means that a read would have to wait for the disk.
var ErrCold = errors.New("broker: not in memory")

// Log is what a Reader must know of the log. The methods are those of mmaplog.Log.
type Log interface {
	Appended() uint64
	Buffered(position uint64) bool
	SegmentEnd(position uint64) uint64
}

// Source fills dst with a range of the log, which lies within one segment. A source that must not wait for the disk
// returns false instead.
type Source func(dst []byte, position uint64) (ok bool, err error)

// Read calls s, and returns ErrCold if that returns false.
func (s Source) Read(dst []byte, position uint64) error {
	if ok, err := s(dst, position); !ok || err != nil {
		return cmp.Or(err, ErrCold)
	}
	return nil
}

// Record is the place of a record in the log.
type Record struct {
	Position uint64
	Bytes    int // with its padding
}

func (r Record) end() uint64 { return r.Position + uint64(r.Bytes) }

func totalBytes(records []Record) (n int) {
	for _, r := range records {
		n += r.Bytes
	}
	return n
}

// Reader reads records. It is safe for concurrent use.
type Reader struct {
	log   Log
	cache cache
}

// NewReader returns a reader that keeps at most cacheBytes of a log. The log must not be truncated while it is in use.
func NewReader(log Log, cacheBytes int) *Reader {
	r := &Reader{log: log}
	r.cache.init(log, cacheBytes)
	return r
}

// Append appends the records to dst, in their order. It returns ErrCold or an error of the source, and the appended
// bytes are then undefined.
func (r *Reader) Append(dst []byte, records []Record, source Source) ([]byte, error) {
	at, size := len(dst), totalBytes(records)
	dst = slices.Grow(dst, size)[:at+size]
	by := caller{source: source}
	defer r.cache.finish(&by)
	for len(records) > 0 {
		n, scattered := stretch(records)
		bytes := totalBytes(records[:n])
		if err := r.readStretch(dst[at:at+bytes], records[:n], scattered, &by); err != nil {
			return dst, err
		}
		at, records = at+bytes, records[n:]
	}
	return dst, nil
}

// minScattered is the number of records from which a stretch suggests that a backlog is being read. Retries and delayed
// messages come from all over the log, and nothing around them will be needed.
const minScattered = 4

// stretch returns how many of the first records ascend with at most a block between them. They are scattered if reading
// them directly would cost much more than the second copy that the cache needs.
func stretch(records []Record) (n int, scattered bool) {
	useful, extra := records[0].Bytes, 0
	for n = 1; n < len(records); n++ {
		gap := records[n].Position - records[n-1].end() // wraps around if the records descend
		if gap > blockBytes {
			break
		}
		useful, extra = useful+records[n].Bytes, extra+gapCost(gap)
	}
	return n, n >= minScattered && extra > 2*useful
}

// gapCost returns what a direct read pays for a gap between two records, in copied bytes. It either copies the gap, or
// makes another system call.
func gapCost(gap uint64) int { return int(min(gap, callBytes)) }

func (r *Reader) readStretch(dst []byte, records []Record, scattered bool, by *caller) (err error) {
	for len(records) > 0 {
		// The log's buffer needs no system call, so it is never worth copying a gap from there.
		n, buffered := 0, r.log.Buffered(records[0].Position)
		if scattered && !buffered {
			if n, err = r.cache.copy(dst, records, by); err != nil {
				return err
			}
		}
		if n == 0 {
			n = r.span(records, !buffered)
			if err := readSpan(dst, records[:n], by.source); err != nil {
				return err
			}
			if scattered && !buffered {
				by.noteMiss(records[:n])
			}
		}
		dst, records = dst[totalBytes(records[:n]):], records[n:]
	}
	return nil
}

// span returns how many of the first records of a stretch one read should fetch.
func (r *Reader) span(records []Record, withGaps bool) (n int) {
	start, useful := records[0].Position, records[0].Bytes
	segmentEnd := r.log.SegmentEnd(start)
	for n = 1; n < len(records) && records[n].Position < segmentEnd; n++ {
		useful += records[n].Bytes
		all, gap := int(records[n].end()-start), records[n].Position-records[n-1].end()
		if all > useful && (!withGaps || gap > callBytes || all > maxReadFactor*useful || all > blockBytes) {
			break
		}
	}
	return n
}

// readSpan fetches the records of a span with one read.
func readSpan(dst []byte, records []Record, source Source) error {
	start := records[0].Position
	all := int(records[len(records)-1].end() - start)
	if all == totalBytes(records) {
		return source.Read(dst[:all], start)
	}
	scratch := buffers.Get().(*buffer)
	defer buffers.Put(scratch)
	if err := source.Read(scratch[:all], start); err != nil {
		return err
	}
	for _, record := range records {
		dst = dst[copy(dst[:record.Bytes], scratch[record.Position-start:]):]
	}
	return nil
}
