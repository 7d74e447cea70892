package delay

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
)

// When a delayed message is due, a FIRE record gives it an offset in its queue. The message's entry in the queue index
// points to its DELAYED record, which may lie far before the FIRE record and does not contain the offset. The entry's
// flags therefore hold two extra values. The distance in segments between the two records lets PlaceOf order the
// entries of a queue by log position. A checksum lets InPlace detect a misplaced entry.
//
//	bit  0      not used by this package
//	bit  1      set if the message was delayed
//	bits 2-15   if delayed: checksum of topic, queue, offset and position
//	bits 16-31  if delayed: number of segments from the DELAYED record to the FIRE record
const (
	// QueueEntryFlag is set in the flags of the queue index entry of a message that was delayed.
	QueueEntryFlag = 1 << 1

	entryFlagBits = 2
	entrySumBits  = 14
	entryGapShift = entryFlagBits + entrySumBits
	maxEntryGap   = 1<<(32-entryGapShift) - 1
)

// QueueEntry returns the queue index entry for x, which is message i of a run in the FIRE record at position fire. The
// distance between the two records is capped at 65,535 segments, which is 2 TiB with the default segment size.
func QueueEntry(run *codec.FireRun, i int, x *codec.FireEntry, fire, segmentBytes uint64) consumequeue.Entry {
	gap := min(fire/segmentBytes-x.Position/segmentBytes, maxEntryGap)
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

// InPlace reports whether the checksum in the flags of a queue index entry matches the given topic, queue, offset and
// position. It is always true for a message that was not delayed, whose flags have no checksum.
func InPlace(flags uint32, topic uint32, queue uint16, offset, position uint64) bool {
	return flags&QueueEntryFlag == 0 || flags>>entryFlagBits&(1<<entrySumBits-1) == entrySum(topic, queue, offset, position)
}

// PlaceOf returns the log position by which a queue index entry is ordered within its queue. For an ordinary message,
// that is the position of its record. For a delayed message, it is the start of the segment that holds its FIRE record,
// or the position of its own record if that is later.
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
