package consumequeue

import "github.com/leasemq/leasemq/internal/storage/indexsum"

// This file contains the operations that run under the journal lock, except for the methods of Queue.

// Queue returns the index of a queue, and creates an empty one if there is none. After Start, the caller must hold the
// journal lock.
func (x *Index) Queue(topic uint32, queue uint16) *Queue {
	key := queueKey{topic, queue}
	if q := x.queues[key]; q != nil {
		return q
	}
	x.nextID++
	q := &Queue{index: x, id: x.nextID, topic: topic, queue: queue, sums: indexsum.For(topic, queue)}
	x.mu.Lock()
	defer x.mu.Unlock()
	if n := len(x.freeSlots); n > 0 {
		q.slot = x.freeSlots[n-1]
		x.freeSlots = x.freeSlots[:n-1]
		x.all[q.slot] = q
	} else {
		q.slot = len(x.all)
		x.all = append(x.all, q)
	}
	x.queues[key] = q
	x.topics[topic] = append(x.topics[topic], q)
	return q
}

// Poll collects finished loads, writes and repairs, and evicts the blocks that exceed the cache. It is very cheap if
// there is nothing to collect. Call it each time the journal lock has been acquired.
func (x *Index) Poll() {
	x.pollCount++
	if x.inbox.Load() == 0 {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.collectResults()
	x.applyRepairs()
	for x.ring.length > 0 && x.ring.length+x.loading > x.cacheBlocks {
		x.freeBlock(x.ring.take())
		x.stats.evictions.Add(1)
	}
}

// Tick calls Poll and closes idle tails. While the tails exceed Options.TailBytes, it hands over those that have been
// idle for a second, after which their blocks can be evicted. nowMs may come from any clock that never goes backward.
// Call it about once per second, under the journal lock.
func (x *Index) Tick(nowMs int64) {
	x.Poll()
	if x.dirty.Load() > 0 { // AppendRun may have left blocks
		x.wakes.Or(1 << wakeWriter)
	}
	if nowMs-x.clockMs >= clockStepMs {
		x.clockMs = nowMs
	}
	for range min(maxTailsPerTick, x.tails.length-x.opt.TailBytes/BlockBytes) {
		q := x.tails.first
		if x.clockMs-q.lastAppendMs < idleMs {
			return
		}
		q.closeTail(1)
	}
}

// Drop removes a deleted topic from the index, and deletes its files in the background. The topic's queues and blocks
// become invalid, and its id must never be reused. The caller must hold the journal lock.
func (x *Index) Drop(topic uint32) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, q := range x.topics[topic] {
		q.dropped.Store(true)
		delete(x.queues, queueKey{q.topic, q.queue})
		x.all[q.slot] = nil
		x.freeSlots = append(x.freeSlots, q.slot)
		q.last = nil
		if b := q.tail; b != nil {
			q.tail = nil
			x.tails.remove(q)
			x.releaseIfIdle(b)
		}
		// The queue's other blocks can no longer be looked up. They are freed when the ring evicts them, or when their
		// write or load is collected.
	}
	delete(x.topics, topic)
	x.drops = append(x.drops, topic)
	x.wakes.Or(1 << wakeSweeper)
}

// requestLoad asks the loader for the entries of b below b.From. If b is nil, it first adds an empty block for offset.
// It does nothing if b is already loading or too many loads are running.
func (x *Index) requestLoad(q *Queue, b *Block, offset uint64) {
	if b != nil && b.loading || x.loading >= x.maxLoads {
		// A running load will call OnLoad, and the caller then tries again.
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if b == nil {
		first := blockStart(offset)
		b = x.takeFree()
		x.addToTable(b, q, first, min(first+BlockEntries, q.end.Load()))
	} else if b.inRing {
		x.ring.remove(b)
	}
	b.loading = true
	x.loading++
	x.requests = append(x.requests, b)
	x.wakes.Or(1 << wakeLoader)
}

// The functions below require both the journal lock and mu.

// collectResults processes finished loads and writes. It frees only blocks of dropped queues, so it is safe to call
// while other blocks are in use.
func (x *Index) collectResults() {
	for _, b := range x.loaded {
		b.loading = false
		b.From = b.First
		b.used = true // the requester will look it up soon
		x.loading--
		x.releaseIfIdle(b)
	}
	clear(x.loaded)
	x.loaded = x.loaded[:0]
	// All loads were collected above, because pops wait for them and their number is limited. Finished writes are not
	// urgent, so some may wait for the next call.
	n := min(len(x.done), max(doneBatch, len(x.done)/4))
	for _, h := range x.done[len(x.done)-n:] {
		h.block.pendingWrites--
		x.releaseIfIdle(h.block)
	}
	clear(x.done[len(x.done)-n:])
	x.done = x.done[:len(x.done)-n]
	x.updateInbox()
}

// updateInbox publishes the number of uncollected results, which Poll reads without mu. It requires only mu.
func (x *Index) updateInbox() {
	x.inbox.Store(int32(len(x.done) + len(x.loaded) + len(x.repairs)))
}

// handOver passes the new entries of b, which must be the last block of q, to the writer. The next Kick wakes the
// writer if at least wakeAt handovers are pending.
func (x *Index) handOver(q *Queue, b *Block, wakeAt int) {
	if q.flushed == b.To {
		return
	}
	x.lastHandOver++
	x.pending = append(x.pending, handOver{queue: q, block: b, from: q.flushed, to: b.To, number: x.lastHandOver})
	q.flushed = b.To
	b.pendingWrites++
	x.dirty.Add(BlockBytes)
	if len(x.pending) >= wakeAt {
		x.wakes.Or(1 << wakeWriter)
	}
}

// releaseIfIdle puts b into the ring if it is idle. If b's queue was dropped, it frees b instead.
func (x *Index) releaseIfIdle(b *Block) {
	if b.pendingWrites > 0 || b.loading || b.inRing || b.queue.tail == b {
		return
	}
	if b.queue.dropped.Load() {
		x.freeBlock(b)
		return
	}
	x.ring.insert(b)
}

// addToTable assigns the free block b to the offsets of q that start at first. The block has no valid entries yet, and
// appending will start at end.
func (x *Index) addToTable(b *Block, q *Queue, first, end uint64) {
	b.queue, b.First, b.From, b.To = q, first, end, end
	x.table.put(b)
}

// freeBlock moves b from the table to the free list. b must not be in the ring.
func (x *Index) freeBlock(b *Block) {
	x.table.remove(b)
	if b.queue.last == b {
		b.queue.last = nil
	}
	b.queue = nil
	b.used = false
	x.free = append(x.free, b)
}

// takeFree removes a block from the free list, and allocates more blocks if the list is empty.
func (x *Index) takeFree() *Block {
	if len(x.free) <= reclaimThreshold {
		x.reclaim()
	}
	if len(x.free) <= growThreshold {
		x.wakes.Or(1 << wakeWriter)
	}
	if len(x.free) == 0 {
		// The writer has not refilled the list in time. Page faults under the lock are better than refusing an append.
		x.addFree(newChunk())
	}
	n := len(x.free)
	b := x.free[n-1]
	x.free = x.free[:n-1]
	return b
}

// reclaim collects results and evicts blocks as Poll does, for callers that need many blocks between two calls of Poll.
// It keeps the blocks that were looked up since the last Poll, because they may be in use.
func (x *Index) reclaim() {
	if len(x.done)+len(x.loaded) > 0 {
		x.collectResults()
	}
	for range maxRingSteps {
		if x.ring.length == 0 || x.ring.length+x.loading <= x.cacheBlocks {
			return
		}
		if b := x.ring.take(); b.lookupPoll == x.pollCount {
			x.ring.insert(b)
		} else {
			x.freeBlock(b)
			x.stats.evictions.Add(1)
		}
	}
}

func (x *Index) addFree(blocks []Block) {
	for i := range blocks {
		x.free = append(x.free, &blocks[i])
	}
	x.chunks++
}
