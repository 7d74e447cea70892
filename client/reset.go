package client

import (
	"context"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// ResetOptions of Client.ResetGroup.
type ResetOptions struct {
	// Topic and Queues narrow it. Default: all topics that the group reads, all queues.
	Topic  string
	Queues []int
	// DropDead has the group forget its dead letters, too. Default: they stay dead letters, and are not given out when the
	// group comes to them again.
	DropDead bool
	// DryRun only tells what would happen.
	DryRun bool
}

// ResetQueue is what a reset does on one queue. Messages that a tag filter leaves out are counted, too.
type ResetQueue struct {
	Topic  string
	Queue  int
	Before uint64 // the first offset that was never given out, before
	Next   uint64 // the offset with which the group goes on
	Again  uint64 // messages that the group has settled, passed or holds, and comes to again
	Passed uint64 // messages that the group has not settled, and does not get
	Leased uint64 // leases that are void
	Dead   uint64 // dead letters that are forgotten
}

// ResetGroup has a group go on elsewhere. Consumers may be at work: the contexts of handlers whose leases are void end
// with ErrReleased, late acks are refused, and pops that wait go on at the new place. Below the first message that a queue
// has the group begins with that one. The topics are done one after the other; with an error the result has those that
// were done.
//
// Errors: ErrGroupNotFound; ErrTopicNotFound, also for a topic that the group does not read; ErrInvalid for an offset behind
// the newest message, a time that has not come, or a queue that there is not; ErrOutcomeUnknown if the answer was lost;
// ErrUnsupported from a broker that is older than this call.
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
			return nil, invalid(protocol.OpResetGroup, "an offset is one of a topic: name it")
		}
	default:
		return nil, invalid(protocol.OpResetGroup, "a reset to nowhere")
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

// topicsOf are the topics that a group reads, or the one that is named.
func (c *Client) topicsOf(ctx context.Context, group, topic string) (list []string, err error) {
	if topic != "" {
		return []string{topic}, nil
	}
	rows, err := c.Backlog(ctx, BacklogFilter{Group: group})
	if err != nil {
		return nil, err
	}
	for i := range rows {
		list = append(list, rows[i].Topic)
	}
	if len(list) == 0 {
		return nil, &StatusError{Op: protocol.OpResetGroup, Status: protocol.TopicNotFound, Message: "the group " + group + " reads no topic, or none that this user may look at"}
	}
	return list, nil
}
