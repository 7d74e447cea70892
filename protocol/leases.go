package protocol

import "cmp"

// ListLeasesRequest asks for a page of a group's leases, sorted by topic, queue and offset.
//
//wire:layout "LIST_LEASES request" snake_case Group:name Topic:name ConsumerID HeldMs From Max Brief
type ListLeasesRequest struct {
	Group      string
	Topic      string   // empty for all topics
	ConsumerID string   // if not empty, only the leases of this consumer
	HeldMs     uint64   // only leases that are at least this old
	From       DeadMark // ListLeasesAnswer.Next of the previous page, or the position of a lease
	Max        uint16   // 1 to MaxListLeases
	Brief      bool     // omit the strings and the message ids
}

// Lease is a message that a session holds.
//
//wire:layout snake_case Sub Queue Offset Token Session HeldMs LeftMs Renewals Attempt Failures Expiries SessionLosses
//wire:layout End MessageID Topic:name Key ConsumerID ClientInfo Error ProgressMs Progress
type Lease struct {
	Sub           uint32 // id of the subscription; with Queue and Offset, it forms the DeadMark of the lease
	Queue         uint16
	Offset        uint64
	Token         uint64
	Session       uint64
	HeldMs        uint64 // time since the delivery
	LeftMs        uint64 // time until the lease ends
	Renewals      uint16
	Attempt       uint16 // 1 for the first attempt
	Failures      uint8
	Expiries      uint8
	SessionLosses uint8
	End           AttemptEnd // how the previous attempt ended; 0 if there was none or it is unknown
	MessageID     [16]byte
	Topic         string
	Key           string // truncated if it is long
	ConsumerID    string
	ClientInfo    string // client info of the holder's session
	Error         string // error of the previous attempt
	Progress      string // the holder's newest progress note
	ProgressMs    uint64 // age of that note; 0 if there is none
}

// ListLeasesAnswer is a page of leases. A short page need not be the last.
//
//wire:layout "LIST_LEASES answer" Leases More Next Rows Suspects:placeholder,as=Row Tags:optional,as=Tag
type ListLeasesAnswer struct {
	Leases uint64 // total number of the group's leases in the requested topics
	More   bool
	Next   DeadMark // start of the next page, if More is set
	Rows   []Lease
	// Suspects has the indexes of the rows whose messages may be killing their workers; only with FeatureSuspects.
	Suspects []uint16
	Tags     []string // the tag of each row; only with FeatureTasks
}

// ChangeLeaseRequest lets an operator extend a lease, or end it at once so that other consumers can get the message.
// The holder gets a LeaseChanged push. A holder changes its own leases with CHANGE_INVISIBLE.
//
//wire:layout "CHANGE_LEASE request" snake_case Group:name Topic:name Queue Offset Token ExtendMs Beyond
type ChangeLeaseRequest struct {
	Group    string
	Topic    string
	Queue    uint16
	Offset   uint64
	Token    uint64 // if not 0, the lease must have this token
	ExtendMs uint32 // at most MaxInvisibleMs; 0 ends the lease
	Beyond   bool   // allow the extension to exceed the group's limits
}

// ChangeLeaseAnswer describes the lease that was changed.
//
//wire:layout "CHANGE_LEASE answer" snake_case Token Session HeldMs LeftMs ConsumerID
type ChangeLeaseAnswer struct {
	Token      uint64
	Session    uint64 // the holder
	HeldMs     uint64 // time since the delivery
	LeftMs     uint64 // time until the lease ends; 0 if it has ended
	ConsumerID string // consumer id of the holder
}

// LeaseChanged is pushed when an operator or the broker has changed a lease. It goes to the holder's connections that
// have FeatureLeaseChanged.
//
//wire:layout "LEASE_CHANGED push" snake_case Session Token Queue Offset Ordinal ExtendMs LeftMs Topic:name
type LeaseChanged struct {
	Session  uint64
	Token    uint64
	Queue    uint16
	Offset   uint64
	Ordinal  uint32 // ordinal of the holder's newest change
	ExtendMs uint32 // length of the extension; 0 if the lease has ended and the message may be redelivered
	LeftMs   uint64 // time until the lease ends
	Topic    string
}

// JobWaited is pushed when a session gets a job that has waited because its workers kept stopping. It goes to the
// session's connections that have FeatureLeaving.
//
//wire:layout "JOB_WAITED push" snake_case Session Token Queue Offset Interruptions
type JobWaited struct {
	Session       uint64
	Token         uint64 // of the new lease
	Queue         uint16
	Offset        uint64
	Interruptions uint32 // how many attempts in a row were interrupted
}

// Validate checks names and bounds.
func (m *ListLeasesRequest) Validate() error {
	if m.Max == 0 || m.Max > MaxListLeases {
		return invalid(MaxListLeases, "a page of %d leases, 1 to %d are legal", m.Max, MaxListLeases)
	}
	return cmp.Or(checkOptionalName("topic", m.Topic), CheckExistingName("group", m.Group))
}

// Validate checks names and bounds.
func (m *ChangeLeaseRequest) Validate() error {
	if m.ExtendMs > MaxInvisibleMs {
		return invalid(MaxInvisibleMs, "a lease is extended by %d ms, up to %d are legal", m.ExtendMs, MaxInvisibleMs)
	}
	return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic))
}
