package consumequeue

// Block is a part of a queue's index in memory. It has room for the entries of offsets First to First+BlockEntries-1.
// Those in [From, To) are valid, and the others are undefined. Entries below the queue's Begin are undefined even
// within [From, To), and are never looked up. At most one Block exists for each part of a queue.
//
// # Ownership
//
// The journal lock guards the struct. Changes to From, First, queue and chain also need Index.mu, because Read uses
// these fields under Index.mu alone. The entries form three ranges with different owners, so that no goroutine waits
// for another:
//
//   - The loader writes [First, From) while loading is set. Otherwise that range is unused.
//   - [From, To) is read-only, except for repairs. Its readers are the holder of the journal lock, the writer (for the
//     ranges that were handed over to it), and Read and Sync (under Index.mu).
//   - The holder of the journal lock appends at To, if the block is the tail of its queue.
//
// A tail therefore accepts appends while the writer stores an earlier range, and while the loader reads the entries
// from before a restart or an idle period.
//
// # Repair
//
// Entries that a file has lost are loaded into [From, To) as zeros. Repair first stores the correct entries in the file
// and then queues them in Index.repairs. The next Poll copies them into the block under Index.mu. No reader can see
// that copy in progress:
//
//   - The holder of the journal lock makes the copy itself, and must not use a block across a call of Poll.
//   - Read and Sync hold Index.mu.
//   - The writer reads only ranges that were handed over. A repair covers only entries that were handed over before it
//     began (see Queue.flushed), and waits until the writer has stored those. Later handovers have higher offsets.
//
// A load may read the file before a repair and be collected after it. The repair of a loading block therefore stays
// queued until Poll has collected the load. A load that starts after the repair reads the repaired entries.
//
// # Lifetime
//
// A block is in the table from the time it leaves the free list until it is freed again. It may be freed only while it
// is idle, which means that it is not a tail, is not loading, and has no unfinished handover. Idle blocks are in the
// ring.
type Block struct {
	First    uint64
	From, To uint64
	Entries  *[BlockEntries]Entry

	queue         *Queue
	pendingWrites int32 // handovers whose completion has not been collected yet
	loading       bool  // a load was requested, and its result has not been collected yet
	inRing        bool
	used          bool   // looked up since the ring's hand last passed
	lookupPoll    uint64 // Index.pollCount at the last lookup

	chain      *Block // next block in the same bucket of the table
	prev, next *Block // neighbors in the ring
}

func (b *Block) contains(offset uint64) bool { return offset >= b.From && offset < b.To }

// blockStart returns the first offset of the block that contains offset.
func blockStart(offset uint64) uint64 { return offset &^ (BlockEntries - 1) }

// chunkBlocks is the number of blocks that are allocated together.
const chunkBlocks = 256

// newChunk allocates chunkBlocks blocks and touches their memory, so that appending to them causes no page fault. The
// entries contain no pointers, so the garbage collector does not scan them.
func newChunk() []Block {
	entries := make([][BlockEntries]Entry, chunkBlocks)
	clear(entries)
	blocks := make([]Block, chunkBlocks)
	for i := range blocks {
		blocks[i].Entries = &entries[i]
	}
	return blocks
}
