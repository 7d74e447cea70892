package delay

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
)

// The entry in the index of a queue of a message that was delayed points at its DELAYED record, which lies before the FIRE that gave it its offset, often far
// before it; and which does not know the offset. So the entry says how many segments lie between the two, and has a checksum of its
// own place: with the first the entries of a queue have an order in the log, with the second a misplaced one is found out.
//
//	bit 0       not ours
//	bit 1       delayed
//	bits 2-15   delayed: checksum of topic, queue, offset and position
//	bits 16-31  delayed: segments from that of the record to that of the FIRE
const (
	// QueueEntryFlag is set in the flags of the entry of a message that was delayed.
	QueueEntryFlag = 1 << 1

	entryFlagBits = 2
	entrySumBits  = 14
	entryGapShift = entryFlagBits + entrySumBits
	entryGapMost  = 1<<(32-entryGapShift) - 1
)

// QueueEntry is the index entry of message i of a run of the FIRE at position fire. A longer distance than
// entryGapMost segments (2 TiB with the default size) counts as that many.
func QueueEntry(run *codec.FireRun, i int, x *codec.FireEntry, fire, segmentBytes uint64) consumequeue.Entry {
	gap := min(fire/segmentBytes-x.Position/segmentBytes, entryGapMost)
	return consumequeue.Entry{
		Position: x.Position, Size: x.Size, TagHash: x.TagHash, OrderHash: x.OrderHash,
		Flags: QueueEntryFlag | entrySum(run.Topic, run.Queue, run.Offset+uint64(i), x.Position)<<entryFlagBits | uint32(gap)<<entryGapShift,
	}
}

func entrySum(topic uint32, queue uint16, offset, position uint64) uint32 {
	var b [22]byte
	binary.LittleEndian.PutUint32(b[0:], topic)
	binary.LittleEndian.PutUint16(b[4:], queue)
	binary.LittleEndian.PutUint64(b[6:], offset)
	binary.LittleEndian.PutUint64(b[14:], position)
	return uint32(xxhash.Sum64(b[:]) & (1<<entrySumBits - 1))
}

// InPlace tells whether the flags of an entry are those of that place. Those of a message that was not delayed say nothing.
func InPlace(flags uint32, topic uint32, queue uint16, offset, position uint64) bool {
	return flags&QueueEntryFlag == 0 || flags>>entryFlagBits&(1<<entrySumBits-1) == entrySum(topic, queue, offset, position)
}

// PlaceOf is where in the log an entry has its place among those of its queue, which rises with the offsets: the position of its record; of a
// message that was delayed the beginning of the segment in which its FIRE lies, but not before its record.
func PlaceOf(x consumequeue.Entry, segmentBytes uint64) uint64 {
	if x.Flags&QueueEntryFlag == 0 {
		return x.Position
	}
	gap := uint64(x.Flags >> entryGapShift)
	if gap == 0 {
		return x.Position
	}
	return (x.Position/segmentBytes + gap) * segmentBytes
}
