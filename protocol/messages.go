package protocol

// Every body type has these methods:
//
//	func (m *T) Append(dst []byte) []byte // appends the encoding of m to dst
//	func (m *T) Decode(b []byte) error    // decodes b, which must be exactly one body
//
// Decode reuses the slices that m already has. Decoded byte slices point into b, and are valid only as long as b is.
// Decode keeps a string field that already has the decoded value, so decoding similar requests into the same variable
// allocates nothing. Durations are in milliseconds.
//
// A wire:layout directive lists the fields of a type in wire order. protocol/internal/bodygen explains the directives, and
// generates the methods from them. The bodies without a directive are irregular, and their methods are written by hand.

//go:generate go run ./internal/bodygen

// HelloRequest is the first frame of every connection.
type HelloRequest struct {
	MinVersion, MaxVersion uint8
	Features               uint64 // the features that the client knows
	Auth                   []byte // must be empty; anything else gets UNSUPPORTED
	ClientInfo             string

	// ClientID is a random value that all connections of one client share, and Connection numbers them from 1. The
	// broker closes the client's older connection, and answers when no request of that connection can take effect any
	// more. Both need FeatureSupersede, so a client sends them in a second HELLO. If Connection is 0, neither is sent.
	ClientID, Connection uint64
}

// HelloAnswer reports the features and the limits of the connection.
//
//wire:layout "HELLO answer" Version Features Epoch CreditBytes MaxFrameBytes MaxBodyBytes BrokerID
//wire:layout ClientPort:placeholder Site:placeholder Shard:optional
type HelloAnswer struct {
	Version       uint8
	Features      uint64 // the features that both sides have
	BrokerID      string
	Epoch         uint32 // increases with every start of the broker
	CreditBytes   uint32 // limit on unanswered request bytes, with headers; one frame is always allowed
	MaxFrameBytes uint32
	MaxBodyBytes  uint32

	// ClientPort is the client's TCP port as the broker sees it, or 0 if that is unknown. If the client's socket has another
	// port, a proxy lies between them. It needs FeatureWills.
	ClientPort uint16

	// Site grows when a standby is promoted. Of two brokers with the same BrokerID, the one with the lower Site
	// has been replaced. 0 means that the broker cannot tell. It needs FeatureSites.
	Site uint32

	// Shard is the name of the shard that the broker serves, or "" if it has none. It needs FeatureShard.
	Shard string
}

// RegisterRequest opens a session. With FlagCreate, the broker creates the group if it is missing.
//
//wire:layout "REGISTER request" Nonce Previous ReclaimMs Group:name ConsumerID ClientInfo:text
//wire:layout Receipts:max=MaxReclaimReceipts,as=Receipt Provisional:optional
type RegisterRequest struct {
	Group      string
	ConsumerID string // a later registration with the same id fences this session
	ClientInfo string
	Nonce      [NonceBytes]byte // a retry with the same nonce gets the same session
	// Previous is the ended session that this one replaces, or 0. If it is set and another session with the same
	// consumer id is live, that session is not fenced, and this request gets SESSION_FENCED.
	Previous uint64
	// Receipts are those of leases that ended with an earlier session. Each message that has not been delivered again
	// since is leased to the new session for ReclaimMs, or for the group's default if that is 0.
	Receipts  [][]byte
	ReclaimMs uint32
	// Provisional makes a group that the request creates provisional, and lets a provisional group stay so. Any other
	// registration makes the group an ordinary one. It needs version 3 of the protocol.
	Provisional bool
}

// RegisterAnswer describes the new session.
type RegisterAnswer struct {
	Session      uint64
	Generation   uint64 // increases with every registration of the same consumer id
	HeartbeatMs  uint32 // interval at which the client must send heartbeats
	TimeoutMs    uint32 // the session ends after this time without a heartbeat
	GroupVersion uint64 // increases whenever a session of the group starts or ends
	InvisibleMs  uint32 // the group's default lease length
	// MaxInvisibleMs is the longest lease that a pop or a renewal may request.
	MaxInvisibleMs uint32
	Reclaimed      []Reclaimed // one result for each receipt of the request, in order
	// MaxInFlight is the maximum number of leases that the group may have in one queue. It is 0 without
	// FeatureInFlight.
	MaxInFlight uint32
	// ByKey reports whether the group has ordering or limits by key. Consumers of such a group prefetch little, because
	// a prefetched message would occupy its key.
	ByKey KeyUse
}

// Reclaimed is the result for one receipt of a REGISTER. If Status is OK, the message is leased to the new session, and
// the other fields describe the new lease.
type Reclaimed struct {
	Status       Status
	Reason       Reason
	Token        uint64 // if Status is not OK, the newest known fencing token, or 0
	AgoMs        uint64 // time since the event that Reason names; 0 if unknown
	Attempt      uint32
	RemainingMs  uint32
	RenewalsLeft uint16
	BudgetMs     uint32
	Receipt      []byte
}

// HeartbeatRequest keeps a session alive.
//
//wire:layout "HEARTBEAT request" Session GroupVersion Timestamp Held ProgressMs
//wire:layout CloseGraceMs:placeholder Will:placeholder Leaving:optional
type HeartbeatRequest struct {
	Session      uint64
	GroupVersion uint64 // the newest version that the client has seen
	Held         uint32 // number of messages that the client holds
	ProgressMs   uint32 // time since the newest progress on any of them; 0 if there are none
	Timestamp    uint64 // any value; the answer echoes it
	// CloseGraceMs ends the session this long after the connection that carried this heartbeat is closed, unless the
	// broker hears from the session in the meantime. If it is 0, closing the connection does not end the session. It
	// needs FeatureCloseGrace.
	CloseGraceMs uint32
	// Will makes the close grace depend on the connection's will. Without a will, a closed connection does not end the
	// session, and a will that proves a death ends it at once. It needs FeatureWills and a close grace.
	Will bool
	// Leaving says that the client is shutting down. If the session then ends without an UNREGISTER, its jobs count no
	// session loss. The latest heartbeat decides. It needs FeatureLeaving.
	Leaving bool
}

// HeartbeatAnswer is the body of a heartbeat's answer with the status OK.
//
//wire:layout "HEARTBEAT answer" GroupVersion Timestamp LeasesLost Draining StalledMs:placeholder LeaseClockMs:placeholder
//wire:layout HasStandby:optional
type HeartbeatAnswer struct {
	GroupVersion uint64
	LeasesLost   uint32 // leases of this session that have expired since it began or the broker started
	Draining     bool   // the broker is shutting down gracefully
	Timestamp    uint64
	// StalledMs is the time without progress after which the client reports a handler with REPORT_STALLED. 0 means
	// never. It is sent only with FeatureStalledHandlers.
	StalledMs uint32
	// LeaseClockMs is the broker's lease clock when it read the request, or up to LeaseClockErrorMs less. 0 means that it
	// is unknown. It is sent only with FeatureLeaseClock, and is comparable only within one connection.
	LeaseClockMs uint64
	// HasStandby says that another site may take over while this broker is down. It is sent only with FeatureStandbys.
	HasStandby bool
}

// LeaseClockErrorMs is how far HeartbeatAnswer.LeaseClockMs can be behind the lease clock.
const LeaseClockErrorMs = 500

// UnregisterRequest ends a session and releases its leases.
//
//wire:layout "UNREGISTER request" Session
type UnregisterRequest struct {
	Session uint64
}

// SendRequest carries messages for one topic, each encoded by codec.Message.Append. With FlagCreate, the broker creates
// the topic if it is missing. Since BlocksVersion, an element of Messages may also be a block; see codec.SendEntries.
//
//wire:layout "SEND request" Queue ProducerID Sequence Topic:name Messages:long,max=MaxSendEntries,as=Message
type SendRequest struct {
	Topic      string
	Queue      int32  // AnyQueue routes by order key or key, and the rest of the batch to one queue in rotation
	ProducerID uint64 // must be 0; the producer id for deduplication is in each message
	// Sequence should be 0 without FeatureAnswered; each message carries its own sequence number. With that feature, the
	// producer of the first message declares that it will not send any number up to and including Sequence again.
	Sequence uint64
	Messages [][]byte
}

// AnyQueue in SendRequest.Queue leaves the choice to the broker.
const AnyQueue int32 = -1

// AnyQueueInKeyOrder in SendRequest.Queue is like AnyQueue. If the broker refuses a valid message, it also refuses the
// request's later messages with the same order key. It needs FeatureKeyOrder. SendRequest.Validate
// checks a request on a connection without features, and therefore refuses this value.
const AnyQueueInKeyOrder int32 = -2

// SendResult is the outcome of one message.
type SendResult struct {
	Status    Status
	Queue     uint16
	Offset    uint64
	MessageID [16]byte // u32 epoch, u32 zero and u64 serial; see codec.MessageID
	Handle    uint64   // for RECALL; 0 if the message is not delayed
}

// SendAnswer has a result for each message, in order.
type SendAnswer struct {
	Results []SendResult
	// Refusal explains, as text for the user, why the first message with LIMIT_EXCEEDED, UNSUPPORTED or STORE_FULL was
	// refused. It is empty if there is no such message, or without FeatureRefusal.
	Refusal string
	// Duplicates are the indexes in Results, in ascending order, of the messages that were not stored because the topic
	// already knew their unique key (FeatureDuplicates).
	Duplicates []uint32
	// Shards is the broker's list of shards, if a message may have the cause SendWrongShard. The Queue of such a result is
	// the index of the right shard in this list (FeatureShardList).
	Shards []string
	// KeyQueues is the number of queues over which the topic spreads keys. It is 0 unless the request had a block with a
	// key or an order key, which needs BlocksVersion.
	KeyQueues uint16
}

// The values of PopRequest.Start, which select where a new subscription starts. A group's first POP on a topic creates
// the subscription.
const (
	StartEarliest uint8 = 0 // unless GroupRules.From names another start
	StartLatest   uint8 = 1
	StartTime     uint8 = 2 // at PopRequest.StartTimeMs
)

// PopRequest leases messages to a session. With FlagCreate, the broker creates the topic if it is missing.
//
//wire:layout "POP request" Session Sequence StartTimeMs GroupVersion MaxBytes InvisibleMs AwaitMs Max Slot PreviousLost
//wire:layout Start Topic:name FilterTags:max=MaxFilterTags,as=Tag Prefetch:placeholder Blocks:optional
type PopRequest struct {
	Session      uint64
	Topic        string
	FilterTags   []string // tags to deliver, or empty for all; the group's first pop sets its filter
	Max          uint16   // limit on the number of messages, 1 to MaxPopMessages
	MaxBytes     uint32   // limit on the total size of the records; 0 means MaxPopBytes
	InvisibleMs  uint32   // lease length; 0 means the group's default
	AwaitMs      uint32
	Slot         uint8 // 0 to MaxPopSlot; see FeatureSessionCredit
	PreviousLost bool
	Sequence     uint64 // counts from 1 in each slot; 0 means that the pop has no id
	Start        uint8
	StartTimeMs  uint64
	GroupVersion uint64
	// Prefetch is how many of the Max messages would wait for a handler. The client must start or release those within
	// MaxPrefetchWaitMs. The field needs version 2.
	Prefetch uint16
	// Blocks lets the answer have whole blocks. The field needs BlocksVersion.
	Blocks bool
}

// BlocksBytes returns how many bytes at the end of the body an older version lacks because of Blocks.
func (m *PopRequest) BlocksBytes() int {
	switch {
	case !m.Blocks:
		return 0
	case m.Prefetch == 0:
		return 2 + 1
	}
	return 1
}

// MaxPrefetchWaitMs is how long a client may keep a prefetched message of a group with key rules before it starts or
// releases it.
const MaxPrefetchWaitMs = 80

// LeaseRow is one message of a POP answer.
type LeaseRow struct {
	RecordOffset  uint32 // offset of the log record in PopAnswer.Records; see codec.ReadRecord
	RecordLength  uint32
	Token         uint64 // fencing token
	Attempt       uint32 // 1 for the first attempt
	RemainingMs   uint32 // time until the lease ends
	RenewalsLeft  uint16 // or UnlimitedRenewals
	Failures      uint8
	Expiries      uint8
	SessionLosses uint8
	Steps         StepFlags
	BudgetMs      uint32 // total time by which the lease can still be extended
	Receipt       []byte // ReceiptBytes long
	Checkpoint    []byte
}

// UnlimitedRenewals in a RenewalsLeft field means that the number of renewals is not limited.
const UnlimitedRenewals uint16 = 0xffff

// UnlimitedBudget in a BudgetMs field means that only the length of each renewal is limited, or that the remaining time
// is too large for the field.
const UnlimitedBudget uint32 = 1<<32 - 1

// PopAnswer contains leases and the log records of their messages. With the status EMPTY, it has no rows.
type PopAnswer struct {
	Leased  uint64 // the group's leased messages in this topic, including those in the answer
	Waiting uint64 // messages that are waiting after a failed or postponed attempt
	Rows    []LeaseRow
	Records []byte
	Members []RunMember // only with FeatureRuns: further messages, each of which follows its row
}

// AckEntry acks one message.
//
//wire:layout Duplicate Receipt
type AckEntry struct {
	Receipt   []byte
	Duplicate bool // the handler found that the work was already done; the broker counts these
}

// AckRequest acks messages, which makes them done.
//
//wire:layout "ACK request" Session Entries:max=MaxAckEntries
type AckRequest struct {
	Session uint64
	Entries []AckEntry
}

// SettleResult is the outcome of one entry of ACK or CHANGE_INVISIBLE.
type SettleResult struct {
	Status       Status
	Reason       Reason
	RenewalsLeft uint16
	RemainingMs  uint32 // time until the lease ends, or until a released message is ready
	BudgetMs     uint32
	AgoMs        uint64 // time since the event that Reason names; 0 if unknown
	Token        uint64 // the newest known fencing token, or 0
}

// AckAnswer has a result for each entry, in order. If the request has abbreviated a receipt (FeatureRuns), there may be
// fewer, and the last one also applies to the remaining entries.
type AckAnswer struct {
	Results []SettleResult
}

// Cause is the reason for a change of a lease's invisible time.
type Cause uint8

const (
	CauseRenew     Cause = 0 // extend (or shorten) the lease
	CauseFailed    Cause = 1 // release after a failed attempt, which counts and starts the group's back-off
	CausePostponed Cause = 2 // release until InvisibleMs has passed; counts against no limit
	// CauseUnseen releases a message that no handler has started. The delivery does not count as an attempt, and the
	// message keeps its place in the order. InvisibleMs must be 0. It needs FeatureUnseen.
	CauseUnseen Cause = 3
	// CauseReject makes the message a dead letter at once, because a retry would be pointless. InvisibleMs must be 0.
	// It needs FeatureReject.
	CauseReject Cause = 4
	// CauseSuspended releases the job until the step that it awaits can continue. The attempt does not count, and
	// InvisibleMs must be 0. It needs FeatureSteps.
	CauseSuspended Cause = 5
)

// ChangeEntry changes the invisible time of one lease. CauseRenew with an InvisibleMs of 0 releases the message and
// makes it ready at once.
type ChangeEntry struct {
	Receipt     []byte
	Ordinal     uint32 // numbers the changes of a lease from 1; a retry uses the same ordinal
	Cause       Cause
	InvisibleMs uint32 // counted from now; with CauseFailed, it overrides the group's back-off unless it is 0
	Checkpoint  []byte // stored as by CHECKPOINT; empty keeps the current checkpoint
	Reason      string // the error of a failed attempt, which is stored with the message, or why it is postponed
}

// ChangeInvisibleRequest renews or releases leases.
type ChangeInvisibleRequest struct {
	Session uint64
	Entries []ChangeEntry
}

// ChangeInvisibleAnswer has a result for each entry, in order.
type ChangeInvisibleAnswer struct {
	Results []SettleResult
}

// DelayRef identifies a delayed message by the handle and the id that SEND returned.
//
//wire:layout Handle MessageID
type DelayRef struct {
	Handle    uint64
	MessageID [16]byte
}

// RecallRequest withdraws delayed messages that are not due yet.
//
//wire:layout "RECALL request" Topic:name Entries:max=MaxRecallEntries
type RecallRequest struct {
	Topic   string
	Entries []DelayRef
}

// RescheduleEntry gives a delayed message a new due time.
//
//wire:layout Handle MessageID Calendar DeliverAt
type RescheduleEntry struct {
	Handle    uint64
	MessageID [16]byte
	Calendar  bool   // DeliverAt is in ms since 1970; otherwise it is a delay in ms from now
	DeliverAt uint64 // at most MaxDelayMs ahead; a time in the past makes the message due at once
}

// RescheduleRequest changes the due times of delayed messages.
//
//wire:layout "RESCHEDULE request" Topic:name Entries:max=MaxRecallEntries
type RescheduleRequest struct {
	Topic   string
	Entries []RescheduleEntry
}

// DelayResult is the outcome of one entry of RECALL or RESCHEDULE. With ALREADY_DELIVERED, the message became visible
// in Queue at Offset, at the time AtMs. After a successful RESCHEDULE, Handle is the new handle and AtMs is the new due
// time. AtMs is in ms since 1970.
//
//wire:layout Status Queue Offset AtMs Handle
type DelayResult struct {
	Status Status
	Queue  uint16
	Offset uint64
	AtMs   uint64
	Handle uint64
}

// DelayAnswer has a result for each entry of RECALL or RESCHEDULE, in order.
//
//wire:layout "answer to RECALL or RESCHEDULE" Results:max=MaxRecallEntries
type DelayAnswer struct {
	Results []DelayResult
}

// ListDelayedRequest asks for a page of a topic's delayed messages, sorted by due time.
//
//wire:layout "LIST_DELAYED request" FromMs Max Topic:name Behind:optional
type ListDelayedRequest struct {
	Topic  string
	FromMs uint64 // earliest due time, in ms since 1970
	Max    uint16 // 1 to MaxListDelayed
	// Behind continues the list after the previous page. Set it to that page's Next, and FromMs to the DueMs of its
	// last row. If it is 0, the list begins at FromMs. It needs FeatureListPages.
	Behind uint64
}

// DelayedRow is one delayed message.
//
//wire:layout Handle MessageID Calendar DueMs BornMs Queue Bytes Key
type DelayedRow struct {
	Handle    uint64
	MessageID [16]byte
	Calendar  bool   // due by the wall clock; otherwise by the delay clock, which ignores clock steps
	DueMs     uint64 // ms since 1970
	BornMs    uint64 // when it was sent
	Queue     uint16
	Bytes     uint32 // size of its log record
	Key       string // truncated if it is long
}

// ListDelayedAnswer is a page of delayed messages, sorted by DueMs.
//
//wire:layout "LIST_DELAYED answer" Pending Rows:max=MaxListDelayed Next:placeholder Tags:optional,as=Tag UniqueKeys:optional,as=UniqueKey
type ListDelayedAnswer struct {
	Pending uint64 // total number of delayed messages in the topic
	Rows    []DelayedRow
	// Next is the ListDelayedRequest.Behind for the next page. It is 0 on the last page, and without FeatureListPages.
	Next uint64
	Tags []string // the tag of each row; only with FeatureTasks
	// UniqueKeys has the unique key of each row. It needs FeatureTasks and FeatureDelayedKeys.
	UniqueKeys []string
}

// PeekRequest reads messages without leasing them.
//
//wire:layout "PEEK request" Offset Queue Max Topic:name
type PeekRequest struct {
	Topic  string
	Queue  uint16
	Offset uint64 // if the message was already deleted, reading starts at the oldest stored one
	Max    uint16 // 1 to MaxPeekMessages
}

// RecordRange locates one log record in the Records of an answer.
type RecordRange struct {
	Offset, Length uint32
}

// PeekAnswer contains log records and the range of offsets that the queue stores.
type PeekAnswer struct {
	Begin, End uint64 // offsets of the oldest stored message and of the next new one
	Rows       []RecordRange
	Records    []byte
}

// ErrorBody is the body of every answer with a status other than OK and EMPTY, and of GOODBYE.
//
//wire:layout "error body" Reason Detail Message:medium,text
type ErrorBody struct {
	Message string // text for the user
	Reason  Reason
	Detail  uint64 // the limit or the expected number that Message mentions, if any
}

// SessionEnded is the body of the SESSION_ENDED push.
//
//wire:layout "SESSION_ENDED push" Session Reason
type SessionEnded struct {
	Session uint64
	Reason  Reason
}
