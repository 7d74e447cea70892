package client

import (
	"context"
	"iter"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// SessionStatus is a session of a consumer that lives.
type SessionStatus struct {
	ID         uint64
	Group      string
	ConsumerID string
	ClientInfo string        // what the consumer says of itself: RegisterOptions.ClientInfo
	Age        time.Duration // since it was registered; 0: not known, it is older than the start of the broker
	Silent     time.Duration // since its last sign of life
	Leases     int           // messages that it holds
	Acked      uint64        // messages that it has acked since it began, or since the start of the broker
	Oldest     time.Duration // for how long it has held the one that it has held for longest
	Stalled    time.Duration // since it has finished one or told of progress, if it is stalled; else 0
}

// Sessions lists the live sessions of a group or, if that is empty, of all groups, the oldest of each group first. The
// list ends with the first error.
//
// Errors: ErrGroupNotFound; ErrUnsupported from a broker that is older than this call.
func (c *Client) Sessions(ctx context.Context, group string) iter.Seq2[*SessionStatus, error] {
	return func(yield func(*SessionStatus, error) bool) {
		groups := []GroupSummary{{Name: group, Sessions: 1}}
		if group == "" {
			var err error
			if groups, err = c.ListGroups(ctx); err != nil {
				yield(nil, err)
				return
			}
		}
		for i := range groups {
			if groups[i].Sessions > 0 && !c.sessionsOf(ctx, groups[i].Name, group == "", yield) {
				return
			}
		}
	}
}

// sessionsOf lists those of one group. mayBeGone: it is no error if there is no such group any more.
func (c *Client) sessionsOf(ctx context.Context, group string, mayBeGone bool, yield func(*SessionStatus, error) bool) (goOn bool) {
	request := protocol.ListSessionsRequest{Group: group, Max: protocol.MaxListSessions}
	for {
		var a protocol.ListSessionsAnswer
		if err := c.admin(ctx, protocol.OpListSessions, request.Validate(), &request, &a); err != nil {
			if e, ok := err.(*StatusError); ok && mayBeGone && e.Status == protocol.GroupNotFound {
				return true
			}
			yield(nil, err)
			return false
		}
		stalled := make(map[uint64]time.Duration, len(a.Stalled))
		for _, x := range a.Stalled {
			stalled[x.Session] = time.Duration(x.ForMs) * time.Millisecond
		}
		for i := range a.Rows {
			x := &a.Rows[i]
			s := &SessionStatus{
				ID: x.Session, Group: group, ConsumerID: x.ConsumerID, ClientInfo: x.ClientInfo, Leases: int(x.Leases), Acked: x.Acked,
				Age: time.Duration(x.AgeMs) * time.Millisecond, Silent: time.Duration(x.SilentMs) * time.Millisecond,
				Oldest: time.Duration(x.OldestMs) * time.Millisecond, Stalled: stalled[x.Session],
			}
			if !yield(s, nil) {
				return false
			}
		}
		if request.From = a.Next; a.Next == 0 {
			return true
		}
	}
}

// FencedSession is a session that FenceSession has ended.
type FencedSession struct {
	Group      string
	ConsumerID string
	Leases     int // that it had
}

// FenceSession ends a session as a newer registration of its consumer id would: others get its messages, its consumer
// stops with ErrSessionFenced, and late acks are refused. group is the one that it has to be of; empty: any.
//
// Errors: ErrSessionNotFound, ErrSessionFenced if it had ended before; ErrGroupNotFound; ErrOutcomeUnknown if the
// answer was lost; ErrUnsupported from a broker that is older than this call.
func (c *Client) FenceSession(ctx context.Context, group string, id uint64) (*FencedSession, error) {
	request := protocol.FenceSessionRequest{Group: group, Session: id}
	var a protocol.FenceSessionAnswer
	if err := c.admin(ctx, protocol.OpFenceSession, request.Validate(), &request, &a); err != nil {
		return nil, err
	}
	return &FencedSession{a.Group, a.ConsumerID, int(a.Leases)}, nil
}
