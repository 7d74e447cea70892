package client

import "github.com/leasemq/leasemq/protocol"

// TopicInfo describes a topic in the result of Client.ListTopics. It has these fields:
//
//	Name        string
//	ID          uint32  never reused, even after the topic is deleted
//	Queues      uint16
//	Messages    uint64  messages in storage, including those that are done
//	Sent        uint64  messages that were ever stored
//	UniqueKeyMs uint32  how long the topic remembers a unique key
//
// Client.Backlog reports delayed messages and the backlog of each group.
type TopicInfo = protocol.TopicInfo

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
// more convenient for setting them. A zero field means the default, or no change in Client.UpdateGroup. The fields and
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
//	HoldMs           uint64     how long messages are kept without a session, or protocol.HoldForever: 604,800,000
//	Ordered          bool       whether messages with one order key run one at a time, in order: no
//	Assigned         bool       whether each queue belongs to one consumer: no
//	PauseMs          uint64     remaining time of a pause (Client.PauseGroup): none
//	DeadForMs        uint64     how long a dead letter is kept, or protocol.HoldForever: 2,592,000,000 (30 days)
//	From             uint64     start in a new topic, in Unix milliseconds or protocol.FromLatest: earliest
//	Unordered        bool       whether Client.UpdateGroup turns Ordered off: no
//	OnDead           OnDead     whether a dead letter blocks its order key: OnDeadFree
//	MaxPerKey        uint32     leased messages per order key, or protocol.UnlimitedPerKey: no limit
//	MaxKeyRate       uint32     starts per second and order key, or protocol.UnlimitedPerKey: no limit
//	Unassigned       bool       whether Client.UpdateGroup turns Assigned off: no
//	MoveMs           uint32     time that a consumer has to hand over a queue: 30,000
//	StalledMs        uint64     time without progress until a consumer is stalled, or protocol.NeverStalled: 600,000
//	OnStalled        OnStalled  whether the leases of a stalled consumer are released: OnStalledMark
//	MaxRate          uint32     starts of the whole group per RatePerMs, or protocol.UnlimitedRate: no limit
//	RatePerMs        uint32     period of MaxRate: 1,000
//	Fair             bool       whether the order key with the fewest leased messages goes first: no
//	Unfair           bool       whether Client.UpdateGroup turns Fair off: no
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

// Stat is one metric in the result of Client.Stats. It has these fields:
//
//	Name  string  includes the unit, as in log_bytes
//	Value uint64
type Stat = protocol.Stat
