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
type StateRow struct {
	LogStart    uint64 // the log below this position may have been deleted
	NextTopic   uint32
	NextGroup   uint32
	NextSub     uint32
	LastSession uint64
}

func (r *StateRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(dst, r.LogStart)
	dst = le.AppendUint32(dst, r.NextTopic)
	dst = le.AppendUint32(dst, r.NextGroup)
	dst = le.AppendUint32(dst, r.NextSub)
	return le.AppendUint64(dst, r.LastSession)
}

func (r *StateRow) Decode(b []byte) error {
	f := fields{b: b}
	r.LogStart, r.NextTopic, r.NextGroup, r.NextSub, r.LastSession = f.u64(), f.u32(), f.u32(), f.u32(), f.u64()
	return f.end()
}

// EpochRow describes one epoch. Start is the position of its EPOCH record, and Number is its highest known GRANT
// number.
type EpochRow struct {
	Epoch  uint32
	Number uint32
	Start  uint64
}

func (r *EpochRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.Epoch)
	dst = le.AppendUint32(dst, r.Number)
	return le.AppendUint64(dst, r.Start)
}

func (r *EpochRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Epoch, r.Number, r.Start = f.u32(), f.u32(), f.u64()
	return f.end()
}

// QueueRange is the range [Begin, Next) of the offsets that a queue stores.
type QueueRange struct{ Begin, Next uint64 }

// TopicRow is one topic.
type TopicRow struct {
	ID          uint32
	UniqueKeyMs uint32
	Name        []byte
	Queues      []QueueRange
}

func (r *TopicRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.ID)
	dst = le.AppendUint32(dst, r.UniqueKeyMs)
	dst = appendShort(dst, r.Name)
	dst = le.AppendUint32(dst, uint32(len(r.Queues)))
	for _, q := range r.Queues {
		dst = le.AppendUint64(dst, q.Begin)
		dst = le.AppendUint64(dst, q.Next)
	}
	return dst
}

func (r *TopicRow) Decode(b []byte) error {
	f := fields{b: b}
	r.ID, r.UniqueKeyMs, r.Name = f.u32(), f.u32(), f.short()
	r.Queues = r.Queues[:0]
	for n := f.count(16); n > 0; n-- {
		r.Queues = append(r.Queues, QueueRange{f.u64(), f.u64()})
	}
	return f.end()
}

// CopyRow locates the newest copy of a message that was copied forward.
type CopyRow struct {
	Topic     uint32
	Queue     uint16
	Offset    uint64
	Position  uint64
	Size      uint32
	TagHash   uint64
	OrderHash uint64
}

func (r *CopyRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.Topic)
	dst = le.AppendUint16(dst, r.Queue)
	dst = le.AppendUint64(dst, r.Offset)
	dst = le.AppendUint64(dst, r.Position)
	dst = le.AppendUint32(dst, r.Size)
	dst = le.AppendUint64(dst, r.TagHash)
	return le.AppendUint64(dst, r.OrderHash)
}

func (r *CopyRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Topic, r.Queue, r.Offset, r.Position, r.Size = f.u32(), f.u16(), f.u64(), f.u64(), f.u32()
	r.TagHash, r.OrderHash = f.u64(), f.u64()
	return f.end()
}

// GroupRow is one group, in format version 1. IdleMs is the record time (Header.WallMs) at which the group was created,
// its last session ended, or its dead letters were retried, whichever is latest. It is 0 while the group has a session.
type GroupRow struct {
	ID      uint32
	Version uint64
	IdleMs  int64
	Rules   Rules
	Name    []byte
}

func (r *GroupRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.ID)
	dst = le.AppendUint64(dst, r.Version)
	dst = le.AppendUint64(dst, uint64(r.IdleMs))
	dst = r.Rules.append(dst)
	return appendShort(dst, r.Name)
}

func (r *GroupRow) Decode(b []byte) error {
	f := fields{b: b}
	r.ID, r.Version, r.IdleMs = f.u32(), f.u64(), f.i64()
	r.Rules = f.rules()
	r.Name = f.short()
	return f.end()
}

// FormerTopicRow names a deleted topic that a group was bound to.
type FormerTopicRow struct {
	Group uint32
	Name  []byte
}

// Append adds the row to dst.
func (r *FormerTopicRow) Append(dst []byte) []byte {
	return appendShort(le.AppendUint32(dst, r.Group), r.Name)
}

// Decode reads a row, and returns an error if it is malformed.
func (r *FormerTopicRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Group, r.Name = f.u32(), f.short()
	return f.end()
}

// SessionRow is one session, which is either live or has ended and is still remembered.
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

func (r *SessionRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(dst, r.ID)
	dst = le.AppendUint32(dst, r.Group)
	dst = append(dst, boolByte(r.Ended), byte(r.Cause))
	dst = le.AppendUint64(dst, uint64(r.EndedMs))
	dst = append(dst, r.Nonce[:]...)
	dst = le.AppendUint32(dst, r.HeartbeatMs)
	dst = le.AppendUint32(dst, r.TimeoutMs)
	dst = appendShort(dst, r.ConsumerID)
	return appendShort(dst, r.ClientInfo)
}

func (r *SessionRow) Decode(b []byte) error {
	f := fields{b: b}
	r.ID, r.Group, r.Ended, r.Cause, r.EndedMs = f.u64(), f.u32(), f.bool(), EndCause(f.u8()), f.i64()
	copy(r.Nonce[:], f.take(16))
	r.HeartbeatMs, r.TimeoutMs = f.u32(), f.u32()
	r.ConsumerID, r.ClientInfo = f.short(), f.short()
	return f.end()
}

// SubscriptionRow is one subscription. HorizonMs is the time of the newest tombstone that was evicted, or -1 if none
// was.
type SubscriptionRow struct {
	Sub       uint32
	Group     uint32
	Topic     uint32
	HorizonMs int64
	Filter    []uint64
}

func (r *SubscriptionRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.Sub)
	dst = le.AppendUint32(dst, r.Group)
	dst = le.AppendUint32(dst, r.Topic)
	dst = le.AppendUint64(dst, uint64(r.HorizonMs))
	dst = le.AppendUint32(dst, uint32(len(r.Filter)))
	for _, v := range r.Filter {
		dst = le.AppendUint64(dst, v)
	}
	return dst
}

func (r *SubscriptionRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub, r.Group, r.Topic, r.HorizonMs = f.u32(), f.u32(), f.u32(), f.i64()
	r.Filter = r.Filter[:0]
	for n := f.count(8); n > 0; n-- {
		r.Filter = append(r.Filter, f.u64())
	}
	if len(r.Filter) > MaxFilterTags {
		f.bad = true
	}
	return f.end()
}

// CursorRow is the position of a subscription in one queue, and counts the outcomes of the messages below it. Settled
// counts the finished ones.
type CursorRow struct {
	Queue      uint16
	Start      uint64
	Next       uint64
	Settled    uint64
	Skipped    uint64
	Unreadable uint64
	Dropped    uint64
}

func (r *CursorRow) Append(dst []byte) []byte {
	dst = le.AppendUint16(dst, r.Queue)
	for _, v := range [...]uint64{r.Start, r.Next, r.Settled, r.Skipped, r.Unreadable, r.Dropped} {
		dst = le.AppendUint64(dst, v)
	}
	return dst
}

func (r *CursorRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Queue = f.u16()
	r.Start, r.Next, r.Settled, r.Skipped, r.Unreadable, r.Dropped = f.u64(), f.u64(), f.u64(), f.u64(), f.u64(), f.u64()
	return f.end()
}

// MessageRow is one message that a subscription tracks individually. Package lease defines the values of State and
// Ending. Session is the holder of the lease, or 0 if there is none.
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

func (r *MessageRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(dst, r.Offset)
	dst = le.AppendUint64(dst, r.Token)
	dst = le.AppendUint64(dst, uint64(r.AtMs))
	dst = le.AppendUint64(dst, uint64(r.SinceMs))
	dst = le.AppendUint64(dst, r.Session)
	dst = le.AppendUint16(dst, r.Attempts)
	dst = le.AppendUint16(dst, r.Ordinal)
	dst = le.AppendUint16(dst, r.Renewals)
	return append(dst, r.Failures, r.Expiries, r.Losses, r.State, r.Ending)
}

func (r *MessageRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Offset, r.Token, r.AtMs, r.SinceMs, r.Session = f.u64(), f.u64(), f.i64(), f.i64(), f.u64()
	r.Attempts, r.Ordinal, r.Renewals = f.u16(), f.u16(), f.u16()
	r.Failures, r.Expiries, r.Losses, r.State, r.Ending = f.u8(), f.u8(), f.u8(), f.u8(), f.u8()
	return f.end()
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
type MemoryRow struct {
	Messages []QueueOffset
}

func (r *MemoryRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, uint32(len(r.Messages)))
	for _, m := range r.Messages {
		dst = le.AppendUint16(dst, m.Queue)
		dst = le.AppendUint64(dst, m.Offset)
	}
	return dst
}

func (r *MemoryRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Messages = r.Messages[:0]
	for n := f.count(10); n > 0; n-- {
		r.Messages = append(r.Messages, QueueOffset{f.u16(), f.u64()})
	}
	return f.end()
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
type SettledRow struct {
	Messages []SettledMessage
}

func (r *SettledRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, uint32(len(r.Messages)))
	for i := range r.Messages {
		m := &r.Messages[i]
		dst = le.AppendUint16(dst, m.Queue)
		dst = le.AppendUint64(dst, m.Offset)
		dst = le.AppendUint64(dst, m.Token)
		dst = le.AppendUint64(dst, uint64(m.SinceMs))
		dst = append(dst, boolByte(m.Lost))
	}
	return dst
}

func (r *SettledRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Messages = r.Messages[:0]
	for n := f.count(27); n > 0; n-- {
		r.Messages = append(r.Messages, SettledMessage{f.u16(), f.u64(), f.u64(), f.i64(), f.bool()})
	}
	return f.end()
}

// UnseenGrants is the number of grants of a message that do not count as attempts, because no handler saw them.
type UnseenGrants struct {
	Offset uint64
	Grants uint16
}

// UnseenRow lists at most MaxMemoryRow messages of a cursor that have unseen grants.
type UnseenRow struct {
	Messages []UnseenGrants
}

func (r *UnseenRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, uint32(len(r.Messages)))
	for _, m := range r.Messages {
		dst = le.AppendUint64(dst, m.Offset)
		dst = le.AppendUint16(dst, m.Grants)
	}
	return dst
}

func (r *UnseenRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Messages = r.Messages[:0]
	for n := f.count(10); n > 0; n-- {
		r.Messages = append(r.Messages, UnseenGrants{f.u64(), f.u16()})
	}
	return f.end()
}

// PopMarkRow describes the newest pop in one of a session's pop slots that received messages.
type PopMarkRow struct {
	Session  uint64
	Slot     uint8
	Sequence uint64
	Token    uint64
	Sub      uint32
}

func (r *PopMarkRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(dst, r.Session)
	dst = append(dst, r.Slot)
	dst = le.AppendUint64(dst, r.Sequence)
	dst = le.AppendUint64(dst, r.Token)
	return le.AppendUint32(dst, r.Sub)
}

func (r *PopMarkRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Session, r.Slot, r.Sequence, r.Token, r.Sub = f.u64(), f.u8(), f.u64(), f.u64(), f.u32()
	return f.end()
}
