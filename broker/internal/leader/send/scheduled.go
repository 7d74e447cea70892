package send

import (
	"cmp"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// A schedule stores its message in steps, because its TICK record names the queue and precedes the message.

// NewMessage encodes a message that is due and has no producer id or unique key. It needs no lock.
func NewMessage(x *codec.Message) (*Message, error) {
	payload, err := x.Append(nil)
	if err != nil {
		return nil, err
	}
	var v codec.View
	if err := v.Parse(payload); err != nil {
		return nil, err
	}
	m := &Message{
		Message: journal.Message{Payload: payload, CRC: codec.Checksum(0, payload), TagHash: codec.TagHash(v.Tag)},
		Order:   codec.TagHash(v.OrderKey),
	}
	m.route, m.routed = v.RouteHash()
	m.readPriority()
	return m, nil
}

// QueueFor chooses the queue for m, as a SEND would.
func (sd *Sender) QueueFor(topicSlot uint32, m *Message) uint16 {
	topic := sd.State.Topics.At(topicSlot)
	first := uint16(m.priority%protocol.PriorityLevels) * topic.LevelQueues()
	if m.routed {
		return first + uint16(m.route%uint64(cmp.Or(topic.KeyQueues, topic.LevelQueues(), topic.Queues)))
	}
	return first + uint16(sd.nextTurn(topicSlot))
}

// StoreIn appends a message that the broker has made to a queue, and returns its place.
func (sd *Sender) StoreIn(topicSlot uint32, queue uint16, m *Message) codec.MessagePlace {
	sd.BeginBatch()
	place, position := sd.AppendMessage(topicSlot, queue, &m.Message, m.Order)
	sd.evictor.Expect(position, sd.readersOf(topicSlot))
	sd.Tx.Publish()
	return place
}
