package state

import (
	"math"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// ReadByBroadcast in Topic.ReadUpTo says that broadcasting consumers read the topic. They keep no message.
const ReadByBroadcast = math.MaxUint64

// ProvisionalFormat is the first format version that stores protocol.SourceProvisional.
const ProvisionalFormat = 16

// IsProvisional reports whether the group with that id is provisional; see protocol.IsProvisional.
func (st *State) IsProvisional(group uint32) bool {
	g, _ := st.Sessions.GroupByID(group)
	source := protocol.SourceStored
	if slices.Contains(st.Sources.OfRules(group), HoldSource(protocol.SourceProvisional)) {
		source = protocol.SourceProvisional
	}
	return protocol.IsProvisional(g.Rules.HoldMs, source)
}

// HoldSource returns the entry that gives the hold of a group a source other than the operator.
func HoldSource(source protocol.Source) codec.SourceEntry {
	return codec.SourceEntry{Number: protocol.HoldRule.Number, Kind: uint8(source)}
}

// AwaitsGroup reports whether the messages of the topic with that id must be kept for its first group.
func (st *State) AwaitsGroup(topic uint32) bool {
	return len(st.Leases.Subs.OfTopic(topic)) == 0 && st.KeepsForFirstGroup(topic)
}

// KeepsForFirstGroup reports whether the topic with that id keeps its messages while it has no group. There are three
// exceptions: a dead-letter topic, which holds only copies, a topic that a broadcast reads, and one that has received
// nothing since its last group finished all jobs and was deleted.
func (st *State) KeepsForFirstGroup(topic uint32) bool {
	slot, ok := st.Topics.WithID(topic)
	if !ok || st.Topics.HoldsDeadLetters(slot) {
		return false
	}
	readUpTo := st.Topics.At(slot).ReadUpTo
	return readUpTo == 0 || readUpTo < st.Topics.Sent(slot)
}

// HoldsDeadLetters reports whether the topic in a slot is a dead-letter topic.
func (t *Topics) HoldsDeadLetters(slot uint32) bool {
	return strings.HasPrefix(t.Name(slot), protocol.DeadLetterPrefix)
}

// Sent returns the number of messages that the queues of a topic have ever received.
func (t *Topics) Sent(slot uint32) (n uint64) {
	for _, q := range t.queueOf[slot] {
		n += t.Queue(q).Next
	}
	return n
}

// ReadUpToRecord returns the record that sets the topic's ReadUpTo.
func (x *Topic) ReadUpToRecord(readUpTo uint64) *codec.TopicRules {
	return &codec.TopicRules{Op: codec.OpUpdate, ID: x.ID, Rules: storedRules(x.Rules, x.KeyQueues, readUpTo)}
}
