package logread

import (
	"sync"
	"time"
)

const (
	// maxLoads is how many blocks one call loads, so that it does not hold up an event loop. The next pops load the rest.
	maxLoads = 16
	// idleBytes is how many bytes of records are read before a block that has served none of them may be replaced.
	idleBytes = 4 << 20
	// A hit earns 1/hitShare of what it saves, and a miss 1/missShare of what a hit would have saved.
	hitShare, missShare = 2, 32
	// failureDebt pauses the loads after one has failed, because a disk can take seconds to report a bad sector.
	failureDebt = 16 << 20
	// trimEvery is how long an unused block is kept at least.
	trimEvery = 5 * time.Second
)

// cache keeps blocks of the log. Two rules keep it from costing more than it saves:
//
//   - A block that is in use is never replaced. If the pops range over more log than fits, the rest is read directly.
//   - Loads are paid from a credit that hits earn. If nobody reads the records in between, the credit runs out. Misses
//     earn a little, so that the cache notices when that changes.
//
// A block never changes in the log, except by a repair. The records that a repair replaces fail their verification, which
// leads to Forget.
type cache struct {
	log          Log
	segmentBytes uint64
	maxBlocks    int

	mu     sync.Mutex // never held during a read of the log
	loaded sync.Cond
	blocks map[uint64]*block // by position
	credit int               // bytes that may be loaded
	clock  uint64            // bytes of all scattered records that were read

	trimmedAt    time.Duration
	trimmedClock uint64
}

type block struct {
	position uint64
	bytes    []byte
	used     uint64 // cache.clock after its latest hit

	// While a block is loading, only its loader may touch its bytes or remove it.
	loading      bool
	waitsForDisk bool // its loader may
	forgotten    bool // Forget was called during the load
}

// caller is one call of Reader.Append.
type caller struct {
	source Source
	loads  int
}

func (c *cache) init(log Log, maxBytes int) {
	c.log, c.segmentBytes, c.maxBlocks = log, log.SegmentEnd(0), maxBytes/blockBytes
	c.loaded.L, c.blocks, c.credit = &c.mu, map[uint64]*block{}, maxLoads*blockBytes
}

// copy copies the first records of a stretch to dst, for as long as their blocks are kept or can be loaded. It returns
// their number. The only error is ErrCold.
func (c *cache) copy(dst []byte, records []Record, by *caller) (n int, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var b *block
	for i, record := range records {
		c.clock += uint64(record.Bytes)
		for position := record.Position; position < record.end(); {
			if b == nil || position >= b.position+uint64(len(b.bytes)) {
				if b, err = c.blockAt(position, by); b == nil {
					return i, err
				}
			}
			copied := copy(dst[:record.end()-position], b.bytes[position-b.position:])
			dst, position, b.used = dst[copied:], position+uint64(copied), c.clock
		}
		c.earn(directCost(records, i) / hitShare)
	}
	return len(records), nil
}

// noteMiss accounts for a span that copy has refused, and that was read directly.
func (c *cache) noteMiss(span []Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock += uint64(totalBytes(span[1:])) // copy has counted the first
	for i := range span {
		c.earn(directCost(span, i) / missShare)
	}
}

// directCost returns what a direct read of a record costs beyond its own bytes, in copied bytes.
func directCost(records []Record, i int) int {
	if i == 0 {
		return callBytes
	}
	return gapCost(records[i].Position - records[i-1].end())
}

func (c *cache) earn(bytes int) { c.credit = min(c.credit+bytes, c.maxBlocks*blockBytes) }

// blockAt returns the block that contains a position, or nil. It may release mu in between.
func (c *cache) blockAt(position uint64, by *caller) (*block, error) {
	segmentEnd := c.log.SegmentEnd(position)
	start := position - (position-(segmentEnd-c.segmentBytes))%blockBytes
	b := c.blocks[start]
	for ; b != nil && b.loading; b = c.blocks[start] {
		if b.waitsForDisk && !by.source.Waits {
			return nil, ErrCold
		}
		c.loaded.Wait()
	}
	end := min(start+blockBytes, segmentEnd)
	if b != nil || c.credit <= 0 || by.loads == maxLoads || end > c.log.Appended() {
		return b, nil
	}
	return c.load(start, int(end-start), by)
}

// load reads a block and returns it, or returns nil. It releases mu during the read.
func (c *cache) load(position uint64, bytes int, by *caller) (*block, error) {
	if !c.makeRoom() {
		by.loads = maxLoads
		return nil, nil
	}
	b := &block{position: position, bytes: buffers.Get().(*buffer)[:bytes], loading: true, waitsForDisk: by.source.Waits}
	c.blocks[position] = b
	by.loads++
	c.mu.Unlock()
	err := by.source.read(b.bytes, position)
	c.mu.Lock()
	b.loading = false
	c.loaded.Broadcast()
	if err == nil && !b.forgotten {
		c.credit -= bytes
		return b, nil
	}
	if err != nil && err != ErrCold { // the records that were asked for may still be readable
		c.credit, err = -failureDebt, nil
	}
	c.remove(b)
	return nil, err
}

// makeRoom reports whether another block fits. It removes an idle block even if there is room, so that the cache stays as
// small as the range that the pops cover. That range often fits into the processor's cache.
func (c *cache) makeRoom() bool {
	var oldest *block
	for _, b := range c.blocks {
		if !b.loading && (oldest == nil || b.used < oldest.used) {
			oldest = b
		}
	}
	if oldest != nil && c.clock-oldest.used > idleBytes {
		c.remove(oldest)
	}
	return len(c.blocks) < c.maxBlocks
}

func (c *cache) remove(b *block) {
	delete(c.blocks, b.position)
	buffers.Put((*buffer)(b.bytes[:blockBytes]))
}

// Forget discards all that was kept, so that later reads see the log as it is now.
func (r *Reader) Forget() {
	c := &r.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, b := range c.blocks {
		b.forgotten = true
		if !b.loading {
			c.remove(b)
		}
	}
}

// Trim frees the blocks that were not used for some seconds. The caller calls it regularly, with a monotonic time.
func (r *Reader) Trim(now time.Duration) {
	c := &r.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	if now-c.trimmedAt < trimEvery {
		return
	}
	for _, b := range c.blocks {
		if !b.loading && b.used <= c.trimmedClock {
			c.remove(b)
		}
	}
	c.trimmedAt, c.trimmedClock = now, c.clock
}
