package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// SubscribeOptions are the options of Client.Subscribe.
type SubscribeOptions struct {
	// Tags is the group's tag filter on the topic, with up to 16 tags. Without tags the group gets every message.
	Tags []string
}

// Subscribe binds a group to a topic before the group's first pop. From then on the group's backlog is reported, the
// broker keeps its messages for as long as GroupOptions.Hold says, and ResetGroup, SetFilter and CancelMessage work on
// it. The group starts where GroupOptions.From says.
//
// Binding fixes the start and the filter, as a first pop does: a consumer's Start is ignored afterwards, and a consumer
// that asks for a narrower filter is refused. If the group is already bound with the same tags, nothing changes and
// created is false. The user needs the rights to manage the group and to consume the topic.
//
// Errors: ErrGroupNotFound; ErrTopicNotFound; a StatusError with FILTER_CONFLICT if the group is bound with other tags
// (see SetFilter); ErrOutcomeUnknown if the answer was lost, in which case the call can be repeated; ErrUnsupported if
// the broker is too old for this call.
func (c *Client) Subscribe(ctx context.Context, group, topic string, o SubscribeOptions) (created bool, err error) {
	r := protocol.SubscribeRequest{Group: group, Topic: topic, Tags: o.Tags}
	var a protocol.SubscribeAnswer
	if err := c.admin(ctx, protocol.OpSubscribe, r.Validate(), &r, &a); err != nil {
		return false, err
	}
	return a.Created, nil
}

// Subscriptions returns the sorted names of the topics that a group is bound to, by Subscribe or by a pop. MatchFilter
// reports the tag filter on each. The list is empty if the user may not look at the group.
//
// Errors: ErrGroupNotFound.
func (c *Client) Subscriptions(ctx context.Context, group string) (topics []string, err error) {
	if err := protocol.CheckExistingName("group", group); err != nil { // an empty name would select all groups
		return nil, invalid(protocol.OpListBacklog, "%v", err)
	}
	rows, err := c.Backlog(ctx, BacklogFilter{Group: group})
	for i := range rows {
		topics = append(topics, rows[i].Topic)
	}
	return topics, err
}
