package delay

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/slab"
)

// Table is the part of the broker's state that tracks delayed messages. It knows which are pending, and holds the facts
// about them that retention and RECALL need. Only log records change it. The due time and log position of each message
// are in the Index, which is derived.
//
// A message is identified by its number, which is the epoch times 2^32 plus a counter that starts at 1. Numbers
// therefore increase in log order. A number is pending from its DELAYED record until the first record that ends it: a
// FIRE, a RECALL, or a DELAYED record that replaces it. Any later attempt finds that it is not pending, so no message
// is delivered twice, or both delivered and recalled.
//
// Each range of 2,048 numbers with pending messages takes one bit per number, or 2 to 4 bytes per message if only a few
// are pending. Memory use does not depend on the due times.
//
// The caller must hold the journal lock. Another goroutine may read a View without it.
type Table struct {
	segmentBytes uint64

	next           uint64       // number of the next message
	lastFire       uint64       // position of the latest FIRE record
	marksFrom      [Kinds]int64 // first due second, by kind, from which no fire mark has been discarded
	dense          *slab.Slab[denseChunk]
	sparse         *slab.Slab[sparseChunk]
	segments       *slab.Slab[segmentCount]
	lateDeliveries *slab.Slab[lateDelivery]
	marks          *slab.Slab[fireMark]
	topics         *slab.Slab[topicCount]

	// The following fields are derived.
	pending   uint64
	forgotten uint64 // pending messages whose topic was deleted or purged
	bytes     uint64 // total record size of all pending messages
	chunkOf   map[uint64]chunkRef
	lastKey   uint64 // key of the chunk that lastRef caches
	lastRef   chunkRef
	segmentOf map[uint64]uint32               // slot in segments, by segment number
	lateOf    map[uint64]map[lateQueue]uint32 // slot in lateDeliveries, by segment number and queue
	markOf    map[markKey]uint32
	markOrder []markRef         // sorted by position; includes outdated elements (isCurrent)
	topicOf   map[uint32]uint32 // slot in topics, by topic id
	withdrawn withdrawals

	// OnViolation, if not nil, is called when a record contradicts the state. The contradictory part of the record is
	// ignored.
	OnViolation func(what string)
	violations  uint64
}

// segmentCount counts the pending messages whose records lie in one segment.
type segmentCount struct {
	segment  uint64
	messages uint64
	bytes    uint64
}

type lateQueue struct {
	topic uint32
	queue uint16
}

// lateDelivery records that a queue received delayed messages whose records lie in an older segment than their FIRE
// record. Their offsets are below end, and the latest was delivered at firedMs on the wall clock.
type lateDelivery struct {
	lateQueue
	segment uint64
	end     uint64
	firedMs int64
}

// fireMark locates the FIRE records that delivered the messages of one kind that were due in one second.
type fireMark struct {
	markKey
	first, last uint64 // positions of the oldest and the newest of those records
}

type markKey struct {
	second int64
	kind   Kind
}

// markRef is an element of Table.markOrder. It is current as long as the mark in slot has position as its last
// position.
type markRef struct {
	position uint64
	slot     uint32
}

// maxFireMarks limits the number of fire marks. It covers 36 hours if messages of one kind are due every second.
const maxFireMarks = 1 << 17

// topicCount counts the pending messages of one topic. Messages whose records lie below the position emptiedAt were
// purged and are not counted.
type topicCount struct {
	id        uint32
	pending   uint64
	emptiedAt uint64
}

// NewTable returns an empty table for a log whose segments have segmentBytes bytes.
func NewTable(segmentBytes uint64) *Table {
	return &Table{
		segmentBytes: segmentBytes, next: 1,
		dense: slab.New[denseChunk](), sparse: slab.New[sparseChunk](), segments: slab.New[segmentCount](),
		lateDeliveries: slab.New[lateDelivery](), marks: slab.New[fireMark](), topics: slab.New[topicCount](),
		chunkOf: map[uint64]chunkRef{}, lastKey: noChunk, segmentOf: map[uint64]uint32{}, lateOf: map[uint64]map[lateQueue]uint32{}, markOf: map[markKey]uint32{}, topicOf: map[uint32]uint32{},
	}
}

func (t *Table) violate(format string, args ...any) {
	t.violations++
	if t.OnViolation != nil {
		t.OnViolation(fmt.Sprintf(format, args...))
	}
}

// Violations returns how often a record contradicted the state.
func (t *Table) Violations() uint64 { return t.violations }

// Next returns the number that the next delayed message must get.
func (t *Table) Next() uint64 { return t.next }

// StartEpoch moves the next number to the start of a new epoch. The numbers of records that a crash lost are thereby
// never reused, which matters because index files may still contain them.
func (t *Table) StartEpoch(epoch uint32) { t.next = max(t.next, uint64(epoch)<<32|1) }

// LastFire returns the position of the latest FIRE record, or 0 if there is none.
func (t *Table) LastFire() uint64 { return t.lastFire }

// Len returns the number of pending messages, including those whose topic was deleted or purged.
func (t *Table) Len() uint64 { return t.pending }

// Forgotten returns the number of pending messages whose topic was deleted or purged.
func (t *Table) Forgotten() uint64 { return t.forgotten }

// Bytes returns the total record size of all pending messages.
func (t *Table) Bytes() uint64 { return t.bytes }

// OfTopic returns the number of pending messages of a topic, excluding purged ones.
func (t *Table) OfTopic(id uint32) uint64 {
	if slot, ok := t.topicOf[id]; ok {
		return t.topics.At(slot).pending
	}
	return 0
}

// Kept reports whether a pending message of a topic, whose record lies at position, is still to be delivered. It is
// false if the topic was deleted, or was purged after that record.
func (t *Table) Kept(topic uint32, position uint64) bool {
	slot, ok := t.topicOf[topic]
	return ok && position >= t.topics.At(slot).emptiedAt
}

// ApplyDelayed applies the DELAYED record of size bytes at a log position. It makes the new number pending, and ends
// the number that the record replaces, if any.
func (t *Table) ApplyDelayed(p *codec.DelayedPlace, position uint64, size uint32) {
	switch {
	case p.Number != t.next:
		t.violate("delayed message has number %d, but the next number is %d", p.Number, t.next)
		return
	case p.Replaces != 0 && !t.Over(p.Replaces, p.Topic, p.From, cmp.Or(p.FromSize, size)):
		t.violate("delayed message %d replaces %d, which is not pending", p.Number, p.Replaces)
		return
	}
	if p.ByKey && p.Replaces != 0 {
		t.withdrawn.add(p.Replaces, Replaced)
	}
	t.next++
	t.setPending(p.Number)
	t.pending++
	t.addToSegment(position, 1, size)
	slot, ok := t.topicOf[p.Topic]
	if !ok {
		slot = t.topics.Alloc()
		t.topics.Mut(slot).id = p.Topic
		t.topicOf[p.Topic] = slot
	}
	t.topics.Mut(slot).pending++
}

// Over ends a pending message, whose record has the given topic, position and size. It returns false and changes
// nothing if the number is not pending.
func (t *Table) Over(number uint64, topic uint32, position uint64, size uint32) bool {
	if !t.clearPending(number) {
		return false
	}
	t.pending--
	t.addToSegment(position, -1, size)
	if t.Kept(topic, position) {
		t.topics.Mut(t.topicOf[topic]).pending--
	} else {
		t.forgotten--
	}
	return true
}

// ApplyRecall applies a RECALL record.
func (t *Table) ApplyRecall(r *codec.Recall) {
	if !t.Over(r.Number, r.Topic, r.Position, r.Size) {
		t.violate("recall of delayed message %d, which is not pending", r.Number)
		return
	}
	t.withdrawn.add(r.Number, Recalled)
}

// Fired records the FIRE record at a log position, whose time stamp on the wall clock is wallMs. It updates the fire
// marks and late deliveries. The caller ends the record's messages with Over.
func (t *Table) Fired(r *codec.Fire, position uint64, wallMs int64) {
	if r.Previous != t.lastFire {
		t.violate("the FIRE record at %d names %d as its predecessor, but the previous FIRE record is at %d",
			position, r.Previous, t.lastFire)
	}
	t.lastFire = position
	segment := position / t.segmentBytes
	_ = r.Each(func(run *codec.FireRun, entries []codec.FireEntry) bool {
		if run.Dropped { // these may be due far in the future, and marks must cover only past seconds
			return true
		}
		second := int64(-1)
		for i := range entries {
			if s := entries[i].DueMs / 1000; s != second {
				second = s
				t.noteFire(markKey{second, Kind(run.Kind)}, position)
			}
			if at := entries[i].Position / t.segmentBytes; at != segment {
				t.noteLateDelivery(at, lateQueue{run.Topic, run.Queue}, run.Offset+uint64(i)+1, wallMs)
			}
		}
		return true
	})
}

// noteLateDelivery records that queue q received a message from an older segment at wallMs, with an offset below end.
func (t *Table) noteLateDelivery(segment uint64, q lateQueue, end uint64, wallMs int64) {
	queues := t.lateOf[segment]
	if queues == nil {
		queues = map[lateQueue]uint32{}
		t.lateOf[segment] = queues
	}
	slot, ok := queues[q]
	if !ok {
		slot = t.lateDeliveries.Alloc()
		*t.lateDeliveries.Mut(slot) = lateDelivery{lateQueue: q, segment: segment}
		queues[q] = slot
	}
	x := t.lateDeliveries.Mut(slot)
	x.end, x.firedMs = max(x.end, end), max(x.firedMs, wallMs)
}

// noteFire extends the fire mark for key to the FIRE record at position. If that needs a new mark and there are already
// maxFireMarks, it discards the oldest.
func (t *Table) noteFire(key markKey, position uint64) {
	slot, ok := t.markOf[key]
	if !ok {
		if t.marks.Len() >= maxFireMarks {
			t.dropMarks(func(n int, _ uint64) bool { return n == 0 })
		}
		slot = t.marks.Alloc()
		x := t.marks.Mut(slot)
		x.markKey, x.first = key, position
		t.markOf[key] = slot
	}
	if t.marks.At(slot).last == position {
		return
	}
	t.marks.Mut(slot).last = position
	if len(t.markOrder) > 2*t.marks.Len()+1024 {
		t.markOrder = slices.DeleteFunc(t.markOrder, func(p markRef) bool { return !t.isCurrent(p) })
	}
	t.markOrder = append(t.markOrder, markRef{position, slot})
}

// isCurrent reports whether p still describes the last position of a mark.
func (t *Table) isCurrent(p markRef) bool {
	return t.marks.Used(p.slot) && t.marks.At(p.slot).last == p.position
}

// dropMarks discards fire marks, oldest first, while more returns true. more receives the number of marks discarded so
// far and the last position of the next one.
func (t *Table) dropMarks(more func(n int, position uint64) bool) {
	n := 0
	for len(t.markOrder) > 0 {
		p := t.markOrder[0]
		if t.isCurrent(p) {
			if !more(n, p.position) {
				return
			}
			x := t.marks.At(p.slot)
			t.marksFrom[x.kind] = max(t.marksFrom[x.kind], x.second+1)
			delete(t.markOf, x.markKey)
			t.marks.Free(p.slot)
			n++
		}
		t.markOrder = t.markOrder[1:]
	}
}

// Mark returns the positions of the first and the last FIRE record that delivered messages of a kind that were due in
// the given second. last is 0 if no such record is known. complete is false if marks for that second may have been
// discarded.
func (t *Table) Mark(kind Kind, second int64) (first, last uint64, complete bool) {
	if slot, ok := t.markOf[markKey{second, kind}]; ok {
		x := t.marks.At(slot)
		first, last = x.first, x.last
	}
	return first, last, second >= t.marksFrom[kind]
}

// addToSegment adds (by = 1) or subtracts (by = -1) one pending message of size bytes in the segment that contains
// position.
func (t *Table) addToSegment(position uint64, by int64, size uint32) {
	segment := position / t.segmentBytes
	slot, ok := t.segmentOf[segment]
	if !ok {
		if by < 0 {
			t.violate("the delayed message at %d has ended, but its segment has no pending messages", position)
			return
		}
		slot = t.segments.Alloc()
		t.segments.Mut(slot).segment = segment
		t.segmentOf[segment] = slot
	}
	x := t.segments.Mut(slot)
	x.messages += uint64(by)
	x.bytes += uint64(by * int64(size))
	t.bytes += uint64(by * int64(size))
	if x.messages == 0 {
		delete(t.segmentOf, segment)
		t.segments.Free(slot)
	}
}

// InSegment returns the number and total record size of the pending messages in the segment that contains position.
func (t *Table) InSegment(position uint64) (messages, bytes uint64) {
	if slot, ok := t.segmentOf[position/t.segmentBytes]; ok {
		x := t.segments.At(slot)
		return x.messages, x.bytes
	}
	return 0, 0
}

// Late calls do, in no particular order, for each queue that received delayed messages from the segment that contains
// position through a FIRE record in a later segment. The offsets of those messages are below end, and the latest was
// delivered at firedMs on the wall clock.
func (t *Table) Late(position uint64, do func(topic uint32, queue uint16, end uint64, firedMs int64)) {
	for q, slot := range t.lateOf[position/t.segmentBytes] {
		x := t.lateDeliveries.At(slot)
		do(q.topic, q.queue, x.end, x.firedMs)
	}
}

// StartAt records that retention has moved the start of the log to position. It discards the late deliveries and fire
// marks that refer to earlier parts of the log.
func (t *Table) StartAt(position uint64) {
	for segment, queues := range t.lateOf {
		if (segment+1)*t.segmentBytes <= position {
			for _, slot := range queues {
				t.lateDeliveries.Free(slot)
			}
			delete(t.lateOf, segment)
		}
	}
	t.dropMarks(func(_ int, at uint64) bool { return at < position })
	for segment := range t.segmentOf {
		if (segment+1)*t.segmentBytes <= position {
			t.violate("the log begins at %d, but delayed messages are pending in segment %d", position, segment)
		}
	}
}

// EmptyTopic applies the purge of a topic by the record at position. The topic's messages stay pending until a record
// ends them, but count as forgotten, and Kept is false for them.
func (t *Table) EmptyTopic(id uint32, position uint64) {
	if slot, ok := t.topicOf[id]; ok {
		x := t.topics.Mut(slot)
		t.forgotten += x.pending
		x.pending, x.emptiedAt = 0, position
	}
}

// DropTopic applies the deletion of a topic. Its messages stay pending until a record ends them, but count as
// forgotten, and Kept is false for them.
func (t *Table) DropTopic(id uint32) {
	slot, ok := t.topicOf[id]
	if !ok {
		return
	}
	t.forgotten += t.topics.At(slot).pending
	delete(t.topicOf, id)
	t.topics.Free(slot)
	for _, queues := range t.lateOf {
		for q, slot := range queues {
			if q.topic == id {
				delete(queues, q)
				t.lateDeliveries.Free(slot)
			}
		}
	}
}
