package client

import "github.com/leasemq/leasemq/protocol"

// TopicInfo is one topic, as Client.ListTopics gives it. Its fields:
//
//	Name        string
//	ID          uint32  never given again, also when the topic was deleted
//	Queues      uint16
//	Messages    uint64  that are stored now, settled ones included: retention and purges take them away
//	Sent        uint64  that were ever stored
//	UniqueKeyMs uint32  for how many milliseconds a unique key keeps a second message out
//
// Client.Backlog tells what is delayed, and what groups have still to do.
type TopicInfo = protocol.TopicInfo

// GroupSummary is one group, as Client.ListGroups gives it. Its fields:
//
//	Name     string
//	ID       uint32  never given again, also when the group was deleted
//	Sessions uint32  consumers that are registered
//	Leased   uint64  messages that they hold
//	Waiting  uint64  messages that were given back or expired, and were not leased again
//
// Client.Backlog tells what is ready.
type GroupSummary = protocol.GroupSummary

// GroupRules are the settings of a group, as the broker has them; GroupOptions has them as durations. A zero field
// stands for the default, in Client.UpdateGroup for what it was. The fields, all times in milliseconds:
//
//	InvisibleMs      uint32   a lease when the consumer asks for no other: 30,000
//	MaxInvisibleMs   uint32   the longest lease, and the longest renewal: 21,600,000 (6 h)
//	MaxRenewals      uint16   of one lease: 3; protocol.UnlimitedRenewals: any number
//	MaxTotalMs       uint64   the most that a lease gets in all: no limit; protocol.UnlimitedTotal takes one away
//	HeartbeatMs      uint32   between two heartbeats of a session: 3,000
//	SessionTimeoutMs uint32   of silence, after which a session ends: 10,000
//	BackOff          BackOff  how the wait after a failure grows: BackOffExponential
//	BackOffMinMs     uint32   the wait after the first failure: 1,000
//	BackOffMaxMs     uint32   the longest wait: 300,000 (5 min)
//	MaxFailures      uint8    after which a message is a dead letter: 16, in force only where it is named, like the next two
//	MaxExpiries      uint8    the same for leases that expire: 5
//	MaxSessionLosses uint8    the same for lost sessions: 3
//	MaxInFlight      uint32   leases on one queue: 10,000
//	HoldMs           uint64   how long it holds messages without a session: 604,800,000 (7 days); protocol.HoldForever
//	Ordered          bool     messages of one order key run one at a time, in order: no
//	Assigned         bool     each queue belongs to one consumer at a time, which commits offsets: no
//	PauseMs          uint64   for how long it is still paused: none. See Client.PauseGroup
//	DeadForMs        uint64   how long it keeps a dead letter: 2,592,000,000 (30 days); protocol.HoldForever
//	From             uint64   where it begins with a topic that it has not read, ms since 1970: earliest. protocol.FromLatest
//	Unordered        bool     asks Client.UpdateGroup to take Ordered away: no
//	OnDead           OnDead   whether a dead letter holds back its key in an ordered group: OnDeadFree
//	MaxPerKey        uint32   messages of one order key that run at once: no limit; protocol.UnlimitedPerKey takes one away
//	MaxKeyRate       uint32   messages of one order key that start in a second: no limit; the same
//	Unassigned       bool     asks Client.UpdateGroup to take Assigned away: no
//	MoveMs           uint32   how long a consumer may finish with a queue that another is to have: 30,000
//	StalledMs        uint64   after how long without progress a consumer that holds messages is stalled: 600,000 (10 min); protocol.NeverStalled
//	OnStalled        OnStalled  whether others get the messages of a stalled consumer: OnStalledMark
type GroupRules = protocol.GroupRules

// BackOff is how the wait after a failed attempt grows.
type BackOff = protocol.BackOff

// OnStalled says what becomes of the leases of a stalled consumer.
type OnStalled = protocol.OnStalled

// OnDead says what a dead letter of an ordered group does to the messages of its key that come after it.
type OnDead = protocol.OnDead

const (
	// OnDeadFree: they go on.
	OnDeadFree = protocol.OnDeadFree
	// OnDeadHold: they wait until it is retried or dropped.
	OnDeadHold = protocol.OnDeadHold
	// OnStalledMark: they stay with it. OnStalledMarkAgain asks for that in Client.UpdateGroup.
	OnStalledMark, OnStalledMarkAgain = protocol.OnStalledMark, protocol.OnStalledMarkAgain
	// OnStalledRelease: others get its messages.
	OnStalledRelease = protocol.OnStalledRelease
	// OnDeadFreeAgain asks for OnDeadFree in UpdateGroupWith, where 0 stands for what it was.
	OnDeadFreeAgain = protocol.OnDeadFreeAgain
)

const (
	BackOffExponential = protocol.BackOffExponential // from BackOffMinMs, doubling up to BackOffMaxMs, with jitter
	BackOffNone        = protocol.BackOffNone        // no wait
	BackOffFixed       = protocol.BackOffFixed       // BackOffMinMs, always
	BackOffLevels      = protocol.BackOffLevels      // 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h

	// BackOffExponentialAgain asks Client.UpdateGroup for BackOffExponential, which is the zero value and stands there
	// for what it was.
	BackOffExponentialAgain = protocol.BackOffExponentialAgain
)

// GroupInfo is one group, as Client.ShowGroup gives it. Its fields:
//
//	Name            string
//	ID              uint32
//	Version         uint64         grows with every session that comes or goes
//	IdleMs          uint64         for how many milliseconds it has had no session; it begins anew when dead letters are retried
//	Rules           GroupRules     as they are in force, defaults filled in
//	Sessions        []SessionInfo  at most 4,096
//	Cursors         []CursorInfo   how far it is on each queue of each topic that it reads; at most 16,384
//	SessionsLeftOff uint32         how many more there are
//	CursorsLeftOff  uint32
type GroupInfo = protocol.ShowGroupAnswer

// SessionInfo is one registered consumer, in GroupInfo. Its fields:
//
//	Session    uint64  its id, as Session.ID
//	ConsumerID string
//	ClientInfo string
//	Leases     uint32  messages that it holds
//	SilentMs   uint32  milliseconds since it was heard of
type SessionInfo = protocol.SessionInfo

// CursorInfo is how far a group is on one queue, in GroupInfo. Its fields:
//
//	Topic   string
//	Queue   uint16
//	Next    uint64  the first offset that was never leased
//	End     uint64  the offset that the next message gets
//	Leased  uint64  messages
//	Waiting uint64  messages that were given back or expired, and were not leased again
//	Settled uint64  messages
//	Skipped uint64  messages that the tag filter left out, or that lie before the start of the group
//	Dropped uint64  messages that retention took away before the group had settled them
type CursorInfo = protocol.CursorInfo

// Stat is one figure of the broker, as Client.Stats gives it. Its fields:
//
//	Name  string  it says the unit, as in log_bytes
//	Value uint64
type Stat = protocol.Stat
