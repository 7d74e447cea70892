package mmaplog

import (
	"fmt"
	"os"
	"sync/atomic"

	mmap "github.com/edsrzf/mmap-go"

	"github.com/leasemq/leasemq/internal/system/filemap"
)

// ring is the ring buffer that holds the newest bytes of the log. The appender copies records in at the head, the
// writer copies them from the tail to the segments, and readers copy recent records without a lock.
//
// A ring position counts all bytes that have ever entered the ring, and its byte is at mem[position % size]. It differs
// from the log position, because the unused end of a segment takes no space in the ring. Log.ringPosition translates.
//
// Invariants:
//
//  1. tail <= head <= reserved < head + margin, and head <= tail + usable, where usable is size minus two margins. The
//     appender checks for room before it copies, and never waits.
//  2. The appender advances reserved before it copies a record in. A reader checks reserved after its copy: if its
//     bytes are still at least margin away from being overwritten, the copy is valid. The margin covers CPUs that may
//     make the record's stores visible before reserved; it is thousands of times what a core can have in flight.
//     reserved advances in steps of margin, because each update makes the appender wait for its earlier stores.
//  3. By invariant 1, every reader can read the bytes at or above tail. Bytes that have left the ring are therefore in
//     a file.
//
// Only the appender calls reserve and put. Only the writer calls piece and advances tail. Any goroutine may call
// get, and one at a time may call fill.
type ring struct {
	region mmap.MMap
	mem    []byte
	size   uint64
	margin uint64
	ahead  uint64 // how far ahead of its head the ring is populated during the first lap

	_        [64]byte // the appender writes this cache line
	reserved atomic.Uint64
	limit    uint64   // the appender's private copy of reserved
	_        [64]byte // the writer writes this cache line
	tail     atomic.Uint64
	_        [64]byte
	filled   atomic.Uint64 // mem[:filled] has been populated
}

func newRing(bytes int) (*ring, error) {
	region, err := mmap.MapRegion(nil, bytes, mmap.RDWR, mmap.ANON, 0)
	if err != nil {
		return nil, fmt.Errorf("mmaplog: no memory for a ring of %d bytes: %w", bytes, err)
	}
	return &ring{
		region: region,
		mem:    region,
		size:   uint64(bytes),
		margin: uint64(min(maxRingMargin, bytes/16)),
		ahead:  uint64(min(ringAheadBytes, max(bytes/8/os.Getpagesize(), 1)*os.Getpagesize())),
	}, nil
}

func (r *ring) unmap() error { return r.region.Unmap() }

// usable returns how many unwritten bytes the ring can hold.
func (r *ring) usable() int { return int(r.size - 2*r.margin) }

// reserve announces to readers that the appender is about to store up to ring position end, overwriting older bytes.
func (r *ring) reserve(end uint64) {
	if end > r.limit {
		r.limit = end + r.margin - 1
		r.reserved.Store(r.limit)
	}
}

// put copies the parts, one after another, to the ring position at. The caller must have called reserve.
func (r *ring) put(at uint64, parts ...[]byte) {
	room := r.mem[remainder(at, r.size):]
	for _, b := range parts {
		n := copy(room, b)
		if room = room[n:]; n < len(b) {
			room = r.mem[copy(r.mem, b[n:]):]
		}
	}
}

// get copies len(dst) bytes from the ring position at. It returns false if they are no longer all in the ring. In that
// case the part below tail, which includes at least the first byte, is in a file.
func (r *ring) get(dst []byte, at uint64) bool {
	if !r.holds(at) {
		return false
	}
	i := at % r.size
	n := copy(dst, r.mem[i:])
	if n < len(dst) {
		copy(dst[n:], r.mem)
	}
	return r.holds(at)
}

func (r *ring) holds(at uint64) bool { return r.reserved.Load() <= at+r.size-r.margin }

// piece returns the longest contiguous prefix of [at, at+n), without copying. Only the writer calls it, for bytes
// between tail and head, which do not change.
func (r *ring) piece(at, n uint64) []byte {
	i := at % r.size
	return r.mem[i:min(i+n, r.size)]
}

// fill populates the ring's memory up to the ring position at+ahead, in steps. After the first lap it does nothing.
func (r *ring) fill(at, ahead uint64) {
	for r.wantsFill(at, ahead) {
		from := r.filled.Load()
		step := min(ringStepBytes, r.ahead, r.size-from)
		_ = filemap.Populate(r.mem[from : from+step]) // if memory is exhausted, the later store fails instead
		r.filled.Store(from + step)
	}
}

func (r *ring) wantsFill(at, ahead uint64) bool {
	filled := r.filled.Load()
	return filled < r.size && filled < at+ahead
}
