package send

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// readPriority sets the priority of a message from its payload. It needs no lock.
func (m *Message) readPriority() {
	if name, ok := codec.Priority(m.Payload); ok && m.priority.UnmarshalText(name) != nil {
		m.priority = protocol.PriorityLevels
	}
}

// GivesPriorities reports whether a topic that is created for a message gets priorities. That is so if the message
// states a priority, even the normal one.
func GivesPriorities(payload []byte) bool {
	_, stated := codec.Priority(payload)
	return stated
}

// newLevelQueues returns the number of queues per priority of a topic that is created for a batch, or 0 if the topic
// gets no priorities.
func (sd *Sender) newLevelQueues(batch *Batch) uint16 {
	for i := range batch.Messages {
		m := &batch.Messages[i]
		if m.check(NewTopicQueues, batch.request.Queue, new(protocol.SendResult)) && GivesPriorities(m.Payload) {
			return NewTopicQueues
		}
	}
	return 0
}

// priorityRefusal returns why a message cannot go to a topic with levelQueues queues per priority, or 0. queue is the
// queue that the request names.
func (m *Message) priorityRefusal(levelQueues uint16, queue int32) protocol.SendCause {
	switch {
	case m.priority == protocol.PriorityNormal:
		if levelQueues != 0 && queue >= int32(levelQueues) {
			return protocol.SendQueueOfPriority
		}
	case m.priority >= protocol.PriorityLevels:
		return protocol.SendUnknownPriority
	case levelQueues == 0:
		return protocol.SendNoPriorities
	case queue != protocol.AnyQueue:
		return protocol.SendPriorityWithQueue
	}
	return 0
}
