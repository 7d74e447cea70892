package leader

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/protocol"
)

func setShardsLogBytes(body []byte) int { return len(body) + node.SmallRecordBytes }

// setShards serves SET_SHARDS. It is an action only if it changes the list.
func (ad *admin) setShards(o *request.Request, r *protocol.SetShardsRequest) {
	old, next := ad.State.Shards(), &state.Shards{Name: r.Name, Names: r.Names}
	if r.DryRun {
		o.Action = nil
	}
	switch name := ad.ShardName(); {
	case name != "" && name != r.Name:
		o.Refuse(protocol.Invalid, 0, fmt.Sprintf("the broker is shard %q, not %s", name, r.Name))
	case old != nil && slices.Equal(old.Names, r.Names):
		o.Action = nil
	case !r.Force && old.MayLoseKeys(next) && o.Refused(ad.checkKeysCanMove()):
	case r.DryRun || o.Refused(ad.Tx.Admit(node.NewState(o.Reserved))):
	default:
		ad.Tx.Append(next.Record(ad.Clock.Wall().UnixMilli()))
		ad.Later(ad.schedules.Loop.Kick)
	}
}

// checkKeysCanMove returns a refusal if moving a key to another shard could break its order or its uniqueness. The state
// has only the hashes of keys, so every key counts as one that moves.
func (ad *admin) checkKeysCanMove() error {
	st := ad.State
	for _, slot := range st.Leases.Subs() {
		sub := st.Leases.At(slot)
		g, _ := st.Sessions.GroupByID(sub.Group)
		if (g.Rules.Ordered || g.Rules.Assigned) && !ad.IsUnsubscribed(slot) && ad.hasOpenJobs(slot) {
			return request.Refusal(protocol.Invalid, 0, fmt.Sprintf("new jobs could overtake the open jobs of group %s in topic %s",
				st.Sessions.GroupName(g.ID), st.Topics.Name(st.Topics.SlotOf(sub.Topic))))
		}
	}
	if topicSlot, ok := st.TopicWithLiveKey(ad.StampMs(), ad.Now()); ok {
		return request.Refusal(protocol.Invalid, 0,
			"topic "+st.Topics.Name(topicSlot)+" has live unique keys, which another shard would not know")
	}
	return nil
}

// hasOpenJobs reports whether a subscription has a job that a later job of its key must follow.
func (ad *admin) hasOpenJobs(slot uint32) bool {
	st := ad.State
	sub := st.Leases.At(slot)
	if sub.Leased+sub.Waiting+sub.Suspended+st.Delayed.OfTopic(sub.Topic) > 0 || sub.Dead > 0 && st.Leases.HoldsDead(sub.Group) {
		return true
	}
	for q, queueSlot := range st.Topics.QueuesOf(st.Topics.SlotOf(sub.Topic)) {
		if at := st.Leases.Position(slot, uint16(q)); at.Parked > 0 || at.Next+uint64(at.Ahead) < st.Topics.Queue(queueSlot).Next {
			return true
		}
	}
	return false
}
