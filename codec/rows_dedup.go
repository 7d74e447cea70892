package codec

import "math/bits"

// This file defines the snapshot rows of the table that deduplicates sends. Their layouts are part of the on-disk
// format: fields are encoded in struct order. Times are record times (Header.WallMs).

// ProducerRow is one producer. Producers without sequences are written in the order in which they will be evicted.
//
//	 0  u64  id, not zero
//	 8  u64  floor: this sequence and all lower ones are too old to be checked
//	16  u64  highest sequence stored
//	24  i64  time of the newest message
//
//wire:record
type ProducerRow struct {
	ID      uint64
	Floor   uint64
	Highest uint64
	LastMs  int64
}

// StoredPlace locates a stored message. It holds the queue, the offset, and the two parts of the message id.
//
//	 0  u16  queue
//	 2  u32  epoch of the id
//	 6  u64  queue offset
//	14  u64  position of the id
type StoredPlace struct {
	Queue    uint16
	Epoch    uint32
	Offset   uint64
	Position uint64
}

func (p *StoredPlace) append(dst []byte) []byte {
	dst = le.AppendUint16(dst, p.Queue)
	dst = le.AppendUint32(dst, p.Epoch)
	dst = le.AppendUint64(dst, p.Offset)
	return le.AppendUint64(dst, p.Position)
}

func (f *fields) storedPlace() StoredPlace {
	return StoredPlace{Queue: f.u16(), Epoch: f.u32(), Offset: f.u64(), Position: f.u64()}
}

// SequencesRow holds up to 16 consecutive sequences of a producer, whose ProducerRow comes earlier. The rows are
// written in the order in which they are checked for expiry.
//
//	 0  u64  producer id
//	 8  u64  first sequence that the row could hold, a multiple of 16
//	16  i64  time of the newest message in the row
//	24  i64  time at which the row was moved to the end of the expiry order
//	32  u16  bitmap of stored sequences: bit k stands for first + k
//	34       a StoredPlace of 22 bytes for each bit that is set, from bit 0 on
type SequencesRow struct {
	Producer uint64
	First    uint64
	NewestMs int64
	QueuedMs int64
	Known    uint16
	Places   [16]StoredPlace // zero for the bits that are clear in Known
}

func (r *SequencesRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(dst, r.Producer)
	dst = le.AppendUint64(dst, r.First)
	dst = le.AppendUint64(dst, uint64(r.NewestMs))
	dst = le.AppendUint64(dst, uint64(r.QueuedMs))
	dst = le.AppendUint16(dst, r.Known)
	for left := r.Known; left != 0; left &= left - 1 {
		dst = r.Places[bits.TrailingZeros16(left)].append(dst)
	}
	return dst
}

func (r *SequencesRow) Decode(b []byte) error {
	f := fields{b: b}
	*r = SequencesRow{Producer: f.u64(), First: f.u64(), NewestMs: f.i64(), QueuedMs: f.i64(), Known: f.u16()}
	for left := r.Known; left != 0; left &= left - 1 {
		r.Places[bits.TrailingZeros16(left)] = f.storedPlace()
	}
	return f.end()
}

// UniqueKeyRow is one unique key of a topic. The keys of a topic are written in the order in which they were stored.
//
//	 0  u32     topic id
//	 4  2 u64   SipHash-128 of the unique key, with an all-zero hash key; the lower half first
//	20  i64     time at which the key expires
//	28          StoredPlace, 22 bytes
//
//wire:record
type UniqueKeyRow struct {
	Topic     uint32
	Hash      [2]uint64
	ExpiresMs int64
	Place     StoredPlace
}

// SingleSendRow is a producer that has exactly one stored message and no evicted ones. The rows are written oldest
// first.
//
//	 0  u64  producer id, not zero
//	 8  u64  sequence of the message, 1 to 65,536
//	16  i64  time of the message, below 2^48
//	24       StoredPlace, 22 bytes
//
//wire:record
type SingleSendRow struct {
	Producer uint64
	Sequence uint64
	StampMs  int64
	Place    StoredPlace
}

// UniqueJobRow describes the message that holds a unique key, on a topic whose keys are unique until started or ended.
// A message that has no tag and is not delayed has no row.
//
//	 0  u32     topic id
//	 4  2 u64   the hash of the key, as in UniqueKeyRow
//	20  u64     the hash of the message's tag, or 0
//	28  u64     the number of the message while it is delayed, or 0
//
//wire:record
type UniqueJobRow struct {
	Topic   uint32
	Hash    [2]uint64
	TagHash uint64
	Number  uint64
}
