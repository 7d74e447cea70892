package protocol

import "cmp"

// AttemptEnd says how an attempt at a message ended.
type AttemptEnd uint8

const (
	AttemptFailed   AttemptEnd = 1 // the handler reported a failure
	AttemptRejected AttemptEnd = 2 // the handler reported that a retry would be pointless
	AttemptExpired  AttemptEnd = 3 // the lease expired
	AttemptLost     AttemptEnd = 4 // the holder's session was lost
	AttemptTooLate  AttemptEnd = 5 // the message missed its start deadline, so the attempt never began
	AttemptTaken    AttemptEnd = 6 // an operator released the lease, or the broker revoked it from a stalled holder
	// AttemptPostponed means that its handler asked for a later attempt. Only LIST_OPEN reports it.
	AttemptPostponed AttemptEnd = 7
)

// DeadMark is a position in the list of a group's dead letters or leases, for paging. The zero value is the beginning.
//
//wire:layout snake_case Sub:as=MarkSub Queue:as=MarkQueue Offset:as=MarkOffset
type DeadMark struct {
	Sub    uint32 // id of the group's subscription to one topic
	Queue  uint16
	Offset uint64
}

// ListDeadRequest asks for a page of a group's dead letters, sorted by topic, queue and offset.
//
//wire:layout "LIST_DEAD request" Group:name Topic:name From Max Print Bodies
type ListDeadRequest struct {
	Group  string
	Topic  string   // empty for all topics
	From   DeadMark // ListDeadAnswer.Next of the previous page
	Max    uint16   // 1 to MaxListDead
	Print  uint64   // if not 0, only dead letters whose newest error has this fingerprint
	Bodies bool     // include the messages' records
}

// DeadLetter is a message that its group has stopped delivering.
//
//wire:layout snake_case Queue Offset Token MessageID BornMs DiedMs Bytes Attempts Failures Expiries SessionLosses End
//wire:layout Print Topic:name Key ConsumerID Error Record:long
type DeadLetter struct {
	Topic         string
	Queue         uint16
	Offset        uint64
	Token         uint64 // token of its newest lease; identifies the dead letter together with Queue and Offset
	MessageID     [16]byte
	Key           string // truncated if it is long
	BornMs        uint64 // when it was sent, in ms since 1970
	DiedMs        uint64 // when it became a dead letter, in ms since 1970; 0 if unknown
	Bytes         uint32 // size of the message in the log
	Attempts      uint16
	Failures      uint8
	Expiries      uint8
	SessionLosses uint8
	End           AttemptEnd // how its newest attempt ended; 0 if unknown
	Print         uint64     // fingerprint of Error; the same for errors that differ only in numbers and names
	ConsumerID    string     // its last holder
	Error         string     // its newest error
	Record        []byte     // its log record (see codec.ReadRecord), if the request set Bodies
}

// ListDeadAnswer is a page of dead letters. A short page need not be the last.
//
//wire:layout "LIST_DEAD answer" Dead More Next Rows Tags:optional,as=Tag
type ListDeadAnswer struct {
	Dead uint64 // total number of the group's dead letters in the requested topics
	Rows []DeadLetter
	More bool
	Next DeadMark // start of the next page, if More is set
	Tags []string // the tag of each row; only with FeatureListedTags
}

// DeadRef identifies a dead letter.
//
//wire:layout Queue Offset Token
type DeadRef struct {
	Queue  uint16
	Offset uint64
	Token  uint64
}

// DeadRequest is the body of RETRY_DEAD, which makes dead letters ready again, and of DROP_DEAD, which removes them.
//
//wire:layout "RETRY_DEAD or DROP_DEAD request" Group:name Topic:name Entries:max=MaxDeadEntries
type DeadRequest struct {
	Group   string
	Topic   string
	Entries []DeadRef
}

// DeadAnswer has the outcome of each entry: OK, NOT_DEAD, or STALE in the answer to CHANGE_OPEN.
//
//wire:layout "RETRY_DEAD or DROP_DEAD answer" Results:as=Status
type DeadAnswer struct {
	Results []Status
}

// ShowAttemptsRequest asks for a group's attempts at a message that is open or dead, or that finished recently.
//
//wire:layout "SHOW_ATTEMPTS request" Group:name Topic:name Queue Offset
type ShowAttemptsRequest struct {
	Group  string
	Topic  string
	Queue  uint16
	Offset uint64
}

// Attempt is one attempt at a message.
//
//wire:layout snake_case End Number RanMs EndedMs Session ConsumerID Error
type Attempt struct {
	End        AttemptEnd
	Number     uint16 // 1 for the first attempt; restarts when a dead letter is retried
	RanMs      uint32 // duration of the lease
	EndedMs    uint64 // ms since 1970
	Session    uint64
	ConsumerID string
	Error      string
}

// ShowAttemptsAnswer contains the checkpoint and at most MaxAttempts of the newest attempts.
//
//wire:layout "SHOW_ATTEMPTS answer" Checkpoint:medium,max=MaxCheckpointBytes Attempts
//wire:layout Traceback:medium,max=MaxTracebackBytes,optional
type ShowAttemptsAnswer struct {
	Attempts   []Attempt // newest first
	Checkpoint []byte
	// Traceback is that of the newest attempt that failed or was rejected. It needs FeatureHistories.
	Traceback string
}

// Validate checks names and bounds.
func (m *ListDeadRequest) Validate() error {
	if m.Max == 0 || m.Max > MaxListDead {
		return invalid(MaxListDead, "a page of %d rows, 1 to %d are legal", m.Max, MaxListDead)
	}
	return cmp.Or(checkOptionalName("topic", m.Topic), CheckExistingName("group", m.Group))
}

// Validate checks names and the number of entries.
func (m *DeadRequest) Validate() error {
	return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic), checkEntries(len(m.Entries), MaxDeadEntries))
}

// Validate checks names.
func (m *ShowAttemptsRequest) Validate() error {
	return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic))
}
