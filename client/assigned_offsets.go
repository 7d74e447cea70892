package client

import (
	"context"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// QueueState describes an assigned group's progress in one queue, and the queue's owner.
type QueueState struct {
	Queue     int
	Begin     uint64        // offset of the first stored message
	Committed uint64        // offset of the first message that is not committed
	End       uint64        // offset that the next message will get
	Owner     uint64        // session id; 0 if the queue has no owner
	Claim     uint64        // the owner's claim; see OwnedQueue
	Move      time.Duration // time left to hand the queue over; 0 if it is not moving
}

// Backlog returns the number of offsets between the committed offset and the end of the queue.
func (q *QueueState) Backlog() uint64 { return q.End - min(max(q.Committed, q.Begin), q.End) }

// QueueMember is a session that has joined a topic in an assigned group.
type QueueMember struct {
	SessionID  uint64
	Queues     int // number of queues that it owns
	ConsumerID string
	ClientInfo string
}

// GroupOffsets is the result of Client.GroupOffsets.
type GroupOffsets struct {
	GroupVersion uint64
	Queues       []QueueState  // sorted by queue number
	Members      []QueueMember // sorted by session
}

// GroupOffsets returns an assigned group's progress in each queue of a topic, and the owners of the queues.
//
// Errors: ErrGroupMode if the group is not assigned; ErrTopicNotFound; ErrGroupNotFound; ErrUnsupported if the broker
// is too old for this call.
func (c *Client) GroupOffsets(ctx context.Context, group, topic string) (*GroupOffsets, error) {
	request := protocol.QueryOffsetRequest{Group: group, Topic: topic}
	var a protocol.QueryOffsetAnswer
	if err := c.admin(ctx, protocol.OpQueryOffset, request.Validate(), &request, &a); err != nil {
		return nil, err
	}
	g := &GroupOffsets{GroupVersion: a.GroupVersion, Queues: make([]QueueState, len(a.Queues)), Members: make([]QueueMember, len(a.Members))}
	for i := range a.Queues {
		q := &a.Queues[i]
		g.Queues[i] = QueueState{
			Queue: i, Begin: q.Begin, Committed: q.Committed, End: q.End, Owner: q.Session, Claim: q.Claim, Move: milliseconds(q.MoveMs),
		}
	}
	for i := range a.Members {
		m := &a.Members[i]
		g.Members[i] = QueueMember{SessionID: m.Session, Queues: int(m.Queues), ConsumerID: m.ConsumerID, ClientInfo: m.ClientInfo}
	}
	return g, nil
}
