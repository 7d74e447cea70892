package topics

import (
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// A topic without a group keeps its messages for the first one. This file records the exceptions (see
// state.State.AwaitsGroup).

// NoteBroadcast records that broadcasting consumers read a topic.
func (tp *Topics) NoteBroadcast(o *request.Request, r *protocol.NameRequest) {
	action := o.Action
	o.Action = nil // gateways repeat the request, so only a change is logged
	slot, ok := tp.Topic(o, r.Name)
	switch {
	case !ok, tp.State.Topics.At(slot).ReadUpTo == state.ReadByBroadcast:
	case !o.Refused(tp.Tx.Admit(journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForDrops, What: "new state"})):
		o.Action = action
		tp.Tx.Append(tp.State.Topics.At(slot).ReadUpToRecord(state.ReadByBroadcast))
	}
}

// NoteFinished lets the messages of a topic expire if its only group, which has the given subscriptions and is about
// to be deleted, has finished them all. If the log has no room for that note, the messages are kept.
func (tp *Topics) NoteFinished(subs []uint32) {
	t := tp.State.Topics
	for _, sub := range subs {
		topic := tp.State.Leases.At(sub).Topic
		slot := t.SlotOf(topic)
		if len(tp.State.Leases.Subs.OfTopic(topic)) == 1 && t.At(slot).ReadUpTo < t.Sent(slot) &&
			tp.hasFinished(sub, slot) {
			need := journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForDrops, What: "new state", Extra: true}
			tp.TryWrite(need, func(tx *journal.Tx) { tx.Append(t.At(slot).ReadUpToRecord(t.Sent(slot))) })
		}
	}
}

// hasFinished reports whether a subscription has no unfinished job in its topic, apart from dead letters.
func (tp *Topics) hasFinished(subSlot, topicSlot uint32) bool {
	if tp.IsUnsubscribed(subSlot) {
		return true
	}
	for q, span := range tp.SpansOf(topicSlot) {
		pos := tp.State.Leases.Position(subSlot, uint16(q))
		if pos.Next+uint64(pos.Ahead) < span.Next || pos.Leased+pos.Waiting+pos.Parked+pos.Suspended > 0 {
			return false
		}
	}
	return true
}
