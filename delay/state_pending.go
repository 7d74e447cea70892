package delay

import (
	"math/bits"
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// The set of pending numbers is stored in chunks of chunkNumbers consecutive numbers. A chunk starts as a bitmap
// (dense). It becomes a short list (sparse) once all its numbers have been assigned and only a few are still pending. A
// chunk with no pending number is freed.

const (
	chunkNumbers = codec.PendingNumbers
	// maxSparse is the capacity of a sparse chunk.
	maxSparse = 11
	// noChunk is a key that no chunk has.
	noChunk = 1<<64 - 1
)

type denseChunk struct {
	key   uint64 // any number in the chunk, divided by chunkNumbers
	count uint32
	bits  [chunkNumbers / 64]uint64
}

type sparseChunk struct {
	key uint64
	n   uint16
	at  [maxSparse]uint16 // pending numbers modulo chunkNumbers, in ascending order
}

// chunkRef locates a chunk by its slab and slot. The zero value refers to no chunk.
type chunkRef struct {
	slot   uint32
	sparse bool
}

func (t *Table) chunk(key uint64) (chunkRef, bool) {
	if key == t.lastKey {
		return t.lastRef, true
	}
	ref, ok := t.chunkOf[key]
	if ok {
		t.lastKey, t.lastRef = key, ref
	}
	return ref, ok
}

func (t *Table) setChunk(key uint64, ref chunkRef) {
	t.chunkOf[key] = ref
	t.lastKey, t.lastRef = key, ref
}

func (t *Table) dropChunk(key uint64) {
	delete(t.chunkOf, key)
	t.lastKey = noChunk
}

// Pending reports whether the message with a number is still delayed: not yet delivered, recalled or replaced.
func (t *Table) Pending(number uint64) bool {
	ref, ok := t.chunk(number / chunkNumbers)
	if !ok {
		return false
	}
	at := number % chunkNumbers
	if ref.sparse {
		c := t.sparse.At(ref.slot)
		return slices.Contains(c.at[:c.n], uint16(at))
	}
	return t.dense.At(ref.slot).bits[at/64]&(1<<(at%64)) != 0
}

// setPending adds a number that is not pending to the set. Numbers must be added in ascending order, as both records
// and snapshots do, which ensures that their chunk is not sparse.
func (t *Table) setPending(number uint64) {
	key, at := number/chunkNumbers, number%chunkNumbers
	ref, ok := t.chunk(key)
	if !ok {
		ref = chunkRef{slot: t.dense.Alloc()}
		t.dense.Mut(ref.slot).key = key
		t.setChunk(key, ref)
	}
	c := t.dense.Mut(ref.slot)
	c.count++
	c.bits[at/64] |= 1 << (at % 64)
}

// clearPending removes a number from the set. It returns false if the number was not pending.
func (t *Table) clearPending(number uint64) bool {
	key, at := number/chunkNumbers, number%chunkNumbers
	ref, ok := t.chunk(key)
	if !ok {
		return false
	}
	if ref.sparse {
		c := t.sparse.Mut(ref.slot)
		i := slices.Index(c.at[:c.n], uint16(at))
		if i < 0 {
			return false
		}
		copy(c.at[i:c.n], c.at[i+1:c.n])
		c.n--
		c.at[c.n] = 0
		if c.n == 0 {
			t.sparse.Free(ref.slot)
			t.dropChunk(key)
		}
		return true
	}
	c := t.dense.Mut(ref.slot)
	if c.bits[at/64]&(1<<(at%64)) == 0 {
		return false
	}
	c.bits[at/64] &^= 1 << (at % 64)
	c.count--
	switch {
	case c.count == 0:
		t.dense.Free(ref.slot)
		t.dropChunk(key)
	case c.count <= maxSparse && t.next >= (key+1)*chunkNumbers:
		t.makeSparse(key, ref.slot)
	}
	return true
}

// makeSparse converts the dense chunk in a slot to a sparse one.
func (t *Table) makeSparse(key uint64, slot uint32) {
	s := t.sparse.Alloc()
	x := t.sparse.Mut(s)
	x.key = key
	t.dense.At(slot).each(func(at uint16) {
		x.at[x.n] = at
		x.n++
	})
	t.dense.Free(slot)
	t.setChunk(key, chunkRef{s, true})
}

// each calls do for each pending number of the chunk, modulo chunkNumbers, in ascending order.
func (c *denseChunk) each(do func(at uint16)) {
	for i, word := range c.bits {
		for ; word != 0; word &= word - 1 {
			do(uint16(i*64 + bits.TrailingZeros64(word)))
		}
	}
}
