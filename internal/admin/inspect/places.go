package inspect

import (
	"sort"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
)

// places holds the expected index entries of one queue, by offset. For each message it has the position of the record
// and a checksum of the rest of the entry, which take 12 bytes.
type places struct {
	pieces []piece // sorted by first
}

// piece holds consecutive offsets within one index file.
type piece struct {
	first     uint64
	positions []uint64
	sums      []uint32
}

func (p *piece) end() uint64 { return p.first + uint64(len(p.positions)) }

// add adds a message, whose offset must be greater than all earlier ones.
func (p *places) add(offset, position uint64, sum uint32) {
	last := len(p.pieces) - 1
	if last < 0 || p.pieces[last].end() != offset || offset%consumequeue.FileEntries == 0 {
		p.pieces = append(p.pieces, piece{first: offset})
		last++
	}
	x := &p.pieces[last]
	x.positions, x.sums = append(x.positions, position), append(x.sums, sum)
}

// at returns the position and the checksum for an offset, or false if the offset is unknown.
func (p *places) at(offset uint64) (position uint64, sum uint32, ok bool) {
	i := sort.Search(len(p.pieces), func(i int) bool { return p.pieces[i].end() > offset })
	if i == len(p.pieces) || p.pieces[i].first > offset {
		return 0, 0, false
	}
	x := &p.pieces[i]
	return x.positions[offset-x.first], x.sums[offset-x.first], true
}

// dropBefore drops the pieces that are entirely below offset.
func (p *places) dropBefore(offset uint64) {
	n := 0
	for n < len(p.pieces) && p.pieces[n].end() <= offset {
		n++
	}
	p.pieces = append([]piece(nil), p.pieces[n:]...)
}

// entryRest is the offset of the first field after the position in an index entry, which is {u64 position, u32 size,
// u32 flags, u64 tag hash, u64 order hash} (docs/reference/file-formats.md).
const entryRest = 8

// entrySum returns the checksum of an index entry without its position.
func entrySum(entry []byte) uint32 {
	return codec.Checksum(0, entry[entryRest:consumequeue.EntryBytes])
}
