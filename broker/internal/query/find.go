package query

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/protocol"
)

// findMessage answers FIND_MESSAGE.
func (qs *Queries) findMessage(o *request.Request, r *protocol.FindMessageRequest) {
	user, features := o.User, o.Features
	qs.FindMessageThen(o, r, &protocol.FindMessageAnswer{}, func(id codec.MessageID, found *node.FoundMessage) (protocol.Body, error) {
		var late []uint32
		if found.State == protocol.MessageQueued {
			late = qs.leader.EndIfLate(found.MessageName)
		}
		return qs.describeFound(id, found, late, user, features), nil
	})
}

// describeFound reports the state of a message in each group that the user may see. late lists the subscriptions in
// which it has missed its start deadline. It takes the lock.
func (qs *Queries) describeFound(
	id codec.MessageID, found *node.FoundMessage, late []uint32, user *access.User, features uint64,
) protocol.Body {
	qs.Lock()
	defer qs.Unlock()
	a := &protocol.FindMessageAnswer{}
	topicSlot, ok := qs.State.Topics.WithID(found.Topic)
	if found.State == protocol.MessageUnknown || !ok || !request.MaySee(user, protocol.NamesOfTopics, qs.State.Topics.Name(topicSlot)) {
		return a
	}
	*a = protocol.FindMessageAnswer{
		State: found.State, MessageID: id, Topic: qs.State.Topics.Name(topicSlot), Queue: found.Queue, Offset: found.Offset,
		BornMs: uint64(qs.Delay.ShownMs(found.BornMs)), DueMs: found.DueMs, Handle: uint64(found.Handle),
	}
	if found.State != protocol.MessageQueued {
		return a
	}
	nowMs := qs.NowMs()
	for _, slot := range qs.State.Leases.Subs.OfTopic(found.Topic) {
		if x := qs.StateInGroup(slot, found, nowMs, features); request.MaySee(user, protocol.NamesOfGroups, x.Group) {
			if x.State == protocol.GroupRunning {
				token := qs.State.Leases.Look(slot, found.Queue, found.Offset).Token
				x.Progress, x.ProgressMs = qs.leader.Progress(x.Session, token, found.Queue, found.Offset, nowMs)
			}
			ending := qs.EndingInGroup(slot, found)
			if x.State == protocol.GroupWaiting && slices.Contains(late, qs.State.Leases.At(slot).ID) {
				x.State, x.LeftMs, ending = protocol.GroupDead, 0, protocol.EndingDead
			}
			a.Groups = append(a.Groups, x)
			if features&protocol.FeatureEndings != 0 {
				a.Endings = append(a.Endings, ending)
			}
			if features&protocol.FeatureHistories != 0 {
				a.Counted = append(a.Counted, qs.CountedInGroup(slot, found, nowMs))
			}
		}
	}
	return a
}
