package codec

// TypeTopicRules changes the rules of a topic, or removes messages because of them. It needs format version 5.
const TypeTopicRules Type = 40

// QueueTrim removes the messages of a queue below Begin, which becomes its new beginning. Messages below From that were
// copied forward are not affected.
type QueueTrim struct {
	Queue       uint16
	From, Begin uint64
}

// QueueTrimBytes is the encoded size of a QueueTrim.
const QueueTrimBytes = 18

// TopicRules replaces the rules of a topic (OpUpdate), or removes messages because of them (OpPurge). Groups drop the
// removed messages that they have not finished, except leased messages and dead letters that have a copy.
//
//wire:record
type TopicRules struct {
	Op    Op
	ID    uint32
	Rules []Rule      // for OpUpdate: all rules of the topic, sorted by number
	Trims []QueueTrim // for OpPurge
}

// TopicRulesRow holds the rules of one topic, and counts what they have removed. These rows follow all topics.
//
//wire:record
type TopicRulesRow struct {
	ID      uint32
	Removed uint64 // number of messages removed
	Dropped uint64 // removed messages that a group had not finished, counted once for each group
	Rules   []Rule // sorted by number
}
