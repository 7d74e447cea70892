// Package disk models disks with a volatile write cache and a common power supply.
package disk

import (
	"bytes"
	"iter"
	"math/rand/v2"
)

const (
	blockBytes  = 4096
	sectorBytes = 512
	tearOneOf   = 8 // of the blocks that survive a cut, one in this many is torn
)

type block [blockBytes]byte

// blockWrite is the part of a write that lies in one block.
type blockWrite struct {
	index    int64
	from, to int    // the bytes of the block that were written
	after    *block // the whole block after the write
}

// disk is one disk in memory. Its blocks are never modified, so they can be shared.
type disk struct {
	durable map[int64]*block // an absent block is all zeros
	cached  map[int64]*block // the newest contents of the blocks in writes
	writes  []blockWrite     // since the last flush, oldest first
	lost    map[int64]bool   // the blocks that cannot be read
}

func newDisk() *disk {
	return &disk{durable: map[int64]*block{}, cached: map[int64]*block{}, lost: map[int64]bool{}}
}

var zeros block

// lookUp returns a block from the first of the layers that has it.
func lookUp(index int64, layers ...map[int64]*block) *block {
	for _, layer := range layers {
		if b := layer[index]; b != nil {
			return b
		}
	}
	return &zeros
}

// split yields the parts of p that lie in one block each, with their offsets on the disk. p begins at off.
func split(p []byte, off int64) iter.Seq2[int64, []byte] {
	return func(yield func(int64, []byte) bool) {
		for len(p) > 0 {
			n := min(len(p), blockBytes-int(off%blockBytes))
			if !yield(off, p[:n]) {
				return
			}
			p, off = p[n:], off+int64(n)
		}
	}
}

func (d *disk) read(p []byte, off int64) {
	for off, part := range split(p, off) {
		copy(part, lookUp(off/blockBytes, d.cached, d.durable)[off%blockBytes:])
	}
}

func (d *disk) write(p []byte, off int64) {
	for off, part := range split(p, off) {
		index, from := off/blockBytes, int(off%blockBytes)
		after := new(*lookUp(index, d.cached, d.durable))
		if copy(after[from:], part); *after == zeros {
			after = &zeros // saves memory, because mkfs and the broker write many zeros
		}
		if len(part) == blockBytes {
			delete(d.lost, index)
		}
		d.cached[index] = after
		d.writes = append(d.writes, blockWrite{index, from, from + len(part), after})
	}
}

func (d *disk) flush() {
	for index, b := range d.cached {
		d.durable[index] = b
	}
	d.dropCache()
}

func (d *disk) dropCache() {
	clear(d.cached)
	d.writes = nil
}

// persistSome makes a random subset of the cached writes durable, and tears some of them between sectors. Reads still
// return all cached writes until dropCache is called.
func (d *disk) persistSome(random *rand.Rand) {
	share := []float64{0, 1, random.Float64(), random.Float64()}[random.IntN(4)]
	for _, w := range d.writes {
		if random.Float64() >= share {
			continue
		}
		torn := d.mayTear(w) && random.IntN(tearOneOf) == 0
		b := new(*lookUp(w.index, d.durable))
		for from := w.from; from < w.to; from += sectorBytes {
			if !torn || random.IntN(2) == 0 {
				copy(b[from:], w.after[from:min(from+sectorBytes, w.to)])
			}
		}
		d.durable[w.index] = b
	}
}

// mayTear reports whether the file system can be mounted after w was torn. Block 0 holds the superblock of ext4, whose
// checksum spans two sectors. XFS cannot always repair a torn block of metadata, each of which contains its UUID.
func (d *disk) mayTear(w blockWrite) bool {
	super := lookUp(0, d.durable)
	isXFS, uuid := bytes.HasPrefix(super[:], []byte("XFSB")), super[32:48]
	return w.index > 0 && !(isXFS && bytes.Contains(w.after[:], uuid))
}
