package protocol

// CreateTopicRequest creates a topic.
//
//wire:layout "CREATE_TOPIC request" Queues UniqueKeyMs Name:name
type CreateTopicRequest struct {
	Name        string
	Queues      uint16
	UniqueKeyMs uint32 // how long a unique key deduplicates sends; 0 means DefaultUniqueKeyMs
}

// UpdateTopicRequest increases the number of a topic's queues, which can never decrease, or sets how long its unique
// keys deduplicate sends. A field that is 0 keeps its current value.
//
//wire:layout "UPDATE_TOPIC request" Queues UniqueKeyMs Name:name
type UpdateTopicRequest struct {
	Name        string
	Queues      uint16
	UniqueKeyMs uint32 // applies only to messages that are sent from now on
}

// NameRequest is the body of requests that carry only a name, such as DELETE_TOPIC, PURGE_TOPIC, DELETE_GROUP and
// SHOW_GROUP.
//
//wire:layout "request by name" Name:name
type NameRequest struct {
	Name string
}

// TopicInfo is one topic.
//
//wire:layout ID Queues Messages Sent UniqueKeyMs Name:name
type TopicInfo struct {
	Name        string
	ID          uint32
	Queues      uint16
	Messages    uint64 // messages that are stored now
	Sent        uint64 // messages that were ever sent
	UniqueKeyMs uint32
}

// ListTopicsAnswer lists topics, sorted by name.
//
//wire:layout "LIST_TOPICS answer" Topics
type ListTopicsAnswer struct {
	Topics []TopicInfo
}

// BackOff is a group's rule for the wait after a failed attempt.
type BackOff uint8

const (
	BackOffExponential BackOff = 0 // doubles from BackOffMinMs up to BackOffMaxMs, with jitter
	BackOffNone        BackOff = 1
	BackOffFixed       BackOff = 2 // always BackOffMinMs
	BackOffLevels      BackOff = 3 // 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h

	// BackOffExponentialAgain selects BackOffExponential in UPDATE_GROUP, where 0 keeps the current value. It is never
	// stored.
	BackOffExponentialAgain BackOff = 4
)

// GroupRequest is the body of CREATE_GROUP, UPDATE_GROUP and STATE_RULES.
type GroupRequest struct {
	Name  string
	Rules GroupRules
}

// ListGroupsAnswer lists groups, sorted by name.
//
//wire:layout "LIST_GROUPS answer" Groups
type ListGroupsAnswer struct {
	Groups []GroupSummary
}

// GroupSummary is one group in a list.
//
//wire:layout ID Sessions Leased Waiting Name:name
type GroupSummary struct {
	Name     string
	ID       uint32
	Sessions uint32
	Leased   uint64
	Waiting  uint64
}

// SessionInfo is one live session.
type SessionInfo struct {
	Session    uint64
	ConsumerID string
	ClientInfo string
	Leases     uint32
	SilentMs   uint32 // time since the session's last heartbeat or request
}

// CursorInfo is a group's position on one queue.
type CursorInfo struct {
	Topic   string
	Queue   uint16
	Next    uint64 // first offset that the cursor has not reached
	End     uint64 // end offset of the queue
	Leased  uint64
	Waiting uint64 // requeued after a release or an expiry, and not leased again
	Settled uint64
	Skipped uint64 // skipped by the tag filter, or deleted before the group reached them
	Dropped uint64 // deleted by retention before the group had finished them
}

// ShowGroupAnswer describes one group with its rules, sessions and cursors.
type ShowGroupAnswer struct {
	Name     string
	ID       uint32
	Version  uint64
	IdleMs   uint64 // how long the group has had no session
	Rules    GroupRules
	Sessions []SessionInfo
	Cursors  []CursorInfo

	SessionsLeftOff, CursorsLeftOff uint32 // numbers of entries that did not fit in the answer
}

// Stat is one metric of the broker.
//
//wire:layout Value Name
type Stat struct {
	Name  string
	Value uint64
}

// StatsAnswer lists the broker's metrics, sorted by name.
//
//wire:layout "STATS answer" Stats
type StatsAnswer struct {
	Stats []Stat
}
