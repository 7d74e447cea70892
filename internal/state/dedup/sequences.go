package dedup

import (
	"math"
	"math/bits"
	"unsafe"

	"github.com/leasemq/leasemq/codec"
)

// producer is the state of a producer that has chunks. A producer without chunks is a single (single.go).
type producer struct {
	id         uint64
	floor      uint64 // sequences up to and including this one are TooOld
	highest    uint64 // highest sequence ever stored
	lastMs     int64  // time stamp of its latest message
	chunks     tree
	lowest     uint64 // number of its lowest chunk; derived
	lastChunk  uint32 // slot of the chunk that was last written, or 0; derived
	lastNumber uint64 // number of that chunk; derived
}

const (
	chunkBits = 4
	perChunk  = 1 << chunkBits
)

// chunk holds up to 16 consecutive sequences of one producer, beginning at number << 4. Its arrays hold the Place of
// each message. A chunk is never empty.
type chunk struct {
	number   uint64
	newestMs int64 // time stamp of its latest message
	queuedMs int64 // when it was last moved to the back of the eviction queue
	producer uint32
	links           // links in the eviction queue
	known    uint16 // one bit for each stored sequence
	queue    [perChunk]uint16
	epoch    [perChunk]uint32
	offset   [perChunk]uint64
	position [perChunk]uint64 // serials of the messages' ids
}

// These declarations fail to compile if the sizes behind the documented memory use change.
var (
	_ [392]byte = [unsafe.Sizeof(chunk{})]byte{}
	_ [72]byte  = [unsafe.Sizeof(producer{})]byte{}
)

func (c *chunk) has(sequence uint64) bool { return c.known>>(sequence%perChunk)&1 != 0 }

func (c *chunk) place(sequence uint64) Place {
	k := sequence % perChunk
	return Place{Queue: c.queue[k], Offset: c.offset[k], ID: codec.NewMessageID(c.epoch[k], c.position[k])}
}

// top returns the highest stored sequence of the chunk.
func (c *chunk) top() uint64 { return c.number<<chunkBits + uint64(bits.Len16(c.known)) - 1 }

// findProducer returns the slot of a producer in Table.producers or in Table.singles. At most one result is nonzero,
// and both are 0 if the producer is unknown.
func (t *Table) findProducer(id uint64) (slot, singleSlot uint32) {
	if id == t.lastID {
		return t.lastSlot, t.lastSingle
	}
	if slot = t.byID[id]; slot == 0 {
		singleSlot = t.findSingle(id)
	}
	t.cacheProducer(id, slot, singleSlot)
	return slot, singleSlot
}

// cacheProducer caches the slots of a producer, because its messages tend to arrive together. An id of 0 clears the
// cache.
func (t *Table) cacheProducer(id uint64, slot, singleSlot uint32) {
	t.lastID, t.lastSlot, t.lastSingle = id, slot, singleSlot
}

// CheckSequence reports whether the message with this producer id and sequence was stored before, and for a Duplicate
// where. Producer 0 and sequence 0 are invalid, and are reported as TooOld.
func (t *Table) CheckSequence(producer, sequence uint64) (Verdict, Place) {
	if producer == 0 || sequence == 0 {
		return TooOld, Place{}
	}
	slot, singleSlot := t.findProducer(producer)
	switch {
	case singleSlot != 0:
		return t.singles.At(singleSlot).check(sequence)
	case slot == 0:
		return Fresh, Place{}
	}
	p := t.producers.At(slot)
	if sequence <= p.floor {
		return TooOld, Place{}
	}
	if sequence > p.highest {
		return Fresh, Place{}
	}
	if i := t.forest.get(&p.chunks, sequence>>chunkBits); i != 0 {
		if c := t.chunks.At(i); c.has(sequence) {
			return Duplicate, c.place(sequence)
		}
	}
	return Fresh, Place{}
}

// Continues reports whether a producer has remembered sequences, all of which are below the given one. If so, every
// sequence from that one on is Fresh, and ProducerRoom is 0. The result may be false for a producer with a single sequence.
func (t *Table) Continues(producer, sequence uint64) bool {
	slot, _ := t.findProducer(producer)
	return slot != 0 && sequence > t.producers.At(slot).highest
}

// ApplySequence records that a message was stored at a place. CheckSequence must have found its sequence Fresh.
func (t *Table) ApplySequence(producer, sequence uint64, at Place, wallMs int64) {
	slot, singleSlot := uint32(0), uint32(0)
	if producer != 0 {
		slot, singleSlot = t.findProducer(producer)
	}
	if slot == 0 {
		if v, _ := t.CheckSequence(producer, sequence); v != Fresh {
			t.violate("sequence %d of producer %d is stored, but its verdict is %q", sequence, producer, v)
			return
		}
		if singleSlot == 0 && fitsSingle(sequence, wallMs) {
			t.addSingle(producer, sequence, at, wallMs)
			t.evictSequences(wallMs)
			return
		}
		slot = t.addProducer(producer, singleSlot, wallMs)
	}
	p := t.producers.Mut(slot)
	if sequence <= p.floor {
		t.violate("sequence %d of producer %d is stored, but is not above the floor %d", sequence, producer, p.floor)
		return
	}
	i, number := p.lastChunk, sequence>>chunkBits
	if i == 0 || p.lastNumber != number {
		if i = t.forest.get(&p.chunks, number); i == 0 {
			i = t.addChunk(slot, number, wallMs)
		}
	}
	c := t.chunks.Mut(i)
	if c.has(sequence) {
		t.violate("sequence %d of producer %d is stored twice", sequence, producer)
		return
	}
	c.put(sequence, at, wallMs)
	if c.known == 1<<perChunk-1 {
		t.requeue(i, wallMs)
	}
	t.sequences++
	p.lastChunk, p.lastNumber = i, number
	p.lastMs = max(p.lastMs, wallMs)
	if sequence > p.highest {
		p.highest = sequence
		if sequence > window {
			p.floor = max(p.floor, sequence-window)
		}
	}
	for n := 0; p.lowest<<chunkBits|(perChunk-1) <= p.floor && n < evictPerRecord; n++ {
		t.dropLowest(slot) // never the last chunk, which holds the highest sequence
	}
	t.evictSequences(wallMs)
}

func (c *chunk) put(sequence uint64, at Place, wallMs int64) {
	k := sequence % perChunk
	c.queue[k], c.offset[k] = at.Queue, at.Offset
	c.epoch[k], c.position[k] = at.ID.Parts()
	c.known |= 1 << k
	c.newestMs = max(c.newestMs, wallMs)
}

// addProducer allocates a producer that is about to get a chunk, and returns its slot. If singleSlot is not 0, the
// producer takes over the contents of that single, which is freed.
func (t *Table) addProducer(id uint64, singleSlot uint32, wallMs int64) uint32 {
	slot := t.producers.Alloc()
	p := t.producers.Mut(slot)
	p.id, p.lastMs = id, wallMs
	t.byID[id] = slot
	if singleSlot != 0 {
		s := *t.singles.At(singleSlot)
		t.removeSingle(singleSlot)
		p.lastMs = max(wallMs, s.wallMs())
		if s.idle() {
			p.floor, p.highest = s.offset, s.offset
		} else {
			p.highest = uint64(s.sequence)
			i := t.addChunk(slot, p.highest>>chunkBits, wallMs)
			c := t.chunks.Mut(i)
			c.newestMs = s.wallMs()
			c.put(p.highest, s.place(), s.wallMs())
			t.sequences++
		}
	}
	t.cacheProducer(id, slot, 0)
	return slot
}

// addChunk adds an empty chunk to the producer in slot, and returns its index. The caller must store a sequence in it.
func (t *Table) addChunk(slot uint32, number uint64, wallMs int64) uint32 {
	i := t.chunks.Alloc()
	c := t.chunks.Mut(i)
	c.number, c.producer, c.newestMs, c.queuedMs = number, slot, wallMs, wallMs
	pushBack(t.chunks, &t.queue, i)
	t.updateQueueHead()
	p := t.producers.Mut(slot)
	if p.chunks.root == 0 {
		p.lowest = number
	}
	p.lowest = min(p.lowest, number)
	t.forest.set(&p.chunks, number, i)
	return i
}

// requeue moves chunk i to the back of the eviction queue.
func (t *Table) requeue(i uint32, wallMs int64) {
	t.chunks.Mut(i).queuedMs = wallMs
	if t.queue.tail != i {
		unlink(t.chunks, &t.queue, i)
		pushBack(t.chunks, &t.queue, i)
	}
	t.updateQueueHead()
}

// dropLowest frees the lowest chunk of a producer, and raises the floor to the chunk's highest sequence. If that was
// its last chunk, the producer becomes idle.
func (t *Table) dropLowest(slot uint32) {
	p := t.producers.Mut(slot)
	i, next := t.forest.removeLowest(&p.chunks)
	c := t.chunks.At(i)
	p.floor = max(p.floor, c.top())
	t.sequences -= bits.OnesCount16(c.known)
	p.lowest = next
	unlink(t.chunks, &t.queue, i)
	t.updateQueueHead()
	t.chunks.Free(i)
	if p.lastChunk == i {
		p.lastChunk = 0
	}
	if p.chunks.root == 0 {
		id, highest, lastMs := p.id, p.highest, p.lastMs
		delete(t.byID, id)
		t.producers.Free(slot)
		t.addIdle(id, highest, lastMs)
	}
}

// updateQueueHead refreshes queueHeadMs. It must be called after every change to the eviction queue.
func (t *Table) updateQueueHead() {
	t.queueHeadMs = math.MaxInt64
	if t.queue.head != 0 {
		t.queueHeadMs = t.chunks.At(t.queue.head).queuedMs
	}
}

// evictSequences evicts a bounded number of the chunks, singles and idle producers that have expired at wallMs.
func (t *Table) evictSequences(wallMs int64) {
	if t.queueHeadMs <= wallMs-keepMs {
		t.evictChunks(wallMs)
	}
	if t.sent.head != 0 {
		t.evictSingles(wallMs)
	}
	if t.idle.head != 0 {
		t.evictIdle(wallMs)
	}
}

// evictChunks evicts up to evictPerRecord expired chunks. It always evicts a producer's lowest chunk first, because
// eviction raises the floor: evicting an old chunk would also hide any younger chunk below it.
func (t *Table) evictChunks(wallMs int64) {
	for range evictPerRecord {
		i := t.queue.head
		if i == 0 || t.queueHeadMs > wallMs-keepMs {
			return
		}
		c := t.chunks.At(i)
		p := t.producers.At(c.producer)
		lowest := t.chunks.At(t.forest.lowest(&p.chunks))
		if wallMs-lowest.newestMs >= keepMs || lowest.top() <= p.floor {
			t.dropLowest(c.producer)
		} else {
			t.requeue(i, wallMs)
		}
	}
}

// ForgetSequences applies a record that frees memory by evicting up to n chunks, whatever their age. Each step evicts
// the lowest chunk of the producer that is first in the eviction queue. The evicted sequences are TooOld from then on.
func (t *Table) ForgetSequences(n int) {
	for ; n > 0 && t.queue.head != 0; n-- {
		t.dropLowest(t.chunks.At(t.queue.head).producer)
	}
}

// AnsweredSpan returns how many sequence numbers, including gaps, the chunks span that ForgetAnswered would evict.
func (t *Table) AnsweredSpan(producer, upTo uint64) uint64 {
	slot, _ := t.findProducer(producer)
	if slot == 0 {
		return 0
	}
	p := t.producers.At(slot)
	return (max(p.firstNeeded(upTo), p.lowest) - p.lowest) * perChunk
}

// ForgetAnswered applies a record which says that a producer will not send the sequences up to and including upTo
// again. It evicts the chunks that can hold no other sequences, except for the producer's highest chunk. The evicted
// sequences are TooOld from then on, so a request that arrives late cannot store them again.
func (t *Table) ForgetAnswered(producer, upTo uint64) {
	slot, _ := t.findProducer(producer)
	if slot == 0 {
		return
	}
	for needed := t.producers.At(slot).firstNeeded(upTo); t.producers.At(slot).lowest < needed; {
		t.dropLowest(slot)
	}
}

// firstNeeded returns the number of the lowest chunk that must stay if the sequences up to upTo are answered. Keeping
// the highest chunk saves a producer that is still sending from becoming idle and busy in turn.
func (p *producer) firstNeeded(upTo uint64) uint64 {
	if upTo >= p.highest {
		return p.highest >> chunkBits
	}
	return (upTo + 1) >> chunkBits
}
