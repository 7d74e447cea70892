package leader

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// The tag filter belongs to the subscription. Workers add the tags that they declare, and only SET_FILTER removes one.
// Otherwise old and new workers would switch the filter back and forth during a deployment, and each switch would skip
// messages permanently. A pop that asks for more tags than the filter allows gets the matching messages, and its consumer is
// notified once. A pop that asks for fewer leaves the other jobs waiting (othertags.go). An assigned group cannot do that.

var errOtherFilter = request.Refusal(protocol.FilterConflict, 0,
	"the group reads the topic with another tag filter; leasemq group filter changes it")

// fitsFilter reports whether a pop that asks for the given tag hashes may use the subscription's filter.
func (sb *subscriptions) fitsFilter(sessSlot uint32, sub *lease.Sub, asked []uint64) bool {
	have := sb.State.Leases.Filter(sub.Slot)
	if slices.Equal(have, asked) {
		return true
	}
	if len(asked) > 0 && !slices.ContainsFunc(asked, func(tag uint64) bool { return !slices.Contains(have, tag) }) {
		g, _ := sb.State.Sessions.GroupByID(sub.Group)
		return !g.Rules.Assigned
	}
	if len(have) == 0 || sb.IsUnsubscribed(sub.Slot) ||
		len(asked) > 0 && slices.ContainsFunc(have, func(tag uint64) bool { return !slices.Contains(asked, tag) }) {
		return false
	}
	if session := &sb.bySession[sessSlot]; !slices.Contains(session.filtered, sub.ID) {
		session.filtered = append(session.filtered, sub.ID)
		topicSlot, _ := sb.State.Topics.WithID(sub.Topic)
		id := sb.sessions.bySlot[sessSlot].id
		sb.notify(id, protocol.OpFilterDiffers, &protocol.FilterDiffers{Session: id, Topic: sb.State.Topics.Name(topicSlot)})
	}
	return true
}

func (sb *subscriptions) setFilter(o *request.Request, r *protocol.SetFilterRequest) {
	if r.DryRun {
		o.Action = nil
	}
	sub, ok := sb.Subscription(o, r.Group, r.Topic)
	if !ok {
		return
	}
	filter := node.FilterHashes(r.Tags)
	a := protocol.SetFilterAnswer{
		Changed: !slices.Equal(sb.State.Leases.Filter(sub.Slot), filter), Waiting: sub.Waiting + sub.Suspended,
	}
	for q := range sb.State.Leases.Queues(sub.Slot) {
		a.Skipped += sb.State.Leases.Position(sub.Slot, uint16(q)).Skipped
	}
	if r.DryRun {
		have := sb.State.Leases.Filter(sub.Slot)
		a.Has = uint8(len(have))
		for i, tag := range r.Tags {
			if slices.Contains(have, codec.TagHash(tag)) {
				a.Shared |= 1 << i
			}
		}
	}
	o.Reply(&a)
	switch {
	case r.DryRun:
		return
	case !a.Changed:
		if sb.Tx.Admit(node.NewState(node.SmallRecordBytes)) == nil { // a full disk must not make a repeated request fail
			sb.declarations.ClaimFilter(sub.Group, sub.Topic)
		}
		return
	case o.Refused(sb.Tx.Admit(journal.Need{
		Bytes: node.SmallRecordBytes, Disk: diskClassOf(filter), What: "a filter",
	})):
		return
	}
	sb.declarations.ClaimFilter(sub.Group, sub.Topic)
	sb.replaceFilter(&sub, filter)
}

func (sb *subscriptions) replaceFilter(sub *lease.Sub, filter []uint64) {
	// The clients pop again, which checks their tags against the new filter.
	waited := sb.pops.withdraw(withoutRepetitions(sb.waiting.OfSubscription(sub.Slot)))
	sb.Tx.Append(&codec.Filter{Sub: sub.ID, Filter: filter})
	sb.bySlot[sub.Slot].gate = sb.Log.Appended()
	if codec.IsUnsubscribed(filter) {
		sb.Retention.Dismiss(sub.Group)
	}
	sb.shares.RevokeSubscription(sub.Slot)
	sb.pops.answerWithdrawn(waited)
	sb.markAllActive(sub.Slot)
}
