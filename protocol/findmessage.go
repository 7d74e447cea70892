package protocol

// FindMessageRequest asks for the state of one message. It identifies the message by its id, or by its unique key while
// the topic remembers that key.
//
//wire:layout "FIND_MESSAGE request" snake_case MessageID Handle Topic:name UniqueKey
type FindMessageRequest struct {
	MessageID [16]byte // all zero to search by UniqueKey
	Handle    uint64   // with MessageID: the handle from SEND or RESCHEDULE of a delayed message; 0 if unknown
	Topic     string   // required with UniqueKey
	UniqueKey []byte
}

// MessageState says where a message is.
type MessageState uint8

const (
	// MessageUnknown: the message never existed, or the broker has forgotten it.
	MessageUnknown MessageState = 0
	// MessageQueued: the message has an offset in its queue. FindMessageAnswer.Groups has its state in each group.
	MessageQueued MessageState = 1
	// MessageDelayed: the message is not due yet.
	MessageDelayed MessageState = 2
	// MessageTakenBack: the message was recalled, replaced or purged while it was delayed, and will never be delivered.
	MessageTakenBack MessageState = 3
)

// GroupState is the state of a message in one group.
type GroupState uint8

const (
	// GroupWaiting: the message is ready or blocked, or it is retrying for another MessageInGroup.LeftMs.
	GroupWaiting GroupState = 1
	// GroupRunning: the message is leased.
	GroupRunning GroupState = 2
	// GroupSettled: it was acked, or the broker no longer knows how it ended. Ending tells these cases apart.
	GroupSettled GroupState = 3
	// GroupDropped: it ended without an ack, because it was cancelled, dropped, damaged, or deleted by retention.
	GroupDropped GroupState = 4
	// GroupSkipped: the group's tag filter excludes it, or it is older than the group's start position.
	GroupSkipped GroupState = 5
	// GroupDead: it is a dead letter of the group.
	GroupDead GroupState = 6
	// GroupSuspended: it waits for one of its steps, whose sleep or time-out ends after MessageInGroup.LeftMs, unless that
	// is 0. Without FeatureSteps, the state is GroupWaiting.
	GroupSuspended GroupState = 7
)

// MessageInGroup describes a message in one group.
//
//wire:layout snake_case State Failures Expiries SessionLosses Attempt SinceMs LeftMs Session PausedMs Group:name
//wire:layout ConsumerID:text ProgressMs Progress
type MessageInGroup struct {
	Group         string
	State         GroupState
	Attempt       uint32 // deliveries so far
	Failures      uint8
	Expiries      uint8
	SessionLosses uint8
	SinceMs       uint64 // time since it was leased, finished or requeued; 0 if unknown
	LeftMs        uint64 // GroupRunning: time until the lease ends. GroupWaiting: time until it is ready
	Session       uint64 // GroupRunning: the holder
	ConsumerID    string // consumer id of that session
	PausedMs      uint64 // remaining time of the group's pause, or PauseForever; 0 if it is not paused
	Progress      string // GroupRunning: the holder's newest progress note
	ProgressMs    uint64 // age of that note; 0 if there is none
}

// FindMessageAnswer describes a message. If State is MessageUnknown, all other fields are zero.
//
//wire:layout "FIND_MESSAGE answer" snake_case State MessageID Queue Offset BornMs DueMs Handle Topic:name Groups
//wire:layout Endings:optional,as=Ending Counted:optional,as=Known
type FindMessageAnswer struct {
	State     MessageState
	MessageID [16]byte
	Topic     string
	Queue     uint16
	Offset    uint64 // only with MessageQueued
	BornMs    uint64 // when it was stored, in ms since 1970
	DueMs     uint64 // with MessageDelayed: the due time, in ms since 1970
	Handle    uint64 // with MessageDelayed: the handle for RECALL and RESCHEDULE
	Groups    []MessageInGroup
	Endings   []Ending // one for each of Groups; only with FeatureEndings
	// Counted says for each of Groups whether its attempts, failures, expiries and session losses are known. If not,
	// they are 0. It follows Endings, and needs FeatureHistories.
	Counted []bool
}

// Validate checks that the request has either an id, or a topic and a unique key.
func (m *FindMessageRequest) Validate() error {
	byID, byKey := m.MessageID != [16]byte{}, len(m.UniqueKey) > 0
	if byID == byKey || byID && m.Topic != "" || byKey && m.Handle != 0 {
		return invalid(0, "a message is found by its id, or by its topic and unique key")
	}
	if byKey {
		return CheckExistingName("topic", m.Topic)
	}
	return nil
}
