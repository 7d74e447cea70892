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
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/slab"
)

// Topic is one topic: its queues are those of queueOf.
type Topic struct {
	ID          uint32
	UniqueKeyMs uint32
	Queues      uint16
	nName       uint8
	Rules       protocol.TopicRules
	// KeyQueues is how many queues, from the first one on, get messages with an order key or a key: as many as there were
	// before some were added, so that each key stays where it is. 0: all.
	KeyQueues uint16
	// Removed is how many messages the rules have removed, Dropped how many of them groups had not settled: one for
	// each group.
	Removed, Dropped uint64
	name             [protocol.MaxWireNameBytes]byte
}

// Queue is one queue of a topic.
type Queue struct {
	Topic uint32 // slot
	Index uint16
	Begin uint64 // offset of the first message that is still there, but for copies
	Next  uint64 // offset of the next message
}

// moved is where the newest copy of a message lies that was copied forward in the log.
type moved struct {
	queue  uint32 // slot
	offset uint64 // in the queue
	entry  consumequeue.Entry
}

// Topics is the part of the state that knows topics, where their queues begin and end, and which of their messages were
// moved. It is changed by TOPIC, MESSAGE, COPY and RETAIN records only. The sequencing section owns it.
type Topics struct {
	slab     *slab.Slab[Topic]
	queues   *slab.Slab[Queue]
	copies   *slab.Slab[moved]
	nextID   uint32
	logStart uint64 // no message that is still there lies below this position

	// Derived.
	names    map[string]uint32   // slot
	sorted   []uint32            // slots, by name
	ids      map[uint32]uint32   // slot
	queueOf  [][]uint32          // by slot of the topic: slot of each queue
	copyOf   map[movedKey]uint32 // slot
	places   []copyPlace         // of copies, by position; some are not true any more
	messages uint64              // in all queues
	limited  map[uint32]struct{} // ids of the topics that have rules

	violate func(format string, args ...any)
}

func newTopics(violate func(string, ...any)) *Topics {
	return &Topics{
		slab: slab.New[Topic](), queues: slab.New[Queue](), copies: slab.New[moved](), nextID: 1,
		names: map[string]uint32{}, ids: map[uint32]uint32{}, copyOf: map[movedKey]uint32{}, limited: map[uint32]struct{}{}, violate: violate,
	}
}

// At is the topic in a slot.
func (t *Topics) At(slot uint32) *Topic { return t.slab.At(slot) }

// Queue is the queue in a slot.
func (t *Topics) Queue(slot uint32) *Queue { return t.queues.At(slot) }

// Count is the number of topics, queueCount that of their queues.
func (t *Topics) Count() int      { return t.slab.Len() }
func (t *Topics) QueueCount() int { return t.queues.Len() }

// End is the slot behind the last one, used tells whether there is a topic in a slot.
func (t *Topics) End() uint32           { return t.slab.End() }
func (t *Topics) Used(slot uint32) bool { return t.slab.Used(slot) }

// Messages is how many messages there are, in all queues. Copies is how many of them were copied forward.
func (t *Topics) Messages() uint64 { return t.messages }
func (t *Topics) Copies() int      { return t.copies.Len() }

// NextID is the id that the next new topic gets.
func (t *Topics) NextID() uint32 { return t.nextID }

// LogStart is the position below which no message lies that is still there.
func (t *Topics) LogStart() uint64 { return t.logStart }

// Named finds a topic by its name, withID by its id.
func (t *Topics) Named(name string) (slot uint32, ok bool) {
	slot, ok = t.names[name]
	return slot, ok
}

func (t *Topics) WithID(id uint32) (slot uint32, ok bool) {
	slot, ok = t.ids[id]
	return slot, ok
}

// SlotOf is withID for an id that is known.
func (t *Topics) SlotOf(id uint32) uint32 { return t.ids[id] }

// QueuesOf lists the slots of a topic's queues.
func (t *Topics) QueuesOf(slot uint32) []uint32 { return t.queueOf[slot] }

func (t *Topics) Name(slot uint32) string {
	x := t.slab.At(slot)
	return string(x.name[:x.nName])
}

// Sorted lists the slots in use, by name.
func (t *Topics) Sorted() []uint32 { return slices.Clone(t.sorted) }

// rank is the place of a topic in sorted, whether it stands there or not.
func (t *Topics) rank(slot uint32) int {
	at, _ := slices.BinarySearchFunc(t.sorted, slot, func(a, b uint32) int {
		x, y := t.slab.At(a), t.slab.At(b)
		return bytes.Compare(x.name[:x.nName], y.name[:y.nName])
	})
	return at
}

// apply applies a TOPIC record and tells the slot it is about.
func (t *Topics) apply(r *codec.Topic) (slot uint32, ok bool) {
	slot, known := t.ids[r.ID]
	switch r.Op {
	case codec.OpCreate:
		if _, taken := t.names[string(r.Name)]; taken || r.ID != t.nextID {
			t.violate("topic %d %q made again", r.ID, r.Name)
			return 0, false
		}
		t.nextID++
		slot = t.slab.Alloc()
		x := t.slab.Mut(slot)
		x.ID, x.UniqueKeyMs = r.ID, r.UniqueKeyMs
		x.nName = uint8(copy(x.name[:], r.Name))
		t.link(slot)
		t.grow(slot, r.Queues)
	case codec.OpUpdate:
		if !known || r.Queues < t.slab.At(slot).Queues {
			t.violate("topic %d grown to %d queues", r.ID, r.Queues)
			return 0, false
		}
		t.slab.Mut(slot).UniqueKeyMs = r.UniqueKeyMs
		t.grow(slot, r.Queues)
	case codec.OpPurge:
		if !known {
			t.violate("purge of topic %d", r.ID)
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
			t.violate("deletion of topic %d", r.ID)
			return 0, false
		}
		t.forgetCopies(slot)
		for _, q := range t.queueOf[slot] {
			t.messages -= t.queues.At(q).Next - t.queues.At(q).Begin
			t.queues.Free(q)
		}
		t.queueOf[slot] = t.queueOf[slot][:0]
		delete(t.names, t.Name(slot))
		at := t.rank(slot)
		t.sorted = slices.Delete(t.sorted, at, at+1)
		delete(t.ids, r.ID)
		delete(t.limited, r.ID)
		t.slab.Free(slot)
	default:
		t.violate("topic operation %d", r.Op)
		return 0, false
	}
	return slot, true
}

// ends lists the next offset of each queue of a topic.
func (t *Topics) ends(slot uint32) []uint64 {
	list := make([]uint64, 0, len(t.queueOf[slot]))
	for _, q := range t.queueOf[slot] {
		list = append(list, t.queues.At(q).Next)
	}
	return list
}

// link makes the derived parts of a topic.
func (t *Topics) link(slot uint32) {
	t.names[t.Name(slot)] = slot
	t.sorted = slices.Insert(t.sorted, t.rank(slot), slot)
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

// message applies a MESSAGE record's place.
func (t *Topics) message(p *codec.MessagePlace) (slot uint32, ok bool) {
	slot, known := t.ids[p.Topic]
	if !known {
		return 0, false // the topic was deleted later; its messages mean nothing any more
	}
	if int(p.Queue) >= len(t.queueOf[slot]) {
		t.violate("message for queue %d of topic %d", p.Queue, p.Topic)
		return 0, false
	}
	q := t.queues.Mut(t.queueOf[slot][p.Queue])
	if q.Next != p.Offset {
		t.violate("message at offset %d of queue %d of topic %d, which is at %d", p.Offset, p.Queue, p.Topic, q.Next)
		return 0, false
	}
	q.Next++
	t.messages++
	return slot, true
}

// QueueSlot finds a queue by the id of its topic.
func (t *Topics) QueueSlot(topicID uint32, q uint16) (slot uint32, ok bool) {
	topicSlot, known := t.ids[topicID]
	if !known || int(q) >= len(t.queueOf[topicSlot]) {
		return 0, false
	}
	return t.queueOf[topicSlot][q], true
}

// SlotOfQueue is queueSlot for a queue that is known.
func (t *Topics) SlotOfQueue(topicID uint32, q uint16) uint32 { return t.queueOf[t.ids[topicID]][q] }

// retain moves the beginning of a queue.
func (t *Topics) retain(r *codec.QueueBegin) (queueSlot uint32, before uint64, ok bool) {
	q, ok := t.QueueSlot(r.Topic, r.Queue)
	if !ok {
		return 0, 0, false
	}
	x := t.queues.Mut(q)
	before = x.Begin
	if r.Begin < x.Begin || r.Begin > x.Next {
		t.violate("queue %d of topic %d, offsets %d to %d, begins at %d", r.Queue, r.Topic, x.Begin, x.Next, r.Begin)
		return 0, 0, false
	}
	t.messages -= r.Begin - x.Begin
	x.Begin = r.Begin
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
	_, _ = h.Write(b) // never fails
	return h.Sum64()
}

// audit recomputes what is counted and linked.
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
		return fmt.Errorf("%d topics are listed by name, or out of order; there are %d", len(t.sorted), len(t.names))
	}
	if limited != len(t.limited) {
		return fmt.Errorf("%d topics have rules, %d are known", limited, len(t.limited))
	}
	placed := 0
	for i, p := range t.places {
		if i > 0 && p.position <= t.places[i-1].position {
			return fmt.Errorf("the copy at %d is placed behind the one at %d", p.position, t.places[i-1].position)
		}
		if _, ok := t.copyIn(p); ok {
			placed++
		}
	}
	if placed != t.copies.Len() {
		return fmt.Errorf("%d copies, of %d the place is known", t.copies.Len(), placed)
	}
	for key, i := range t.copyOf {
		x := t.copies.At(i)
		if x.queue != key.queue || x.offset != key.offset || x.offset >= t.queues.At(x.queue).Next || x.entry.Position < t.logStart {
			return fmt.Errorf("copy of offset %d at %d, the log starts at %d", x.offset, x.entry.Position, t.logStart)
		}
	}
	return nil
}

// Ends tells how long each queue is.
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

// begin is the first offset that a queue has; 0 if there is no such queue.
func (t *Topics) begin(topic uint32, queue uint16) uint64 {
	if slot, ok := t.QueueSlot(topic, queue); ok {
		return t.Queue(slot).Begin
	}
	return 0
}
