package admin

import (
	"context"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/answers"
	"github.com/leasemq/leasemq/protocol"
)

// GroupSummary describes a group: its Name and ID, and its numbers of Sessions, and of Leased and Waiting messages.
// Waiting messages are retrying, or ready again after an earlier lease. Client.Backlog reports the ready messages.
type GroupSummary = protocol.GroupSummary

// ListGroups returns all groups, sorted by name.
func ListGroups(ctx context.Context, c *client.Client) ([]GroupSummary, error) {
	var answer protocol.ListGroupsAnswer
	if err := call(ctx, c, protocol.OpListGroups, nil, nil, &answer); err != nil {
		return nil, err
	}
	return answer.Groups, nil
}

// Subscriptions returns the sorted names of the topics that a group is bound to, by Client.Subscribe or by a pop. The list
// is empty if the user may not look at the group.
//
// Errors: ErrGroupNotFound.
func Subscriptions(ctx context.Context, c *client.Client, group string) (topics []string, err error) {
	if err := protocol.CheckExistingName("group", group); err != nil { // an empty name would select all groups
		return nil, invalid(protocol.OpListBacklog, "%v", err)
	}
	rows, err := c.Backlog(ctx, client.BacklogFilter{Group: group})
	for i := range rows {
		topics = append(topics, rows[i].Topic)
	}
	return topics, err
}

// PauseGroup stops deliveries to a group for the given time, or until ResumeGroup if length is 0. Consumers finish
// their leased messages, and their pops wait. The pause survives a broker restart, and never shortens another pause.
//
// Errors: ErrGroupNotFound.
func PauseGroup(ctx context.Context, c *client.Client, name string, length time.Duration) error {
	switch {
	case length < 0 || length%time.Millisecond != 0:
		return invalid(protocol.OpUpdateGroup, "invalid pause %v: must be whole milliseconds", length)
	case length > 0:
		return c.PauseGroupFor(ctx, name, length)
	}
	return setPause(ctx, c, name, protocol.PauseForever)
}

// ResumeGroup ends the pause of a group. It does nothing if the group is not paused.
func ResumeGroup(ctx context.Context, c *client.Client, name string) error {
	return setPause(ctx, c, name, protocol.EndPause)
}

func setPause(ctx context.Context, c *client.Client, group string, ms uint64) error {
	request := protocol.GroupRequest{Name: group, Rules: protocol.GroupRules{PauseMs: ms}}
	return call(ctx, c, protocol.OpUpdateGroup, request.Validate(), &request, nil)
}

// DeleteGroup deletes a group and its positions. The broker refuses while the group has live sessions.
func DeleteGroup(ctx context.Context, c *client.Client, name string) error {
	return call(ctx, c, protocol.OpDeleteGroup, protocol.CheckName("group", name), &protocol.NameRequest{Name: name}, nil)
}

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

// Offsets is the result of GroupOffsets.
type Offsets struct {
	GroupVersion uint64
	Queues       []QueueState  // sorted by queue number
	Members      []QueueMember // sorted by session
}

// GroupOffsets returns an assigned group's progress in each queue of a topic, and the owners of the queues.
//
// Errors: ErrGroupMode if the group is not assigned; ErrTopicNotFound; ErrGroupNotFound.
func GroupOffsets(ctx context.Context, c *client.Client, group, topic string) (*Offsets, error) {
	request := protocol.QueryOffsetRequest{Group: group, Topic: topic}
	var a protocol.QueryOffsetAnswer
	if err := call(ctx, c, protocol.OpQueryOffset, request.Validate(), &request, &a); err != nil {
		return nil, err
	}
	g := &Offsets{GroupVersion: a.GroupVersion, Queues: make([]QueueState, len(a.Queues)), Members: make([]QueueMember, len(a.Members))}
	for i := range a.Queues {
		q := &a.Queues[i]
		g.Queues[i] = QueueState{
			Queue: i, Begin: q.Begin, Committed: q.Committed, End: q.End, Owner: q.Session, Claim: q.Claim, Move: answers.Duration(uint64(q.MoveMs)),
		}
	}
	for i := range a.Members {
		m := &a.Members[i]
		g.Members[i] = QueueMember{SessionID: m.Session, Queues: int(m.Queues), ConsumerID: m.ConsumerID, ClientInfo: m.ClientInfo}
	}
	return g, nil
}

// FencedSession is a session that FenceSession has ended.
type FencedSession struct {
	Group      string
	ConsumerID string
	Leases     int // number of leases that it held
}

// FenceSession ends a session, as a newer registration of its consumer id would. The broker releases its leases and
// refuses its acks, and its consumer stops with ErrSessionFenced. If group is not empty, the session must belong to
// that group.
//
// Errors: ErrSessionNotFound or ErrSessionFenced if the session has already ended; ErrGroupNotFound; ErrOutcomeUnknown
// if the answer was lost.
func FenceSession(ctx context.Context, c *client.Client, group string, id uint64) (*FencedSession, error) {
	request := protocol.FenceSessionRequest{Group: group, Session: id}
	var a protocol.FenceSessionAnswer
	if err := call(ctx, c, protocol.OpFenceSession, request.Validate(), &request, &a); err != nil {
		return nil, err
	}
	return &FencedSession{a.Group, a.ConsumerID, int(a.Leases)}, nil
}
