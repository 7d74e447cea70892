package state

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
)

// This file tracks the messages that retention has copied to the end of the log, and the position of each newest copy.

// QueueName identifies a queue.
type QueueName struct {
	Topic uint32 // topic id
	Queue uint16
}

// MessageName identifies a message by its queue and offset.
type MessageName struct {
	Topic  uint32 // topic id
	Queue  uint16
	Offset uint64
}

// CopiedMessage is a message that was copied forward in the log, with the index entry of its newest copy.
type CopiedMessage struct {
	MessageName
	Entry consumequeue.Entry
}

// copyKey identifies a message that was copied forward.
type copyKey struct {
	queue  uint32 // queue slot
	offset uint64
}

// copyPlace is the log position of a COPY record and the slot of its message in Topics.copies. It becomes stale when
// the message is copied again or forgotten; copyAtPlace detects that.
type copyPlace struct {
	position uint64
	slot     uint32
}

// Copied applies a COPY record. From now on, the message at p is read from the record that entry points to.
func (t *Topics) Copied(p *codec.MessagePlace, entry consumequeue.Entry) {
	q, ok := t.QueueSlot(p.Topic, p.Queue)
	if !ok {
		return // the topic was deleted later
	}
	if p.Offset >= t.queues.At(q).Next {
		t.violate("copy of offset %d of queue %d of topic %d, but the queue ends at %d", p.Offset, p.Queue, p.Topic, t.queues.At(q).Next)
		return
	}
	key := copyKey{q, p.Offset}
	i, known := t.copyOf[key]
	if !known {
		i = t.copies.Alloc()
		t.copyOf[key] = i
		t.countCopy(key)
	}
	*t.copies.Mut(i) = newestCopy{queue: q, offset: p.Offset, entry: entry}
	t.places = append(t.places, copyPlace{entry.Position, i})
}

// sortPlaces restores the order of places by log position. A snapshot lists copies by topic, queue and offset.
func (t *Topics) sortPlaces() {
	slices.SortFunc(t.places, func(a, b copyPlace) int { return cmp.Compare(a.position, b.position) })
}

// CopyAt returns the index entry of the newest copy of a message, or false if the message has no copy.
func (t *Topics) CopyAt(queueSlot uint32, offset uint64) (consumequeue.Entry, bool) {
	i, ok := t.copyOf[copyKey{queueSlot, offset}]
	if !ok {
		return consumequeue.Entry{}, false
	}
	return t.copies.At(i).entry, true
}

// CopiesBelow calls do for each message whose newest copy is below position, in log order, until do returns false.
func (t *Topics) CopiesBelow(position uint64, do func(m CopiedMessage) bool) {
	for _, p := range t.places {
		if p.position >= position {
			return
		}
		if m, ok := t.copyAtPlace(p); ok && !do(m) {
			return
		}
	}
}

// CopiesFrom returns the messages whose newest copies are at or after position, in log order. It stops after most
// messages.
func (t *Topics) CopiesFrom(position uint64, most int) (list []CopiedMessage) {
	first, _ := slices.BinarySearchFunc(t.places, position, func(p copyPlace, position uint64) int { return cmp.Compare(p.position, position) })
	for _, p := range t.places[first:] {
		if m, ok := t.copyAtPlace(p); ok {
			if list = append(list, m); len(list) == most {
				break
			}
		}
	}
	return list
}

// copyAtPlace returns the message whose newest copy is at p, or false if p is stale.
func (t *Topics) copyAtPlace(p copyPlace) (m CopiedMessage, ok bool) {
	if !t.copies.Used(p.slot) || t.copies.At(p.slot).entry.Position != p.position {
		return m, false
	}
	x := t.copies.At(p.slot)
	q := t.queues.At(x.queue)
	return CopiedMessage{MessageName{t.slab.At(q.Topic).ID, q.Index, x.offset}, x.entry}, true
}

func (t *Topics) forgetCopy(i uint32) {
	x := t.copies.At(i)
	key := copyKey{x.queue, x.offset}
	delete(t.copyOf, key)
	t.uncountCopy(key)
	t.copies.Free(i)
}

// forgetCopies forgets the copies of all messages of a topic.
func (t *Topics) forgetCopies(topicSlot uint32) {
	for i := uint32(1); i < t.copies.End(); i++ {
		if t.copies.Used(i) && t.queues.At(t.copies.At(i).queue).Topic == topicSlot {
			t.forgetCopy(i)
		}
	}
}

// advanceLogStart raises the start of the log to position and forgets the copies below it. It calls gone for each
// message whose newest copy it forgets. The calls are in log order, because their effects are part of the state and
// must be deterministic. The cost is proportional to the number of copies below position.
func (t *Topics) advanceLogStart(position uint64, gone func(topicID uint32, q uint16, offset uint64)) {
	if position <= t.logStart {
		return
	}
	t.logStart = position
	n := 0
	for ; n < len(t.places) && t.places[n].position < position; n++ {
		if m, ok := t.copyAtPlace(t.places[n]); ok {
			t.forgetCopy(t.places[n].slot)
			gone(m.Topic, m.Queue, m.Offset)
		}
	}
	t.places = t.places[n:]
}

// CopiesEnd returns end, or a lower position if necessary so that no more than most copies are below the result. Copies
// that were superseded count too.
func (t *Topics) CopiesEnd(most int, end uint64) uint64 {
	if len(t.places) > most {
		return min(t.places[most].position, end)
	}
	return end
}
