package client

import (
	"context"
	"iter"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// GroupSummary describes a group in the result of Client.ListGroups. It has these fields:
//
//	Name     string
//	ID       uint32  never reused, even after the group is deleted
//	Sessions uint32  registered consumers
//	Leased   uint64  leased messages
//	Waiting  uint64  messages that are retrying, or ready again after an earlier lease
//
// Client.Backlog reports the ready messages.
type GroupSummary = protocol.GroupSummary

// GroupRules are the rules of a group in the form that the broker uses, with times in milliseconds. GroupOptions is
// more convenient for setting them. A zero field means the default, or no change in an update. The fields and
// their defaults are:
//
//	InvisibleMs      uint32     length of a lease: 30,000
//	MaxInvisibleMs   uint32     maximum length of a lease or renewal: 21,600,000 (6 h)
//	MaxRenewals      uint16     renewals per attempt, or protocol.UnlimitedRenewals: 3
//	MaxTotalMs       uint64     maximum duration of an attempt, or protocol.UnlimitedTotal: no limit
//	HeartbeatMs      uint32     time between heartbeats: 3,000
//	SessionTimeoutMs uint32     time without a heartbeat that ends a session: 10,000
//	BackOff          BackOff    how the wait before a retry grows: BackOffExponential
//	BackOffMinMs     uint32     wait after the first failure: 1,000
//	BackOffMaxMs     uint32     longest wait: 300,000 (5 min)
//	MaxFailures      uint8      failures that make a message dead: reported as 16, but enforced only if set
//	MaxExpiries      uint8      expiries that make a message dead: reported as 5, but enforced only if set
//	MaxSessionLosses uint8      session losses that make a message dead: reported as 3, but enforced only if set
//	MaxInFlight      uint32     maximum number of leases per queue: 10,000
//	HoldMs           uint64     how long messages are kept without a session, or protocol.HoldForever: no limit
//	Ordered          bool       whether messages with one order key run one at a time, in order: no
//	Assigned         bool       whether each queue belongs to one consumer: no
//	PauseMs          uint64     remaining time of a pause (Client.PauseGroup): none
//	DeadForMs        uint64     how long a dead letter is kept, or protocol.HoldForever: 2,592,000,000 (30 days)
//	From             uint64     start in a new topic, in Unix milliseconds or protocol.FromLatest: earliest
//	Unordered        bool       whether an update turns Ordered off: no
//	OnDead           OnDead     whether a dead letter blocks its order key: OnDeadFree
//	MaxPerKey        uint32     leased messages per order key, or protocol.UnlimitedPerKey: no limit
//	MaxKeyRate       uint32     starts per second and order key, or protocol.UnlimitedPerKey: no limit
//	Unassigned       bool       whether an update turns Assigned off: no
//	MoveMs           uint32     time that a consumer has to hand over a queue: 30,000
//	StalledMs        uint64     time without progress until a consumer is stalled, or protocol.NeverStalled: 600,000
//	OnStalled        OnStalled  whether the leases of a stalled consumer are released: OnStalledMark
//	MaxRate          uint32     starts of the whole group per RatePerMs, or protocol.UnlimitedRate: no limit
//	RatePerMs        uint32     period of MaxRate: 1,000
//	Fair             bool       whether the order key with the fewest leased messages goes first: no
//	Unfair           bool       whether an update turns Fair off: no
type GroupRules = protocol.GroupRules

// BackOff selects how the wait before a retry grows.
type BackOff = protocol.BackOff

// OnStalled selects what happens to the leases of a stalled consumer.
type OnStalled = protocol.OnStalled

// OnDead selects whether a dead letter in an ordered group blocks the later messages of its order key.
type OnDead = protocol.OnDead

const (
	// OnDeadFree lets the later messages of the key run.
	OnDeadFree = protocol.OnDeadFree
	// OnDeadHold blocks the later messages of the key until the dead letter is retried or dropped.
	OnDeadHold = protocol.OnDeadHold
	// OnStalledMark only marks the consumer as stalled. To select it in an update, where zero means no change, use
	// OnStalledMarkAgain.
	OnStalledMark, OnStalledMarkAgain = protocol.OnStalledMark, protocol.OnStalledMarkAgain
	// OnStalledRelease also releases the leases of the stalled handlers, or all leases if no handler makes progress.
	OnStalledRelease = protocol.OnStalledRelease
	// OnDeadFreeAgain selects OnDeadFree in an update, where zero means no change.
	OnDeadFreeAgain = protocol.OnDeadFreeAgain
)

const (
	BackOffExponential = protocol.BackOffExponential // doubles from BackOffMinMs to BackOffMaxMs, with jitter
	BackOffNone        = protocol.BackOffNone        // no wait
	BackOffFixed       = protocol.BackOffFixed       // always BackOffMinMs
	BackOffLevels      = protocol.BackOffLevels      // 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h

	// BackOffExponentialAgain selects BackOffExponential in an update, where zero means no change.
	BackOffExponentialAgain = protocol.BackOffExponentialAgain
)

// GroupInfo is the result of Client.ShowGroup. It has these fields:
//
//	Name            string
//	ID              uint32
//	Version         uint64         grows whenever a session starts or ends
//	IdleMs          uint64         time without a session; retrying dead letters resets it
//	Rules           GroupRules     the rules, with defaults filled in
//	Sessions        []SessionInfo  at most 4,096
//	Cursors         []CursorInfo   the group's progress in each queue that it reads; at most 16,384
//	SessionsLeftOff uint32         number of sessions that did not fit
//	CursorsLeftOff  uint32         number of cursors that did not fit
type GroupInfo = protocol.ShowGroupAnswer

// SessionInfo describes a registered consumer in GroupInfo. It has these fields:
//
//	Session    uint64  the value of Session.ID
//	ConsumerID string
//	ClientInfo string
//	Leases     uint32  number of leased messages
//	SilentMs   uint32  time since the broker last heard from the session
type SessionInfo = protocol.SessionInfo

// CursorInfo describes a group's progress in one queue, in GroupInfo. It has these fields:
//
//	Topic   string
//	Queue   uint16
//	Next    uint64  the first offset that was never leased
//	End     uint64  the offset that the next message will get
//	Leased  uint64  leased messages
//	Waiting uint64  messages that are retrying, or ready again after an earlier lease
//	Settled uint64  messages that are done
//	Skipped uint64  messages that the tag filter excluded, or that precede the group's start
//	Dropped uint64  messages that retention deleted before they were done
type CursorInfo = protocol.CursorInfo

// ListGroups returns all groups, sorted by name.
func (c *Client) ListGroups(ctx context.Context) ([]GroupSummary, error) {
	var answer protocol.ListGroupsAnswer
	if err := c.admin(ctx, protocol.OpListGroups, nil, nil, &answer); err != nil {
		return nil, err
	}
	return answer.Groups, nil
}

// ShowGroup returns a group's rules, sessions and positions.
func (c *Client) ShowGroup(ctx context.Context, name string) (*GroupInfo, error) {
	answer := new(protocol.ShowGroupAnswer)
	err := c.admin(ctx, protocol.OpShowGroup, protocol.CheckName("group", name), &protocol.NameRequest{Name: name}, answer)
	if err != nil {
		return nil, err
	}
	return answer, nil
}

// hiddenGroups returns, by topic name, the number of groups that read the topic and that the user has no right to see.
// Backlog and FindJob leave those groups out. Topics without hidden groups have no entry.
func (c *Client) hiddenGroups(ctx context.Context) (map[string]int, error) {
	var a protocol.ListHiddenAnswer
	if c.link.login.knowsUser() { // nothing is hidden on a broker without users
		if err := c.admin(ctx, protocol.OpListHidden, nil, nil, &a); err != nil {
			return nil, err
		}
	}
	hidden := make(map[string]int, len(a.Topics))
	for _, x := range a.Topics {
		hidden[x.Topic] = int(x.Groups)
	}
	return hidden, nil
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

// GroupOffsets is the result of Client.GroupOffsets.
type GroupOffsets struct {
	GroupVersion uint64
	Queues       []QueueState  // sorted by queue number
	Members      []QueueMember // sorted by session
}

// GroupOffsets returns an assigned group's progress in each queue of a topic, and the owners of the queues.
//
// Errors: ErrGroupMode if the group is not assigned; ErrTopicNotFound; ErrGroupNotFound.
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

	// AfterCrash and AfterFreeze are how soon the session would end, so that other consumers get its jobs, if its process
	// died or fell silent. AfterCrash is 0 with a will.
	AfterCrash, AfterFreeze time.Duration
}

// Sessions lists the live sessions of a group, or of all groups if group is empty. Within a group, the oldest session
// comes first. The iteration stops at the first error.
//
// Errors: ErrGroupNotFound.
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
			if i < len(a.HandOvers) {
				s.AfterCrash, s.AfterFreeze = milliseconds(a.HandOvers[i].AfterCrashMs), milliseconds(a.HandOvers[i].AfterFreezeMs)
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
// if the answer was lost.
func (c *Client) FenceSession(ctx context.Context, group string, id uint64) (*FencedSession, error) {
	request := protocol.FenceSessionRequest{Group: group, Session: id}
	var a protocol.FenceSessionAnswer
	if err := c.admin(ctx, protocol.OpFenceSession, request.Validate(), &request, &a); err != nil {
		return nil, err
	}
	return &FencedSession{a.Group, a.ConsumerID, int(a.Leases)}, nil
}
