package codec

// This file defines the rows of a snapshot, which holds the broker's state below one log position
// (docs/reference/file-formats.md). Rows have Append and Decode methods and are encoded like state records (state.go).
// A row is at most MaxRowBytes long.
//
// Rows contain no memory slots or list links, because a snapshot outlives the process that wrote it. They refer to
// sessions, topics and subscriptions by id.

// RowKind identifies the kind of a row. The numbers are part of the on-disk format and are never reused.
type RowKind uint8

const (
	RowState        RowKind = 1 // the global counters; appears once, as the first row
	RowEpoch        RowKind = 2 // oldest first
	RowTopic        RowKind = 3
	RowCopy         RowKind = 4 // a message that was copied forward in the log
	RowGroup        RowKind = 5
	RowSession      RowKind = 6 // ended sessions come first, in the order in which they ended
	RowSubscription RowKind = 7
	RowCursor       RowKind = 8  // belongs to the preceding subscription; in queue order
	RowMessage      RowKind = 9  // belongs to the preceding cursor; in offset order
	RowMemory       RowKind = 10 // tombstones of the preceding subscription, oldest first; only format version 1
	RowPopMark      RowKind = 11
	RowReady        RowKind = 12 // messages of the preceding cursor that were released without a delay, in that order
	RowUnseen       RowKind = 13 // belongs to the preceding cursor; since format version 2
	RowWallClock    RowKind = 14 // follows RowState; since format version 2
	RowGroupRules   RowKind = 15 // replaces RowGroup; since format version 2
	RowSettled      RowKind = 16 // tombstones of the preceding subscription; replaces RowMemory since format version 2
	RowNotes        RowKind = 17 // follows all subscriptions; since format version 3
	RowUsers        RowKind = 18 // precedes all users; this kind and the next two exist since format version 4
	RowUser         RowKind = 19
	RowSessionOwner RowKind = 20 // follows all sessions
	RowTopicRules   RowKind = 21 // follows all topics; since format version 5
	RowShortened    RowKind = 22 // leases of the preceding cursor that their holders shortened; since format version 5
	RowFormerTopic  RowKind = 29 // follows the sessions; since format version 11

	// Rows of the deduplication table, in the order in which they are written (rows_dedup.go).
	RowProducer   RowKind = 32
	RowSequences  RowKind = 33
	RowUniqueKey  RowKind = 34
	RowSingleSend RowKind = 35 // since format version 2
	RowUniqueJob  RowKind = 65 // since format version 7

	// Rows of delayed messages, in the order in which they are written (rows_delay.go).
	RowDelay          RowKind = 48
	RowPending        RowKind = 49
	RowDelayedSegment RowKind = 50
	RowLate           RowKind = 51
	RowFireMark       RowKind = 52
	RowDelayedTopic   RowKind = 53
)

// MaxRowBytes is the maximum length of a row.
const MaxRowBytes = 1<<16 - 1

// StateRow holds the global counters of the state.
//
//wire:record
type StateRow struct {
	LogStart    uint64 // the log below this position may have been deleted
	NextTopic   uint32
	NextGroup   uint32
	NextSub     uint32
	LastSession uint64
}

// EpochRow describes one epoch. Start is the position of its EPOCH record, and Number is its highest known GRANT
// number.
//
//wire:record
type EpochRow struct {
	Epoch  uint32
	Number uint32
	Start  uint64
}

// QueueRange is the range [Begin, Next) of the offsets that a queue stores.
type QueueRange struct{ Begin, Next uint64 }

// TopicRow is one topic.
//
//wire:record
type TopicRow struct {
	ID          uint32
	UniqueKeyMs uint32
	Name        []byte
	Queues      []QueueRange
}

// CopyRow locates the newest copy of a message that was copied forward.
//
//wire:record
type CopyRow struct {
	Topic     uint32
	Queue     uint16
	Offset    uint64
	Position  uint64
	Size      uint32
	TagHash   uint64
	OrderHash uint64
}

// GroupRow is one group, in format version 1. IdleMs is the record time (Header.WallMs) at which the group was created,
// its last session ended, or its dead letters were retried, whichever is latest. It is 0 while the group has a session.
//
//wire:record
type GroupRow struct {
	ID      uint32
	Version uint64
	IdleMs  int64
	Rules   Rules
	Name    []byte
}

// FormerTopicRow names a deleted topic that a group was bound to.
//
//wire:record
type FormerTopicRow struct {
	Group uint32
	Name  []byte
}

// SessionRow is one session, which is either live or has ended and is still remembered.
//
//wire:record
type SessionRow struct {
	ID          uint64
	Group       uint32
	Ended       bool
	Cause       EndCause
	EndedMs     int64
	Nonce       [16]byte
	HeartbeatMs uint32
	TimeoutMs   uint32
	ConsumerID  []byte
	ClientInfo  []byte
}

// SubscriptionRow is one subscription. HorizonMs is the time of the newest tombstone that was evicted, or -1 if none
// was.
//
//wire:record Sub Group Topic HorizonMs Filter:max=MaxFilterTags
type SubscriptionRow struct {
	Sub       uint32
	Group     uint32
	Topic     uint32
	HorizonMs int64
	Filter    []uint64
}

// CursorRow is the position of a subscription in one queue, and counts the outcomes of the messages below it. Settled
// counts the finished ones.
//
//wire:record
type CursorRow struct {
	Queue      uint16
	Start      uint64
	Next       uint64
	Settled    uint64
	Skipped    uint64
	Unreadable uint64
	Dropped    uint64
}

// MessageRow is one message that a subscription tracks individually. Package lease defines the values of State and
// Ending. Session is the holder of the lease, or 0 if there is none.
//
//wire:record
type MessageRow struct {
	Offset   uint64
	Token    uint64
	AtMs     int64
	SinceMs  int64
	Session  uint64
	Attempts uint16
	Ordinal  uint16
	Renewals uint16
	Failures uint8
	Expiries uint8
	Losses   uint8
	State    uint8
	Ending   uint8
}

// QueueOffset identifies a message within a topic.
type QueueOffset struct {
	Queue  uint16
	Offset uint64
}

// MaxMemoryRow is the maximum number of messages in a MemoryRow.
const MaxMemoryRow = 4096

// MemoryRow is a part of a list of messages. With the kind RowMemory, it lists a subscription's tombstones, oldest
// first, each of which also has a MessageRow. Rows of the kinds RowReady and RowShortened have the same layout.
//
//wire:record
type MemoryRow struct {
	Messages []QueueOffset
}

// SettledMessage is a tombstone: what is kept of a finished message so that the broker can still answer its receipts.
type SettledMessage struct {
	Queue   uint16
	Offset  uint64
	Token   uint64 // token of the newest grant
	SinceMs int64  // lease clock when the message was finished
	Lost    bool   // the message was damaged or removed, and no receipt acked it
}

// MaxSettledRow is the maximum number of messages in a SettledRow.
const MaxSettledRow = 2048

// SettledRow is a part of the list of a subscription's tombstones, oldest first.
//
//wire:record
type SettledRow struct {
	Messages []SettledMessage
}

// UnseenGrants is the number of grants of a message that do not count as attempts, because no handler saw them.
type UnseenGrants struct {
	Offset uint64
	Grants uint16
}

// UnseenRow lists at most MaxMemoryRow messages of a cursor that have unseen grants.
//
//wire:record
type UnseenRow struct {
	Messages []UnseenGrants
}

// PopMarkRow describes the newest pop in one of a session's pop slots that received messages.
//
//wire:record
type PopMarkRow struct {
	Session  uint64
	Slot     uint8
	Sequence uint64
	Token    uint64
	Sub      uint32
}
