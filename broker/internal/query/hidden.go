package query

import (
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/protocol"
)

// A right to a group does not extend to the topics that the group reads, nor the reverse. A user with a right to only
// one of the two still learns that there is more: rows keep their counts and lose their content, and hidden groups are
// counted. Otherwise the user would take a partial list for the whole, and delete what others need.

// hiddenError replaces the error of an attempt at a message whose topic the user may not see.
func hiddenError(topic string) string {
	return "(hidden: needs the right " + request.LookAtTopic(topic).String() + ")"
}

// seesTopicOf reports whether u may see the topic of the subscription with the given id.
func (qs *Queries) seesTopicOf(u *access.User, sub uint32) bool {
	slot, ok := qs.State.Leases.Subs.SlotOf(sub)
	if !ok {
		return false
	}
	topicSlot, _ := qs.State.Topics.WithID(qs.State.Leases.At(slot).Topic)
	return request.MaySee(u, protocol.NamesOfTopics, qs.State.Topics.Name(topicSlot))
}

// seesGroupOf reports whether u may see the group of the subscription in the given slot.
func (qs *Queries) seesGroupOf(u *access.User, subSlot uint32) bool {
	return request.MaySee(u, protocol.NamesOfGroups, qs.State.Sessions.GroupName(qs.State.Leases.At(subSlot).Group))
}

// listHidden counts, for each topic that the user may see, the groups that read it and that the user may not see.
func (qs *Queries) listHidden(o *request.Request) {
	var a protocol.ListHiddenAnswer
	if !request.MaySee(o.User, protocol.NamesOfGroups, "") {
		for _, slot := range qs.State.Topics.Sorted() {
			x := protocol.HiddenGroups{Topic: qs.State.Topics.Name(slot)}
			if !request.MaySee(o.User, protocol.NamesOfTopics, x.Topic) {
				continue
			}
			for _, sub := range qs.State.Leases.Subs.OfTopic(qs.State.Topics.At(slot).ID) {
				if !qs.seesGroupOf(o.User, sub) {
					x.Groups++
				}
			}
			if x.Groups > 0 {
				a.Topics = append(a.Topics, x)
			}
		}
	}
	o.Reply(&a)
}
