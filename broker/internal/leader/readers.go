package leader

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// A topic without a group keeps its messages for the first one. This file records the exceptions (see
// state.State.AwaitsGroup).

// noteBroadcast records that broadcasting consumers read a topic.
func (ad *admin) noteBroadcast(o *request.Request, r *protocol.NameRequest) {
	action := o.Action
	o.Action = nil // gateways repeat the request, so only a change is logged
	slot, ok := ad.Topic(o, r.Name)
	switch {
	case !ok, ad.State.Topics.At(slot).ReadUpTo == state.ReadByBroadcast:
	case !o.Refused(ad.Tx.Admit(journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForDrops, What: "new state"})):
		o.Action = action
		ad.Tx.Append(ad.State.Topics.At(slot).ReadUpToRecord(state.ReadByBroadcast))
	}
}

// noteFinishedTopics lets the messages of a topic expire if its only group, which has the given subscriptions and is about
// to be deleted, has finished them all. If the log has no room for that note, the messages are kept.
func (ad *admin) noteFinishedTopics(subs []uint32) {
	t := ad.State.Topics
	for _, sub := range subs {
		topic := ad.State.Leases.At(sub).Topic
		slot := t.SlotOf(topic)
		if len(ad.State.Leases.Subs.OfTopic(topic)) == 1 && t.At(slot).ReadUpTo < t.Sent(slot) && ad.hasFinished(sub, slot) {
			need := journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForDrops, What: "new state", Extra: true}
			ad.TryWrite(need, func(tx *journal.Tx) { tx.Append(t.At(slot).ReadUpToRecord(t.Sent(slot))) })
		}
	}
}

// hasFinished reports whether a subscription has no unfinished job in its topic, apart from dead letters.
func (ad *admin) hasFinished(subSlot, topicSlot uint32) bool {
	if ad.IsUnsubscribed(subSlot) {
		return true
	}
	for q, span := range ad.SpansOf(topicSlot) {
		pos := ad.State.Leases.Position(subSlot, uint16(q))
		if pos.Next+uint64(pos.Ahead) < span.Next || pos.Leased+pos.Waiting+pos.Parked+pos.Suspended > 0 {
			return false
		}
	}
	return true
}

const runningBackupText = "a backup that has yet to read them. Let it finish, or stop it and wait a minute"

// explainFullDisk extends the refusal of a send with what keeps the log.
func (ld *Leader) explainFullDisk(o *request.Request) {
	var why string
	switch k := ld.Retention.Kept(); {
	case k != nil && k.Advice != "":
		why = k.Advice
		if !maySeeAll(o, protocol.NamesOfTopics, k.AllTopics) || !maySeeAll(o, protocol.NamesOfGroups, k.AllGroups) {
			why = "the log is kept for unfinished jobs or results that this user may not see. To find them, an operator can run: leasemq topic list"
		}
		if !ld.Policy.Load().DeletesEarly() {
			why = "--retention keeps even dropped jobs unless --retention-size is set, and that " + why
		}
	case ld.Retention.AwaitsStandby():
		why = "finished messages are kept for a standby that is behind. Let it catch up, or stop it"
	case ld.Retention.AwaitsReader() && ld.Options.Cluster:
		why = "finished messages are kept for a node that is behind, or for " + runningBackupText
	case ld.Retention.AwaitsReader():
		why = "finished messages are kept for " + runningBackupText
	default:
		return
	}
	o.Refuse(o.Status, o.Why.Detail, o.Why.Message+". Note that "+why)
}

func maySeeAll(o *request.Request, of protocol.NamesOf, names []string) bool {
	return !slices.ContainsFunc(names, func(name string) bool { return !request.MaySee(o.User, of, name) })
}
