package protocol

import (
	"fmt"
	"slices"
)

// Priority is the level of a message in a topic with priorities. The values are not ranks: they give the order of the
// levels' queues. With n queues per level, level p has the queues from p*n up to (p+1)*n.
type Priority uint8

// The priorities. The queues of PriorityNormal come first, so a topic that gets priorities keeps its messages in place.
const (
	PriorityNormal Priority = 0
	PriorityHigh   Priority = 1
	PriorityLow    Priority = 2
)

// PriorityLevels is the number of priorities.
const PriorityLevels = 3

// MaxQueuesPerLevel is the maximum number of queues of one priority.
const MaxQueuesPerLevel = MaxQueuesPerTopic / PriorityLevels

var priorityNames = [PriorityLevels]string{"normal", "high", "low"}

// String returns "high", "normal" or "low".
func (p Priority) String() string {
	if p >= PriorityLevels {
		return fmt.Sprintf("Priority(%d)", uint8(p))
	}
	return priorityNames[p]
}

// MarshalText returns the result of String. It never fails.
func (p Priority) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText parses "high", "normal" or "low", and returns an error for any other text.
func (p *Priority) UnmarshalText(text []byte) error {
	i := slices.IndexFunc(priorityNames[:], func(name string) bool { return name == string(text) })
	if i < 0 {
		return fmt.Errorf("unknown priority %.40q: must be high, normal or low", string(text))
	}
	*p = Priority(i)
	return nil
}

// SendCause says why one message of a SEND is INVALID. The result carries it in place of the offset.
type SendCause uint64

// The causes of an INVALID message. Zero stands for any other cause.
const (
	SendUnknownPriority   SendCause = 1 // its priority is not high, normal or low
	SendNoPriorities      SendCause = 2 // it is high or low, and the topic has no priorities
	SendPriorityWithQueue SendCause = 3 // it is high or low, and the request names a queue
	SendQueueOfPriority   SendCause = 4 // the request names a queue of the high or low level
	SendWrongShard        SendCause = 5 // its key belongs to another shard; see SendAnswer.Shards
)

// String describes the cause and its remedy. It returns "" for SendWrongShard, whose remedy depends on the answer,
// and for a cause that this version does not know.
func (c SendCause) String() string {
	switch c {
	case SendUnknownPriority:
		return "the priority of the message must be high, normal or low"
	case SendNoPriorities:
		return "the topic has no priorities: turn them on with leasemq topic update TOPIC --priorities, " +
			"or with topic create for a new topic"
	case SendPriorityWithQueue:
		return "a message with a high or low priority cannot name a queue"
	case SendQueueOfPriority:
		return "the queue belongs to the high or low priority: set the priority of the message instead of its queue"
	}
	return ""
}

// Error makes a cause the target of errors.Is for the error of a refused message.
func (c SendCause) Error() string { return c.String() }
