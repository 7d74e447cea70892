package codec

// This file defines the records that change the state. Each type has these methods:
//
//	func (r *T) Append(dst []byte) []byte // appends the payload of the record
//	func (r *T) Decode(b []byte) error    // reads a payload; fields of type []byte point into b
//
// A record contains the outcome of a decision, such as a token or a deadline, and never its inputs. Applying it
// therefore needs no clock, configuration or random number. Times are in ms on the lease clock. The layouts are part of
// the on-disk format: fields are encoded in struct order, a list has a u32 count, and a short string has a u8 length.
//
// The methods of a type with a wire:record directive are generated; see protocol/internal/bodygen. The other types are
// irregular, and their methods are written by hand.

//go:generate go run ../protocol/internal/bodygen

// Op is the operation that a record performs on a topic, a group or another named object.
type Op uint8

const (
	OpCreate Op = 1
	OpUpdate Op = 2
	OpDelete Op = 3
	// OpPurge deletes all messages of a topic. Its groups lose their state for the topic and restart at its end.
	OpPurge Op = 4
)

// Topic creates, changes, purges or deletes a topic. Ids are never reused. UniqueKeyMs is how long a message holds its
// unique key.
//
//wire:record
type Topic struct {
	Op          Op
	ID          uint32
	Queues      uint16
	UniqueKeyMs uint32
	Name        []byte
}

// QueueBegin is the lowest offset that a queue still stores.
type QueueBegin struct {
	Topic uint32
	Queue uint16
	Begin uint64
}

// Retain removes the messages of each listed queue below its new beginning, except those that have a copy at or after
// LogStart. Groups drop the removed messages that they have not finished. After this record, the log below LogStart is
// not needed.
//
//wire:record
type Retain struct {
	LogStart uint64
	Queues   []QueueBegin
}

// Rules holds the rules of a group as format version 1 stores them. protocol.GroupRules describes the fields.
type Rules struct {
	InvisibleMs      uint32
	MaxInvisibleMs   uint32
	MaxRenewals      uint16
	MaxTotalMs       uint64
	HeartbeatMs      uint32
	SessionTimeoutMs uint32
	BackOff          uint8
	BackOffMinMs     uint32
	BackOffMaxMs     uint32
	MaxFailures      uint8
	MaxExpiries      uint8
	MaxSessionLosses uint8
	MaxInFlight      uint32
	HoldMs           uint64
}

// Group creates, changes or deletes a group. Ids are never reused.
//
//wire:record
type Group struct {
	Op    Op
	ID    uint32
	Rules Rules
	Name  []byte
}

// MaxFilterTags is the maximum number of tags in a subscription's filter.
const MaxFilterTags = 16

// Subscribe subscribes a group to a topic. Sub is the id of the subscription, which is never reused.
//
//wire:record Sub Group Topic Filter:max=MaxFilterTags Starts
type Subscribe struct {
	Sub    uint32
	Group  uint32
	Topic  uint32
	Filter []uint64 // sorted tag hashes; empty accepts every message
	Starts []uint64 // start offset of each queue
}

// RunKind says what a GRANT does with a run of offsets.
type RunKind uint8

const (
	RunNew     RunKind = 0 // first deliveries; the cursor moves past them
	RunAgain   RunKind = 1 // redeliveries of requeued messages
	RunSkipped RunKind = 2 // messages that the filter rejects; the cursor moves past them
	RunKnown   RunKind = 3 // already tracked through the receipt of a grant that a crash lost; the cursor moves on

	// RunReclaimed returns messages to the consumer that held them in a session that has ended, even if their back-off
	// is not over.
	RunReclaimed RunKind = 4

	// RunDropped holds messages that retention has removed although their offsets are not below the beginning of the
	// queue. They were delayed, and got their offsets among much newer messages. The cursor moves past them, and those
	// that were requeued are dropped.
	RunDropped RunKind = 5
	// RunFiltered holds requeued messages that are skipped because the filter has changed. It needs format version 5.
	RunFiltered RunKind = 7
)

// Passes reports whether the cursor moves past every offset in a run of this kind. Such a run must begin at the cursor.
func (k RunKind) Passes() bool { return k == RunNew || k == RunSkipped || k == RunKnown }

// GrantRun is a run of Count consecutive offsets in one queue, starting at Offset.
type GrantRun struct {
	Queue  uint16
	Kind   RunKind
	Count  uint32
	Offset uint64
}

// Grant leases messages to a session and advances cursors. All its messages have the same fencing token, which is the
// record's epoch << 32 | Number.
//
//wire:record
type Grant struct {
	Sub         uint32
	Number      uint32
	Session     uint64
	DeadlineMs  int64
	PopSequence uint64
	PopSlot     uint8
	Lost        bool // the pop reported that the answer to the previous pop was lost
	Runs        []GrantRun
}

// SettleRun is a run of Count consecutive offsets in one queue, starting at Offset, that were acked with the same
// token. Lost means that a crash lost the grant with that token, and that this record also stands for the grant.
type SettleRun struct {
	Queue  uint16
	Lost   bool
	Count  uint32
	Offset uint64
	Token  uint64
}

// Settle acks messages of a subscription.
//
//wire:record
type Settle struct {
	Sub     uint32
	Session uint64
	Runs    []SettleRun
}

// ChangeKind says what a CHANGE record does to a lease.
type ChangeKind uint8

const (
	ChangeRenewed   ChangeKind = 0 // moves the deadline later; counts as a renewal
	ChangeShortened ChangeKind = 1 // moves the deadline earlier, or keeps it
	ChangeReleased  ChangeKind = 2 // releases the message until AtMs; counts against no limit
	ChangeFailed    ChangeKind = 3 // releases the message after a failed attempt
	ChangePostponed ChangeKind = 4 // releases the message because the holder wants to handle it later
	// ChangeTaken ends a lease without a request from its holder. Either the broker withdraws it before the holder has
	// learned of it, or an operator releases it. It has no ordinal.
	ChangeTaken ChangeKind = 5
	// ChangeUnseen undoes a grant that no handler has started. It has an ordinal only if the holder requested it. It
	// exists since format version 2.
	ChangeUnseen ChangeKind = 6
	// ChangeRejected makes the message a dead letter at once, because its holder reports that a retry would be
	// pointless. It needs format version 3.
	ChangeRejected ChangeKind = 7
	// ChangeTooLate makes the message a dead letter because it missed its start deadline. The broker decides this
	// before any handler starts. It has no ordinal, and needs format version 3.
	ChangeTooLate ChangeKind = 8
	// ChangeExtended moves the deadline later at the request of an operator. It does not count as a renewal, has no
	// ordinal, and needs format version 3.
	ChangeExtended ChangeKind = 9
	// ChangeFitted sets the lease to the length that its message requests, before the holder has learned of the lease.
	// It has no ordinal, and needs format version 5.
	ChangeFitted ChangeKind = 10
	// ChangeStalled revokes a lease whose holder makes no progress, and counts as an expiry. It has no ordinal, and
	// needs format version 6.
	ChangeStalled ChangeKind = 11
	// ChangeSuspended releases a job until the step that it awaits can continue, and at most until AtMs. The grant does
	// not count as an attempt. It needs format version 11.
	ChangeSuspended ChangeKind = 12
	// ChangeLost ends a lease and counts a session loss, although the session lives. It has an ordinal only if the
	// holder requested a release. It needs format version 14.
	ChangeLost ChangeKind = 13
	// ChangeProgressed clears the session losses of a leased message. It has no ordinal and no time, and needs
	// format version 14.
	ChangeProgressed ChangeKind = 14
	// ChangeExcused ends the lease of an absent holder as ABANDON does, but counts no loss. The holder can still ack or
	// reclaim the message. It has no ordinal, and needs format version 14.
	ChangeExcused ChangeKind = 15
	// ChangeStillRetrying is like ChangeSuspended, for a job of which a step awaits its retry. The job is retrying until
	// AtMs, but no failure is counted. It needs format version 16.
	ChangeStillRetrying ChangeKind = 16
)

// ChangeEntry is a change to one lease. AtMs is the new deadline or, if the lease ends, the time at which the message
// becomes visible again.
type ChangeEntry struct {
	Queue   uint16
	Kind    ChangeKind
	Lost    bool
	Ordinal uint32
	Offset  uint64
	Token   uint64
	AtMs    int64
}

// Change renews or releases leases of one session.
//
//wire:record
type Change struct {
	Sub     uint32
	Session uint64
	Entries []ChangeEntry
}

// ReleaseEntry is a lease that ends without a request from its holder. The message becomes visible again at AtMs.
type ReleaseEntry struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
	Token  uint64
	AtMs   int64
}

// Expire ends leases whose deadline has passed.
//
//wire:record
type Expire struct {
	Entries []ReleaseEntry
}

// Unreadable skips a message whose stored bytes are damaged. Its lease ends without counting as an attempt.
//
//wire:record
type Unreadable struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
	Token  uint64
}

// SessionStart starts a session. Session is both its id and its generation: epoch << 32 | a counter.
//
//wire:record
type SessionStart struct {
	Session    uint64
	Group      uint32
	Nonce      [16]byte
	ConsumerID []byte
	ClientInfo []byte
}

// EndCause says why a session ended. The numbers are those of protocol.Reason.
type EndCause uint8

const (
	EndExpired EndCause = 5
	EndFenced  EndCause = 6
	EndLeft    EndCause = 7
)

// SessionEnd atomically ends a session and releases all its leases.
//
//wire:record
type SessionEnd struct {
	Session  uint64
	Cause    EndCause
	Releases []ReleaseEntry
}

func boolByte(b bool) byte {
	if b {
		return 1
	}
	return 0
}
