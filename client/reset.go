package client

import (
	"context"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// ResetOptions configure Client.ResetGroup.
type ResetOptions struct {
	// Topic and Queues restrict the reset. Default: all queues of all topics that the group reads.
	Topic  string
	Queues []int
	// DropDead also drops the group's dead letters. By default, they stay dead and are not delivered again.
	DropDead bool
	// DryRun reports the effect without changing anything.
	DryRun bool
}

// ResetQueue describes the effect of a reset on one queue. Its counts include messages that a tag filter excludes.
type ResetQueue struct {
	Topic  string
	Queue  int
	Before uint64 // the first offset that had never been delivered before the reset
	Next   uint64 // the offset at which the group continues
	Again  uint64 // finished, skipped or leased messages that the group reads again
	Passed uint64 // unfinished messages that the group skips
	Leased uint64 // leases that the reset ends
	Dead   uint64 // dead letters that the reset drops
}

// ResetGroup moves a group to another position. Consumers can keep running. Handlers whose leases end are cancelled
// with ErrReleased, their acks are refused, and waiting pops continue at the new position. A position before the first
// stored message means that message. If the group is not bound to o.Topic, the call binds it at the new position (see
// Subscribe).
//
// Topics are reset one at a time. After an error, the result lists those that were completed.
//
// Errors: ErrGroupNotFound; ErrTopicNotFound, also if the group reads no topic and none is named; ErrInvalid for an
// offset beyond the end of the queue, a future time, or a queue that does not exist; ErrOutcomeUnknown if the answer
// was lost; ErrUnsupported if the broker is too old for this call.
func (c *Client) ResetGroup(ctx context.Context, group string, to Position, o ResetOptions) ([]ResetQueue, error) {
	r := protocol.ResetGroupRequest{Group: group, DropDead: o.DropDead, DryRun: o.DryRun}
	switch to.kind {
	case atEarliest:
	case atLatest:
		r.To = protocol.ResetToLatest
	case atTime:
		r.To, r.At = protocol.ResetToTime, to.value
	case atOffset:
		r.To, r.At = protocol.ResetToOffset, to.value
		if o.Topic == "" {
			return nil, invalid(protocol.OpResetGroup, "a reset to an offset needs a topic")
		}
	default:
		return nil, invalid(protocol.OpResetGroup, "a reset needs a position")
	}
	for _, q := range slices.Compact(slices.Sorted(slices.Values(o.Queues))) {
		if q < 0 || q >= protocol.MaxQueuesPerTopic {
			return nil, invalid(protocol.OpResetGroup, "queue %d", q)
		}
		r.Queues = append(r.Queues, uint16(q))
	}
	topics, err := c.topicsOf(ctx, group, o.Topic)
	var list []ResetQueue
	for _, topic := range topics {
		var a protocol.ResetGroupAnswer
		r.Topic = topic
		if err := c.admin(ctx, protocol.OpResetGroup, r.Validate(), &r, &a); err != nil {
			return list, err
		}
		for _, x := range a.Rows {
			list = append(list, ResetQueue{topic, int(x.Queue), x.Before, x.Next, x.Again, x.Passed, x.Leased, x.Dead})
		}
	}
	return list, err
}

// topicsOf returns topic, or all topics that the group reads if topic is empty.
func (c *Client) topicsOf(ctx context.Context, group, topic string) (list []string, err error) {
	if topic != "" {
		return []string{topic}, nil
	}
	if list, err = c.Subscriptions(ctx, group); err != nil {
		return nil, err
	}
	if len(list) == 0 {
		return nil, &StatusError{
			Op: protocol.OpResetGroup, Status: protocol.TopicNotFound,
			Message: "the group " + group + " reads no topic, or none that this user may look at; name a topic to bind it to",
		}
	}
	return list, nil
}
