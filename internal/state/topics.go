package state

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/container/slab"
	"github.com/leasemq/leasemq/protocol"
)

// Topic is the state of one topic. Topics.QueuesOf returns its queues.
type Topic struct {
	ID          uint32
	UniqueKeyMs uint32
	Queues      uint16
	nameLen     uint8
	Rules       protocol.TopicRules
	// KeyQueues is the number of queues, counted from the first, that receive messages with an order key or a key. It
	// is the number of queues before the topic first grew, so that no key moves to another queue. 0 means all.
	KeyQueues uint16
	// ReadUpTo is how many messages the topic had received when its last group was deleted with no unfinished job, or
	// ReadByBroadcast. See State.AwaitsGroup.
	ReadUpTo uint64
	// Removed counts the messages that the topic's rules have removed. Dropped counts those that a group had not
	// finished, once for each such group.
	Removed, Dropped uint64
	// RemovedMs is a time on the delay clock that bounds the removed messages which the start of the log does not
	// explain, or 0. Snapshots before format 16 lack it, so it serves only reports and is not hashed.
	RemovedMs   int64
	uniqueRules uniqueRuleCounts
	name        [protocol.MaxWireNameBytes]byte
}

// Queue is one queue of a topic.
type Queue struct {
	Topic uint32 // topic slot
	Index uint16
	Begin uint64 // offset of the oldest stored message, not counting copies
	Next  uint64 // offset of the next message
}

// newestCopy locates the newest copy of a message that was copied forward in the log.
type newestCopy struct {
	queue  uint32 // queue slot
	offset uint64 // offset in the queue
	entry  consumequeue.Entry
}

// Topics is the part of the state that holds the topics, the first and next offset of each queue, and the messages that
// were copied forward. Only TOPIC, TOPIC_RULES, UNIQUE_RULE, MESSAGE, COPY, FIRE and RETAIN records change it. The journal lock
// guards it.
type Topics struct {
	slab     *slab.Slab[Topic]
	queues   *slab.Slab[Queue]
	copies   *slab.Slab[newestCopy]
	nextID   uint32
	logStart uint64 // no stored message is below this log position

	uniqueRules    uniqueRules
	numUniqueRules int

	// The following fields are derived from those above.
	names    map[string]uint32   // topic slot by name
	sorted   []uint32            // topic slots, sorted by name
	ids      map[uint32]uint32   // topic slot by id
	queueOf  [][]uint32          // queue slots by topic slot and queue number
	copyOf   map[copyKey]uint32  // slot in copies
	places   []copyPlace         // copies in log order; some are stale
	messages uint64              // total in all queues
	limited  map[uint32]struct{} // ids of the topics whose rules have a limit

	copyCounts map[uint32]copyCount // by queue slot; derived from copies

	violate func(format string, args ...any)
}

func newTopics(violate func(string, ...any)) *Topics {
	return &Topics{
		slab: slab.New[Topic](), queues: slab.New[Queue](), copies: slab.New[newestCopy](), nextID: 1,
		names: map[string]uint32{}, ids: map[uint32]uint32{}, copyOf: map[copyKey]uint32{}, limited: map[uint32]struct{}{}, violate: violate,
		copyCounts: map[uint32]copyCount{}, uniqueRules: uniqueRules{},
	}
}

// At returns the topic in a slot.
func (t *Topics) At(slot uint32) *Topic { return t.slab.At(slot) }

// Queue returns the queue in a slot.
func (t *Topics) Queue(slot uint32) *Queue { return t.queues.At(slot) }

// Count returns the number of topics.
func (t *Topics) Count() int { return t.slab.Len() }

// QueueCount returns the number of queues of all topics.
func (t *Topics) QueueCount() int { return t.queues.Len() }

// End returns a number that is greater than every topic slot in use.
func (t *Topics) End() uint32 { return t.slab.End() }

// Used reports whether a slot holds a topic.
func (t *Topics) Used(slot uint32) bool { return t.slab.Used(slot) }

// Messages returns the number of messages in all queues.
func (t *Topics) Messages() uint64 { return t.messages }

// Copies returns the number of messages that have a copy.
func (t *Topics) Copies() int { return t.copies.Len() }

// NextID returns the id that the next new topic will get.
func (t *Topics) NextID() uint32 { return t.nextID }

// LogStart returns the log position below which no message is stored.
func (t *Topics) LogStart() uint64 { return t.logStart }

// Named returns the slot of the topic with the given name.
func (t *Topics) Named(name string) (slot uint32, ok bool) {
	slot, ok = t.names[name]
	return slot, ok
}

// WithID returns the slot of the topic with the given id.
func (t *Topics) WithID(id uint32) (slot uint32, ok bool) {
	slot, ok = t.ids[id]
	return slot, ok
}

// SlotOf is like WithID for a topic that is known to exist.
func (t *Topics) SlotOf(id uint32) uint32 { return t.ids[id] }

// QueuesOf returns the slots of a topic's queues. The caller must not modify the slice.
func (t *Topics) QueuesOf(slot uint32) []uint32 { return t.queueOf[slot] }

// Name returns the name of the topic in a slot.
func (t *Topics) Name(slot uint32) string {
	x := t.slab.At(slot)
	return string(x.name[:x.nameLen])
}

// Sorted returns the slots of all topics, sorted by name.
func (t *Topics) Sorted() []uint32 { return slices.Clone(t.sorted) }

// sortedIndex returns the index in sorted at which a topic is, or at which it must be inserted.
func (t *Topics) sortedIndex(slot uint32) int {
	at, _ := slices.BinarySearchFunc(t.sorted, slot, func(a, b uint32) int {
		x, y := t.slab.At(a), t.slab.At(b)
		return bytes.Compare(x.name[:x.nameLen], y.name[:y.nameLen])
	})
	return at
}

// apply applies a TOPIC record and returns the topic's slot. ok is false if the record contradicts the state.
func (t *Topics) apply(r *codec.Topic) (slot uint32, ok bool) {
	slot, known := t.ids[r.ID]
	switch r.Op {
	case codec.OpCreate:
		if _, taken := t.names[string(r.Name)]; taken || r.ID != t.nextID {
			t.violate("cannot create topic %d %q: the name is taken or the id is not the next", r.ID, r.Name)
			return 0, false
		}
		t.nextID++
		slot = t.slab.Alloc()
		x := t.slab.Mut(slot)
		x.ID, x.UniqueKeyMs = r.ID, r.UniqueKeyMs
		x.nameLen = uint8(copy(x.name[:], r.Name))
		t.addToIndexes(slot)
		t.grow(slot, r.Queues)
	case codec.OpUpdate:
		if !known || r.Queues < t.slab.At(slot).Queues {
			t.violate("topic %d is unknown or already has more than %d queues", r.ID, r.Queues)
			return 0, false
		}
		t.slab.Mut(slot).UniqueKeyMs = r.UniqueKeyMs
		t.grow(slot, r.Queues)
	case codec.OpPurge:
		if !known {
			t.violate("purge of unknown topic %d", r.ID)
			return 0, false
		}
		t.forgetCopies(slot)
		for _, q := range t.queueOf[slot] {
			x := t.queues.Mut(q)
			t.messages -= x.Next - x.Begin
			x.Begin = x.Next
		}
	case codec.OpDelete:
		if !known {
			t.violate("deletion of unknown topic %d", r.ID)
			return 0, false
		}
		t.forgetCopies(slot)
		for _, q := range t.queueOf[slot] {
			t.messages -= t.queues.At(q).Next - t.queues.At(q).Begin
			t.queues.Free(q)
		}
		t.queueOf[slot] = t.queueOf[slot][:0]
		delete(t.names, t.Name(slot))
		at := t.sortedIndex(slot)
		t.sorted = slices.Delete(t.sorted, at, at+1)
		delete(t.ids, r.ID)
		delete(t.limited, r.ID)
		t.dropUniqueRules(r.ID)
		t.slab.Free(slot)
	default:
		t.violate("unknown topic operation %d", r.Op)
		return 0, false
	}
	return slot, true
}

// nextOffsets returns the next offset of each queue of a topic.
func (t *Topics) nextOffsets(slot uint32) []uint64 {
	list := make([]uint64, 0, len(t.queueOf[slot]))
	for _, q := range t.queueOf[slot] {
		list = append(list, t.queues.At(q).Next)
	}
	return list
}

// addToIndexes enters a new topic in the derived lookup tables.
func (t *Topics) addToIndexes(slot uint32) {
	t.names[t.Name(slot)] = slot
	t.sorted = slices.Insert(t.sorted, t.sortedIndex(slot), slot)
	t.ids[t.slab.At(slot).ID] = slot
	for int(slot) >= len(t.queueOf) {
		t.queueOf = append(t.queueOf, nil)
	}
	t.queueOf[slot] = t.queueOf[slot][:0]
}

func (t *Topics) grow(slot uint32, queues uint16) {
	for i := t.slab.At(slot).Queues; i < queues; i++ {
		q := t.queues.Alloc()
		*t.queues.Mut(q) = Queue{Topic: slot, Index: i}
		t.queueOf[slot] = append(t.queueOf[slot], q)
	}
	t.slab.Mut(slot).Queues = queues
}

// addMessage advances the queue of a MESSAGE record by one offset, and returns the slot of its topic.
func (t *Topics) addMessage(p *codec.MessagePlace) (slot uint32, ok bool) {
	slot, known := t.ids[p.Topic]
	if !known {
		return 0, false // the topic was deleted later, so its messages are irrelevant
	}
	if int(p.Queue) >= len(t.queueOf[slot]) {
		t.violate("message for unknown queue %d of topic %d", p.Queue, p.Topic)
		return 0, false
	}
	q := t.queues.Mut(t.queueOf[slot][p.Queue])
	if q.Next != p.Offset {
		t.violate("message at offset %d of queue %d of topic %d, but the next offset is %d", p.Offset, p.Queue, p.Topic, q.Next)
		return 0, false
	}
	q.Next++
	t.messages++
	return slot, true
}

// QueueSlot returns the slot of queue q of the topic with the given id.
func (t *Topics) QueueSlot(topicID uint32, q uint16) (slot uint32, ok bool) {
	topicSlot, known := t.ids[topicID]
	if !known || int(q) >= len(t.queueOf[topicSlot]) {
		return 0, false
	}
	return t.queueOf[topicSlot][q], true
}

// SlotOfQueue is like QueueSlot for a queue that is known to exist.
func (t *Topics) SlotOfQueue(topicID uint32, q uint16) uint32 { return t.queueOf[t.ids[topicID]][q] }

// advanceBegin raises the beginning of a queue. It returns the queue's slot and its previous beginning.
func (t *Topics) advanceBegin(r *codec.QueueBegin) (queueSlot uint32, before uint64, ok bool) {
	q, ok := t.QueueSlot(r.Topic, r.Queue)
	if !ok {
		return 0, 0, false
	}
	x := t.queues.Mut(q)
	before = x.Begin
	if r.Begin < x.Begin || r.Begin > x.Next {
		t.violate("queue %d of topic %d has offsets %d to %d and cannot begin at %d", r.Queue, r.Topic, x.Begin, x.Next, r.Begin)
		return 0, 0, false
	}
	t.messages -= r.Begin - x.Begin
	x.Begin = r.Begin
	t.recountCopies(q)
	return q, before, true
}

func (t *Topics) hash() uint64 {
	h := xxhash.New()
	var b []byte
	b = binary.LittleEndian.AppendUint32(b, t.nextID)
	b = binary.LittleEndian.AppendUint64(b, t.logStart)
	for _, slot := range t.Sorted() {
		x := t.slab.At(slot)
		b = fmt.Appendf(b, "%d %s %d %d", x.ID, t.Name(slot), x.Queues, x.UniqueKeyMs)
		if row := x.rulesRow(); row != nil {
			b = row.Append(b)
		}
		for _, q := range t.queueOf[slot] {
			b = binary.LittleEndian.AppendUint64(b, t.queues.At(q).Begin)
			b = binary.LittleEndian.AppendUint64(b, t.queues.At(q).Next)
		}
	}
	for _, row := range copyRows(t.slab, t.queues, t.copies) {
		b = row.Append(b)
	}
	_ = t.uniqueRules.rows(func(_ codec.RowKind, row []byte) error {
		b = append(b, row...)
		return nil
	})
	_, _ = h.Write(b) // never fails
	return h.Sum64()
}

// audit recomputes the derived fields, and returns the first inconsistency.
func (t *Topics) audit() error {
	var messages uint64
	queues, limited := 0, 0
	for name, slot := range t.names {
		x := t.slab.At(slot)
		if x.Rules.HasLimits() {
			limited++
		}
		if t.ids[x.ID] != slot || t.Name(slot) != name || int(x.Queues) != len(t.queueOf[slot]) {
			return fmt.Errorf("topic %q in slot %d: id %d, %d queues", name, slot, x.ID, x.Queues)
		}
		for i, q := range t.queueOf[slot] {
			y := t.queues.At(q)
			if y.Topic != slot || int(y.Index) != i || y.Begin > y.Next {
				return fmt.Errorf("topic %q: queue %d is %d of slot %d, offsets %d to %d", name, i, y.Index, y.Topic, y.Begin, y.Next)
			}
			messages += y.Next - y.Begin
			queues++
		}
	}
	if messages != t.messages || queues != t.queues.Len() || len(t.names) != t.slab.Len() || len(t.ids) != t.slab.Len() || len(t.copyOf) != t.copies.Len() {
		return fmt.Errorf("%d messages, counted %d; %d queues of %d; %d topics, %d named; %d copies, %d known",
			messages, t.messages, queues, t.queues.Len(), t.slab.Len(), len(t.names), t.copies.Len(), len(t.copyOf))
	}
	if !slices.EqualFunc(t.sorted, slices.Sorted(maps.Keys(t.names)), func(slot uint32, name string) bool { return t.names[name] == slot }) {
		return fmt.Errorf("the list of %d topics is not sorted by name or does not match the %d names", len(t.sorted), len(t.names))
	}
	if limited != len(t.limited) {
		return fmt.Errorf("%d topics have limits, but %d are listed", limited, len(t.limited))
	}
	placed := 0
	for i, p := range t.places {
		if i > 0 && p.position <= t.places[i-1].position {
			return fmt.Errorf("the copy at %d is listed after the one at %d", p.position, t.places[i-1].position)
		}
		if _, ok := t.copyAtPlace(p); ok {
			placed++
		}
	}
	if placed != t.copies.Len() {
		return fmt.Errorf("there are %d copies, but %d are listed by position", t.copies.Len(), placed)
	}
	for key, i := range t.copyOf {
		x := t.copies.At(i)
		if x.queue != key.queue || x.offset != key.offset || x.offset >= t.queues.At(x.queue).Next || x.entry.Position < t.logStart {
			return fmt.Errorf("invalid copy of offset %d at position %d; the log starts at %d", x.offset, x.entry.Position, t.logStart)
		}
	}
	return t.auditCopyCounts()
}

// Ends yields the first and the next offset of every queue, by topic name and queue number.
func (t *Topics) Ends() iter.Seq[consumequeue.QueueEnd] {
	return func(yield func(consumequeue.QueueEnd) bool) {
		for _, slot := range t.Sorted() {
			for i, q := range t.queueOf[slot] {
				x := t.queues.At(q)
				if !yield(consumequeue.QueueEnd{Topic: t.slab.At(slot).ID, Queue: uint16(i), Begin: x.Begin, End: x.Next}) {
					return
				}
			}
		}
	}
}

// begin returns the first offset of a queue, or 0 if the queue does not exist.
func (t *Topics) begin(topic uint32, queue uint16) uint64 {
	if slot, ok := t.QueueSlot(topic, queue); ok {
		return t.Queue(slot).Begin
	}
	return 0
}
