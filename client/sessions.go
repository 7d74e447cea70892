package client

import (
	"context"
	"iter"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// SessionStatus describes a live session.
type SessionStatus struct {
	ID         uint64
	Group      string
	ConsumerID string
	ClientInfo string        // the consumer's RegisterOptions.ClientInfo
	Age        time.Duration // time since registration; 0 if that was before the broker started
	Silent     time.Duration // time since the broker last heard from the session
	Leases     int           // number of leased messages
	Acked      uint64        // acks since registration, or since the broker started
	Oldest     time.Duration // age of the oldest lease
	Stalled    time.Duration // time without a finished message or progress; 0 unless stalled
}

// Sessions lists the live sessions of a group, or of all groups if group is empty. Within a group, the oldest session
// comes first. The iteration stops at the first error.
//
// Errors: ErrGroupNotFound; ErrUnsupported if the broker is too old for this call.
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

// sessionsOf yields the sessions of one group, and reports whether to continue. If mayBeGone is set, a missing group is
// not an error.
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
	Leases     int // number of leases that it held
}

// FenceSession ends a session, as a newer registration of its consumer id would. The broker releases its leases and
// refuses its acks, and its consumer stops with ErrSessionFenced. If group is not empty, the session must belong to
// that group.
//
// Errors: ErrSessionNotFound or ErrSessionFenced if the session has already ended; ErrGroupNotFound; ErrOutcomeUnknown
// if the answer was lost; ErrUnsupported if the broker is too old for this call.
func (c *Client) FenceSession(ctx context.Context, group string, id uint64) (*FencedSession, error) {
	request := protocol.FenceSessionRequest{Group: group, Session: id}
	var a protocol.FenceSessionAnswer
	if err := c.admin(ctx, protocol.OpFenceSession, request.Validate(), &request, &a); err != nil {
		return nil, err
	}
	return &FencedSession{a.Group, a.ConsumerID, int(a.Leases)}, nil
}
