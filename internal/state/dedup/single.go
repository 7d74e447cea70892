package dedup

import (
	"math/bits"
	"unsafe"

	"github.com/leasemq/leasemq/codec"
)

// single is the compact state of a producer that has no chunks. It saves memory because most producers send only one
// message.
//
// A single holds that one message for 15 minutes. It then becomes idle and keeps only the producer's highest sequence,
// which is also its floor. A producer with chunks becomes an idle single when its last chunk is evicted.
type single struct {
	id       uint64
	offset   uint64 // offset of the message; if idle, the highest sequence
	position uint64 // serial of the message's id; if idle, the time stamp of the latest message
	stamp    uint64 // time stamp of the message in the upper 48 bits, and its queue in the lower 16
	epoch    uint32
	sequence uint32 // sequence of the message, or 0 if idle
	links           // links in Table.sent or Table.idle
}

// A single takes 48 bytes, plus 12 in the index and less than one of slab overhead.
var _ [48]byte = [unsafe.Sizeof(single{})]byte{}

const maxStamp = 1<<48 - 1

// fitsSingle reports whether a producer's first message can be stored as a single. Its floor must still be 0, and its
// time stamp must fit in 48 bits.
func fitsSingle(sequence uint64, wallMs int64) bool {
	return sequence <= window && wallMs >= 0 && wallMs <= maxStamp
}

func (s *single) idle() bool { return s.sequence == 0 }

func (s *single) wallMs() int64 {
	if s.idle() {
		return int64(s.position)
	}
	return int64(s.stamp >> 16)
}

func (s *single) place() Place {
	return Place{Queue: uint16(s.stamp), Offset: s.offset, ID: codec.NewMessageID(s.epoch, s.position)}
}

func (s *single) check(sequence uint64) (Verdict, Place) {
	switch {
	case s.idle() && sequence <= s.offset:
		return TooOld, Place{}
	case !s.idle() && sequence == uint64(s.sequence):
		return Duplicate, s.place()
	}
	return Fresh, Place{}
}

// producerTag returns the hash of a producer id for singleIndex.
func (t *Table) producerTag(id uint64) uint32 {
	return t.singleIndex.tag(0, KeyHash{id, bits.ReverseBytes64(id)})
}

// findSingle returns the slot of a producer in Table.singles, or 0.
func (t *Table) findSingle(id uint64) uint32 {
	if t.singles.Len() == 0 {
		return 0
	}
	tag := t.producerTag(id)
	for i := *t.singleIndex.bucket(tag); i != 0; {
		l := t.singleIndex.link(i)
		if l.tag == tag && t.singles.At(i).id == id {
			return i
		}
		i = l.next
	}
	return 0
}

func (t *Table) newSingle(id uint64) (uint32, *single) {
	i := t.singles.Alloc()
	s := t.singles.Mut(i)
	s.id = id
	t.singleIndex.add(i, t.producerTag(id))
	t.cacheProducer(id, 0, i)
	return i, s
}

// addSingle stores the first message of a new producer as a single.
func (t *Table) addSingle(id, sequence uint64, at Place, wallMs int64) {
	i, s := t.newSingle(id)
	s.sequence, s.offset, s.stamp = uint32(sequence), at.Offset, uint64(wallMs)<<16|uint64(at.Queue)
	s.epoch, s.position = at.ID.Parts()
	pushBack(t.singles, &t.sent, i)
	t.sequences++
}

// addIdle adds an idle single for a producer whose sequences have all been evicted.
func (t *Table) addIdle(id, highest uint64, lastMs int64) {
	i, s := t.newSingle(id)
	s.offset, s.position = highest, uint64(lastMs)
	pushBack(t.singles, &t.idle, i)
	t.nIdle++
}

// removeSingle frees single i, whose producer is being forgotten or is getting chunks.
func (t *Table) removeSingle(i uint32) {
	s := t.singles.At(i)
	if s.idle() {
		unlink(t.singles, &t.idle, i)
		t.nIdle--
	} else {
		unlink(t.singles, &t.sent, i)
		t.sequences--
	}
	t.cacheProducer(0, 0, 0)
	t.singleIndex.remove(i)
	t.singles.Free(i)
}

// evictSingles makes up to evictPerRecord singles idle whose message is at least 15 minutes old.
func (t *Table) evictSingles(wallMs int64) {
	for range evictPerRecord {
		i := t.sent.head
		if i == 0 || t.singles.At(i).wallMs() > wallMs-keepMs {
			return
		}
		unlink(t.singles, &t.sent, i)
		s := t.singles.Mut(i)
		highest, lastMs := uint64(s.sequence), s.wallMs()
		s.offset, s.position, s.stamp, s.epoch, s.sequence = highest, uint64(lastMs), 0, 0, 0
		pushBack(t.singles, &t.idle, i)
		t.nIdle++
		t.sequences--
	}
}

// evictIdle forgets up to evictPerRecord producers whose last message is a day old. While more than maxIdle are idle,
// 15 minutes suffice. It never forgets one sooner, because its last message could still be repeated.
func (t *Table) evictIdle(wallMs int64) {
	for range evictPerRecord {
		i := t.idle.head
		if i == 0 {
			return
		}
		if age := wallMs - t.singles.At(i).wallMs(); age < keepMs || age < idleMs && t.nIdle <= t.maxIdle {
			return
		}
		t.removeSingle(i)
	}
}
