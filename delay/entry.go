package delay

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// Kind identifies the clock by which an entry is due.
type Kind uint8

// The kinds of delay, and their number.
const (
	Duration Kind = Kind(codec.DelayDuration) // the delay clock
	Calendar Kind = Kind(codec.DelayCalendar) // the wall clock

	Kinds = 2
)

// Entry describes one delayed message in the Index.
type Entry struct {
	Due       int64  // milliseconds since 1970, on the clock of its kind
	Number    uint64 // identifies the message; increases in log order and is never 0
	Position  uint64 // log position of its record
	TagHash   uint64
	OrderHash uint64
	Size      uint32 // size of its record in bytes
	Topic     uint32 // topic id
	Mark      uint32 // short form of its message id; see codec.MessageID.Mark
	Queue     uint16
}

// byDue orders entries by due time, and then by number.
func byDue(a, b Entry) int { return cmp.Or(cmp.Compare(a.Due, b.Due), cmp.Compare(a.Number, b.Number)) }

// entryBytes is the size of an encoded entry: its fields in order, followed by two zero bytes.
const entryBytes = 56

func (x *Entry) put(b []byte) {
	_ = b[entryBytes-1]
	binary.LittleEndian.PutUint64(b[0:], uint64(x.Due))
	binary.LittleEndian.PutUint64(b[8:], x.Number)
	binary.LittleEndian.PutUint64(b[16:], x.Position)
	binary.LittleEndian.PutUint64(b[24:], x.TagHash)
	binary.LittleEndian.PutUint64(b[32:], x.OrderHash)
	binary.LittleEndian.PutUint32(b[40:], x.Size)
	binary.LittleEndian.PutUint32(b[44:], x.Topic)
	binary.LittleEndian.PutUint32(b[48:], x.Mark)
	binary.LittleEndian.PutUint16(b[52:], x.Queue)
	binary.LittleEndian.PutUint16(b[54:], 0)
}

func parseEntry(b []byte) (x Entry) {
	_ = b[entryBytes-1]
	x.Due = int64(binary.LittleEndian.Uint64(b[0:]))
	x.Number = binary.LittleEndian.Uint64(b[8:])
	x.Position = binary.LittleEndian.Uint64(b[16:])
	x.TagHash = binary.LittleEndian.Uint64(b[24:])
	x.OrderHash = binary.LittleEndian.Uint64(b[32:])
	x.Size = binary.LittleEndian.Uint32(b[40:])
	x.Topic = binary.LittleEndian.Uint32(b[44:])
	x.Mark = binary.LittleEndian.Uint32(b[48:])
	x.Queue = binary.LittleEndian.Uint16(b[52:])
	return x
}

// growFrom is the length from which a full heap grows by half instead of doubling.
const growFrom = 4 << 10

// heap is a 4-ary min-heap ordered by byDue. The children of element i are 4i+1 to 4i+4. A sorted slice is a valid
// heap.
type heap []Entry

func (h *heap) push(x Entry) {
	if len(*h) == cap(*h) && len(*h) >= growFrom { // the heap is a large part of the index's memory
		*h = slices.Grow(*h, len(*h)/2)
	}
	*h = append(*h, x)
	s := *h
	i := len(s) - 1
	for i > 0 {
		up := (i - 1) / 4
		if byDue(s[up], x) <= 0 {
			break
		}
		s[i], i = s[up], up
	}
	s[i] = x
}

func (h *heap) pop() Entry {
	s := *h
	first, last := s[0], s[len(s)-1]
	s = s[:len(s)-1]
	*h = s
	if len(s) == 0 {
		return first
	}
	i := 0
	for {
		least := 4*i + 1
		if least >= len(s) {
			break
		}
		for j := least + 1; j < min(4*i+5, len(s)); j++ {
			if byDue(s[j], s[least]) < 0 {
				least = j
			}
		}
		if byDue(last, s[least]) <= 0 {
			break
		}
		s[i], i = s[least], least
	}
	s[i] = last
	return first
}
