package logread

import (
	"errors"
	"sync"
	"time"

	"github.com/leasemq/leasemq/mmaplog"
)

const (
	// maxLoads is how many blocks one call loads, so that it does not hold up an event loop. The next pops load the
	// rest.
	maxLoads = 16
	// idleBytes is how many bytes of records are read before a block that has served none of them may be replaced.
	idleBytes = 4 << 20
	// A hit earns 1/hitShare of what it saves, and a miss 1/missShare of what a hit would have saved.
	hitShare, missShare = 2, 32
	// maxHitCredit bounds what a hit earns. Records that lie far apart make the kept blocks outgrow the processor's cache,
	// and a system call then takes no longer than a copy of this many bytes.
	maxHitCredit = 4 << 10
	// failureDebt pauses the loads for millions of records after one has failed. A disk can take seconds to report a bad
	// sector, which may lie in a record that nobody needs, and bad sectors come in groups.
	failureDebt = 1 << 30
	// trimEvery is how long an unused block is kept at least.
	trimEvery = 5 * time.Second
)

// cache keeps blocks of the log. Two rules keep it from costing more than it saves:
//
//   - A block that is in use is never replaced. If the pops range over more log than fits, the rest is read directly.
//   - Loads are paid from a credit that hits earn. If nobody reads the records in between, the credit runs out. Misses
//     earn a little, so that the cache notices when that changes.
//
// No caller waits for a block that another one is loading, because a sector that hangs may be none of its own. The log
// changes only by a repair. The records that a repair replaces fail their verification, which leads to Forget.
type cache struct {
	log          Log
	segmentBytes uint64
	maxBlocks    int

	mu     sync.Mutex        // never held while bytes are read or copied
	blocks map[uint64]*block // by position
	credit int               // bytes that may be loaded
	clock  uint64            // bytes of all scattered records that were read

	trimmedAt    time.Duration
	trimmedClock uint64
}

type block struct {
	position uint64
	bytes    []byte
	used     uint64 // cache.clock at its latest use
	users    int    // callers that load it or copy from it
	loading  bool
}

func (b *block) contains(position uint64) bool {
	return b != nil && b.position <= position && position < b.position+uint64(len(b.bytes))
}

// caller is one call of Reader.Append. It collects what it owes the cache, so that it takes the lock once per block.
type caller struct {
	source Source
	loads  int
	block  *block // the block that it is using, or nil
	read   int    // not yet added to cache.clock
	earned int    // not yet added to cache.credit
}

func (c *cache) init(log Log, maxBytes int) {
	c.log, c.segmentBytes, c.maxBlocks = log, log.SegmentEnd(0), maxBytes/blockBytes
	c.blocks, c.credit = map[uint64]*block{}, maxLoads*blockBytes
}

// copy copies the first records of a stretch to dst, for as long as their blocks are kept or can be loaded, and returns
// their number. The caller must call finish afterwards.
func (c *cache) copy(dst []byte, records []Record, by *caller) (n int, err error) {
	for i, record := range records {
		for position := record.Position; position < record.end(); {
			if !by.block.contains(position) {
				if err := c.moveTo(position, by); by.block == nil {
					return i, err
				}
			}
			copied := copy(dst[:record.end()-position], by.block.bytes[position-by.block.position:])
			dst, position = dst[copied:], position+uint64(copied)
		}
		by.read += record.Bytes
		by.earned += min(directCost(records, i)/hitShare, maxHitCredit)
	}
	return len(records), nil
}

// noteMiss accounts for a span that copy has refused, and that was read directly.
func (by *caller) noteMiss(span []Record) {
	for i := range span {
		by.read += span[i].Bytes
		by.earned += directCost(span, i) / missShare
	}
}

// directCost returns what a direct read of a record costs beyond its own bytes, in copied bytes.
func directCost(records []Record, i int) int {
	if i == 0 {
		return callBytes
	}
	return gapCost(records[i].Position - records[i-1].end())
}

// finish ends a caller's use of the cache.
func (c *cache) finish(by *caller) {
	if by.block != nil || by.read > 0 {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.settle(by)
	}
}

// settle adds up what a caller has read and earned, and releases its block. It needs mu.
func (c *cache) settle(by *caller) {
	c.clock += uint64(by.read)
	c.credit = min(c.credit+by.earned, c.maxBlocks*blockBytes)
	if b := by.block; b != nil {
		b.used = c.clock
		b.users--
	}
	by.block, by.read, by.earned = nil, 0, 0
}

// moveTo sets by.block to the block that contains a position, or to nil.
func (c *cache) moveTo(position uint64, by *caller) error {
	segmentEnd := c.log.SegmentEnd(position)
	start := position - (position-(segmentEnd-c.segmentBytes))%blockBytes
	end := min(start+blockBytes, segmentEnd)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.settle(by)
	switch b := c.blocks[start]; {
	case b != nil && !b.loading:
		b.users++
		by.block = b
	case b == nil && c.credit > 0 && by.loads < maxLoads && end <= c.log.Appended():
		return c.load(start, int(end-start), by)
	}
	return nil
}

// load reads a block for a caller, if there is room. It needs mu, and releases it during the read. It returns an error
// only if no record of the block can be read now.
func (c *cache) load(position uint64, bytes int, by *caller) error {
	if !c.makeRoom() {
		by.loads = maxLoads
		return nil
	}
	b := &block{position: position, bytes: buffers.Get().(*buffer)[:bytes], users: 1, loading: true}
	c.blocks[position] = b
	by.loads++
	c.mu.Unlock()
	err := by.source.Read(b.bytes, position)
	c.mu.Lock()
	if err == nil {
		c.credit -= bytes
		b.loading, by.block = false, b
		return nil
	}
	c.recycle(b)
	if err == ErrCold || errors.Is(err, mmaplog.ErrRemoved) {
		return err
	}
	c.credit = -failureDebt
	return nil
}

// makeRoom reports whether another block fits. It removes an idle block even if there is room, so that the cache stays
// as small as the range that the pops cover. That range often fits into the processor's cache.
func (c *cache) makeRoom() bool {
	var oldest *block
	for _, b := range c.blocks {
		if b.users == 0 && (oldest == nil || b.used < oldest.used) {
			oldest = b
		}
	}
	if oldest != nil && c.clock-oldest.used > idleBytes {
		c.recycle(oldest)
	}
	return len(c.blocks) < c.maxBlocks
}

// recycle removes a block that no other caller uses, and keeps its memory for the next one.
func (c *cache) recycle(b *block) {
	if c.blocks[b.position] == b { // Forget may have removed it during its load
		delete(c.blocks, b.position)
	}
	buffers.Put((*buffer)(b.bytes[:blockBytes]))
}

// Forget discards all that was kept, so that later reads see the log as it is now.
func (r *Reader) Forget() {
	c := &r.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.blocks)
}

// Trim discards the blocks that were not used for some seconds. The caller calls it regularly, with a monotonic time.
func (r *Reader) Trim(now time.Duration) {
	c := &r.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	if now-c.trimmedAt < trimEvery {
		return
	}
	for position, b := range c.blocks {
		if b.users == 0 && b.used <= c.trimmedClock {
			delete(c.blocks, position)
		}
	}
	c.trimmedAt, c.trimmedClock = now, c.clock
}
