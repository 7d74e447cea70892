package client

import (
	"context"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// QueueState is how far an assigned group is with one queue, and who has it.
type QueueState struct {
	Queue     int
	Begin     uint64        // offset of the first message that is kept
	Committed uint64        // of the first message that the group has not done
	End       uint64        // that the next message will get
	Owner     uint64        // the id of a session; 0: nobody has the queue
	Claim     uint64        // of the owner: see OwnedQueue
	Move      time.Duration // how long the owner may still finish with it; 0: it stays
}

// Backlog is how many offsets lie between what the group has done and the end of the queue.
func (q *QueueState) Backlog() uint64 { return q.End - min(max(q.Committed, q.Begin), q.End) }

// QueueMember is a session that takes part in a topic of an assigned group.
type QueueMember struct {
	SessionID  uint64
	Queues     int // that it has
	ConsumerID string
	ClientInfo string
}

// GroupOffsets is the answer to Client.GroupOffsets.
type GroupOffsets struct {
	GroupVersion uint64
	Queues       []QueueState  // by number
	Members      []QueueMember // by session
}

// GroupOffsets tells how far an assigned group has come with each queue of a topic, and who has which.
//
// Errors: ErrGroupMode if the group is not assigned; ErrTopicNotFound, ErrGroupNotFound; ErrUnsupported from a broker
// that is older than this call.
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
