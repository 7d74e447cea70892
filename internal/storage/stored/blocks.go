package stored

import (
	"math"
	"slices"
	"sync"
	"time"
	"unsafe"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
)

// This file turns the members of blocks into ordinary messages.

// AppendMember appends the record that a member of a block would have alone, with a valid checksum and without padding.
// If the block is not in the cache, it calls read for the block's record, and returns its error. Unlike Record, it
// follows no copy and repairs nothing, so the caller must use Record after any error that read has not caused.
func (r *Reader) AppendMember(dst []byte, entry consumequeue.Entry, read func(dst []byte, position uint64) error) ([]byte, error) {
	position, bytes := state.RecordOf(entry)
	index := state.MemberIndex(entry.Flags)
	if position >= r.o.Journal.Log().First() { // otherwise the read reports that the segment is gone
		if out, ok := r.blocks.appendMember(dst, position, index); ok {
			return out, nil
		}
	}
	b := expandedBlocks.Get().(*expandedBlock)
	if err := b.load(position, bytes, index, read); err != nil {
		expandedBlocks.Put(b)
		return dst, err
	}
	dst = b.AppendRecord(dst, index, &b.bodies)
	r.blocks.add(b)
	return dst, nil
}

// ExpandedBlocks returns how many times a block was read and decompressed for single members.
func (r *Reader) ExpandedBlocks() uint64 {
	r.blocks.mu.Lock()
	defer r.blocks.mu.Unlock()
	return r.blocks.loads
}

// expandedBlock is a verified block with its decompressed bodies.
type expandedBlock struct {
	codec.BlockRecord
	raw    []byte
	bodies codec.Bodies

	unread int  // how many more reads of members the block is kept for
	isIdle bool // no member was read since the last trim
}

var expandedBlocks = sync.Pool{New: func() any { return new(expandedBlock) }}

// load is readStored, and then decompresses the bodies.
func (b *expandedBlock) load(position uint64, bytes, index int, read func(dst []byte, position uint64) error) error {
	if err := b.readStored(position, bytes, index, read); err != nil {
		return err
	}
	_ = b.Decompress(&b.bodies) // the consumers of such members get the error
	return nil
}

// readStored reads the block that an index entry describes, and checks that it has the member with the index.
func (b *expandedBlock) readStored(position uint64, bytes, index int, read func(dst []byte, position uint64) error) error {
	if bytes < codec.MemberRowAt(index+1) {
		return errWrongEntry
	}
	b.raw = slices.Grow(b.raw[:0], bytes)[:bytes]
	if err := read(b.raw, position); err != nil {
		return err
	}
	if raw := codec.RawRecord(b.raw); raw.Position() != position || !raw.Type().IsBlock() || codec.Padded(int(raw.Length())) != bytes {
		return errWrongEntry
	}
	if err := b.Read(b.raw); err != nil {
		return err
	}
	if index >= b.Len() {
		return errWrongEntry
	}
	return nil
}

func (b *expandedBlock) memoryBytes() int {
	return int(unsafe.Sizeof(*b)) + cap(b.raw) + b.bodies.MemoryBytes()
}

// blockCache keeps expanded blocks, so that a reader which takes one member at a time expands each block once.
//
// A block leaves when it has served as many reads as it has members. A group that reads every message once thus keeps
// only the blocks that it has begun, and their memory is reused while it is still in the processor's cache.
type blockCache struct {
	maxBytes int

	mu        sync.Mutex // is held while a member is copied, but never while a block is read or decompressed
	byPlace   *simplelru.LRU[uint64, *expandedBlock]
	bytes     int
	loads     uint64
	trimmedAt time.Duration
}

func (c *blockCache) init(maxBytes int) {
	c.maxBytes = maxBytes
	c.byPlace, _ = simplelru.NewLRU(math.MaxInt, func(_ uint64, b *expandedBlock) { // it fails only for a size below 1
		c.bytes -= b.memoryBytes()
		expandedBlocks.Put(b)
	})
}

// appendMember appends the record of a member, or returns false if the cache lacks it.
func (c *blockCache) appendMember(dst []byte, position uint64, index int) (_ []byte, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	b, ok := c.byPlace.Get(position)
	if !ok || index >= b.Len() {
		return dst, false
	}
	dst, b.isIdle = b.AppendRecord(dst, index, &b.bodies), false
	if b.unread--; b.unread == 0 {
		c.byPlace.Remove(position)
	}
	return dst, true
}

// add takes over a block of which one member was read.
func (c *blockCache) add(b *expandedBlock) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.loads++
	b.unread, b.isIdle = b.Len()-1, false
	if b.unread == 0 || c.byPlace.Contains(b.Header.Position) {
		expandedBlocks.Put(b)
		return
	}
	c.byPlace.Add(b.Header.Position, b)
	for c.bytes += b.memoryBytes(); c.bytes > c.maxBytes; {
		c.byPlace.RemoveOldest()
	}
}

// trimEvery is how long an unused block is kept at least.
const trimEvery = 5 * time.Second

// TrimCache discards the blocks that were not used for some seconds. The caller calls it regularly.
func (r *Reader) TrimCache() {
	c, now := &r.blocks, r.o.Clock.Mono()
	c.mu.Lock()
	defer c.mu.Unlock()
	if now-c.trimmedAt < trimEvery {
		return
	}
	c.trimmedAt = now
	for _, b := range c.byPlace.Values() {
		if b.isIdle {
			c.byPlace.Remove(b.Header.Position)
		} else {
			b.isIdle = true
		}
	}
}

// MemberAt returns the record that the member whose row is at a position would have alone, with an empty body. It
// returns nil if the position is not that of a row. As with HeadAt, no index vouches for the position, and no checksum
// is verified.
func (r *Reader) MemberAt(position uint64) (record []byte, err error) {
	log := r.o.Journal.Log()
	var index [1]byte
	if err := r.HeadAt(index[:], position); err != nil {
		return nil, err
	}
	distance := uint64(codec.MemberRowAt(int(index[0])))
	if distance > position || !log.SameSegment(position-distance, position) {
		return nil, nil
	}
	start := position - distance
	raw := make([]byte, codec.HeaderBytes)
	if err := r.readFor(position, raw, start); err != nil {
		return nil, err
	}
	h := codec.ParseHeader(raw)
	length := uint64(h.Length)
	if h.Position != start || h.Type != codec.TypeBlock || length <= distance || length > codec.MaxBlockRecordBytes ||
		start+length > min(log.Appended(), log.SegmentEnd(start)) {
		return nil, nil
	}
	b := expandedBlocks.Get().(*expandedBlock)
	defer expandedBlocks.Put(b)
	b.raw = slices.Grow(b.raw[:0], int(length))[:length]
	if err := r.readFor(position, b.raw, start); err != nil {
		return nil, err
	}
	const payloadAt = codec.HeaderBytes + codec.MessageAssignedBytes
	if b.Parse(&h, b.raw[codec.HeaderBytes:], b.raw[payloadAt:]) != nil || int(index[0]) >= b.Len() {
		return nil, nil
	}
	return b.AppendRecordWithoutBody(nil, int(index[0])), nil
}
