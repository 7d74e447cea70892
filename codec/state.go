package codec

// This file defines the records that change the state. Each type has these methods:
//
//	func (r *T) Append(dst []byte) []byte // appends the payload of the record
//	func (r *T) Decode(b []byte) error    // reads a payload; fields of type []byte point into b
//
// A record contains the outcome of a decision, such as a token or a deadline, and never its inputs. Applying it
// therefore needs no clock, configuration or random number. Times are in ms on the lease clock. The layouts are part of
// the on-disk format: fields are encoded in struct order, a list has a u32 count, and a short string has a u8 length.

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
type Topic struct {
	Op          Op
	ID          uint32
	Queues      uint16
	UniqueKeyMs uint32
	Name        []byte
}

func (r *Topic) Append(dst []byte) []byte {
	dst = append(dst, byte(r.Op))
	dst = le.AppendUint32(dst, r.ID)
	dst = le.AppendUint16(dst, r.Queues)
	dst = le.AppendUint32(dst, r.UniqueKeyMs)
	return appendShort(dst, r.Name)
}

func (r *Topic) Decode(b []byte) error {
	f := fields{b: b}
	r.Op, r.ID, r.Queues, r.UniqueKeyMs, r.Name = Op(f.u8()), f.u32(), f.u16(), f.u32(), f.short()
	return f.end()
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
type Retain struct {
	LogStart uint64
	Queues   []QueueBegin
}

func (r *Retain) Append(dst []byte) []byte {
	dst = le.AppendUint64(dst, r.LogStart)
	dst = le.AppendUint32(dst, uint32(len(r.Queues)))
	for _, q := range r.Queues {
		dst = le.AppendUint32(dst, q.Topic)
		dst = le.AppendUint16(dst, q.Queue)
		dst = le.AppendUint64(dst, q.Begin)
	}
	return dst
}

func (r *Retain) Decode(b []byte) error {
	f := fields{b: b}
	r.LogStart = f.u64()
	r.Queues = r.Queues[:0]
	for n := f.count(14); n > 0; n-- {
		r.Queues = append(r.Queues, QueueBegin{f.u32(), f.u16(), f.u64()})
	}
	return f.end()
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

func (u *Rules) append(dst []byte) []byte {
	dst = le.AppendUint32(dst, u.InvisibleMs)
	dst = le.AppendUint32(dst, u.MaxInvisibleMs)
	dst = le.AppendUint16(dst, u.MaxRenewals)
	dst = le.AppendUint64(dst, u.MaxTotalMs)
	dst = le.AppendUint32(dst, u.HeartbeatMs)
	dst = le.AppendUint32(dst, u.SessionTimeoutMs)
	dst = append(dst, u.BackOff)
	dst = le.AppendUint32(dst, u.BackOffMinMs)
	dst = le.AppendUint32(dst, u.BackOffMaxMs)
	dst = append(dst, u.MaxFailures, u.MaxExpiries, u.MaxSessionLosses)
	dst = le.AppendUint32(dst, u.MaxInFlight)
	return le.AppendUint64(dst, u.HoldMs)
}

func (f *fields) rules() Rules {
	return Rules{
		InvisibleMs: f.u32(), MaxInvisibleMs: f.u32(), MaxRenewals: f.u16(), MaxTotalMs: f.u64(),
		HeartbeatMs: f.u32(), SessionTimeoutMs: f.u32(),
		BackOff: f.u8(), BackOffMinMs: f.u32(), BackOffMaxMs: f.u32(),
		MaxFailures: f.u8(), MaxExpiries: f.u8(), MaxSessionLosses: f.u8(), MaxInFlight: f.u32(), HoldMs: f.u64(),
	}
}

// Group creates, changes or deletes a group. Ids are never reused.
type Group struct {
	Op    Op
	ID    uint32
	Rules Rules
	Name  []byte
}

func (r *Group) Append(dst []byte) []byte {
	dst = append(dst, byte(r.Op))
	dst = le.AppendUint32(dst, r.ID)
	dst = r.Rules.append(dst)
	return appendShort(dst, r.Name)
}

func (r *Group) Decode(b []byte) error {
	f := fields{b: b}
	r.Op, r.ID = Op(f.u8()), f.u32()
	r.Rules = f.rules()
	r.Name = f.short()
	return f.end()
}

// MaxFilterTags is the maximum number of tags in a subscription's filter.
const MaxFilterTags = 16

// Subscribe subscribes a group to a topic. Sub is the id of the subscription, which is never reused.
type Subscribe struct {
	Sub    uint32
	Group  uint32
	Topic  uint32
	Filter []uint64 // sorted tag hashes; empty accepts every message
	Starts []uint64 // start offset of each queue
}

func (r *Subscribe) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.Sub)
	dst = le.AppendUint32(dst, r.Group)
	dst = le.AppendUint32(dst, r.Topic)
	for _, list := range [...][]uint64{r.Filter, r.Starts} {
		dst = le.AppendUint32(dst, uint32(len(list)))
		for _, v := range list {
			dst = le.AppendUint64(dst, v)
		}
	}
	return dst
}

func (r *Subscribe) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub, r.Group, r.Topic = f.u32(), f.u32(), f.u32()
	r.Filter, r.Starts = r.Filter[:0], r.Starts[:0]
	for n := f.count(8); n > 0; n-- {
		r.Filter = append(r.Filter, f.u64())
	}
	for n := f.count(8); n > 0; n-- {
		r.Starts = append(r.Starts, f.u64())
	}
	if len(r.Filter) > MaxFilterTags {
		f.bad = true
	}
	return f.end()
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

func (r *Grant) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.Sub)
	dst = le.AppendUint32(dst, r.Number)
	dst = le.AppendUint64(dst, r.Session)
	dst = le.AppendUint64(dst, uint64(r.DeadlineMs))
	dst = le.AppendUint64(dst, r.PopSequence)
	dst = append(dst, r.PopSlot, boolByte(r.Lost))
	return appendGrantRuns(dst, r.Runs)
}

func (r *Grant) Decode(b []byte) error {
	f := fields{b: b}
	r.decode(&f)
	return f.end()
}

func (r *Grant) decode(f *fields) {
	r.Sub, r.Number, r.Session, r.DeadlineMs = f.u32(), f.u32(), f.u64(), f.i64()
	r.PopSequence, r.PopSlot, r.Lost = f.u64(), f.u8(), f.bool()
	r.Runs = f.grantRuns(r.Runs)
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
type Settle struct {
	Sub     uint32
	Session uint64
	Runs    []SettleRun
}

func (r *Settle) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.Sub)
	dst = le.AppendUint64(dst, r.Session)
	dst = le.AppendUint32(dst, uint32(len(r.Runs)))
	for i := range r.Runs {
		run := &r.Runs[i]
		dst = le.AppendUint16(dst, run.Queue)
		dst = append(dst, boolByte(run.Lost))
		dst = le.AppendUint32(dst, run.Count)
		dst = le.AppendUint64(dst, run.Offset)
		dst = le.AppendUint64(dst, run.Token)
	}
	return dst
}

func (r *Settle) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub, r.Session = f.u32(), f.u64()
	r.Runs = r.Runs[:0]
	for n := f.count(23); n > 0; n-- {
		r.Runs = append(r.Runs, SettleRun{Queue: f.u16(), Lost: f.bool(), Count: f.u32(), Offset: f.u64(), Token: f.u64()})
	}
	return f.end()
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
type Change struct {
	Sub     uint32
	Session uint64
	Entries []ChangeEntry
}

func (r *Change) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.Sub)
	dst = le.AppendUint64(dst, r.Session)
	dst = le.AppendUint32(dst, uint32(len(r.Entries)))
	for i := range r.Entries {
		e := &r.Entries[i]
		dst = le.AppendUint16(dst, e.Queue)
		dst = append(dst, byte(e.Kind), boolByte(e.Lost))
		dst = le.AppendUint32(dst, e.Ordinal)
		dst = le.AppendUint64(dst, e.Offset)
		dst = le.AppendUint64(dst, e.Token)
		dst = le.AppendUint64(dst, uint64(e.AtMs))
	}
	return dst
}

func (r *Change) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub, r.Session = f.u32(), f.u64()
	r.Entries = r.Entries[:0]
	for n := f.count(32); n > 0; n-- {
		r.Entries = append(r.Entries, ChangeEntry{
			Queue: f.u16(), Kind: ChangeKind(f.u8()), Lost: f.bool(), Ordinal: f.u32(),
			Offset: f.u64(), Token: f.u64(), AtMs: f.i64(),
		})
	}
	return f.end()
}

// ReleaseEntry is a lease that ends without a request from its holder. The message becomes visible again at AtMs.
type ReleaseEntry struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
	Token  uint64
	AtMs   int64
}

func appendReleases(dst []byte, list []ReleaseEntry) []byte {
	dst = le.AppendUint32(dst, uint32(len(list)))
	for i := range list {
		e := &list[i]
		dst = le.AppendUint32(dst, e.Sub)
		dst = le.AppendUint16(dst, e.Queue)
		dst = le.AppendUint64(dst, e.Offset)
		dst = le.AppendUint64(dst, e.Token)
		dst = le.AppendUint64(dst, uint64(e.AtMs))
	}
	return dst
}

func decodeReleases(f *fields, list []ReleaseEntry) []ReleaseEntry {
	list = list[:0]
	for n := f.count(30); n > 0; n-- {
		list = append(list, ReleaseEntry{Sub: f.u32(), Queue: f.u16(), Offset: f.u64(), Token: f.u64(), AtMs: f.i64()})
	}
	return list
}

// Expire ends leases whose deadline has passed.
type Expire struct {
	Entries []ReleaseEntry
}

func (r *Expire) Append(dst []byte) []byte { return appendReleases(dst, r.Entries) }

func (r *Expire) Decode(b []byte) error {
	f := fields{b: b}
	r.Entries = decodeReleases(&f, r.Entries)
	return f.end()
}

// Unreadable skips a message whose stored bytes are damaged. Its lease ends without counting as an attempt.
type Unreadable struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
	Token  uint64
}

func (r *Unreadable) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.Sub)
	dst = le.AppendUint16(dst, r.Queue)
	dst = le.AppendUint64(dst, r.Offset)
	return le.AppendUint64(dst, r.Token)
}

func (r *Unreadable) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub, r.Queue, r.Offset, r.Token = f.u32(), f.u16(), f.u64(), f.u64()
	return f.end()
}

// SessionStart starts a session. Session is both its id and its generation: epoch << 32 | a counter.
type SessionStart struct {
	Session    uint64
	Group      uint32
	Nonce      [16]byte
	ConsumerID []byte
	ClientInfo []byte
}

func (r *SessionStart) Append(dst []byte) []byte {
	dst = le.AppendUint64(dst, r.Session)
	dst = le.AppendUint32(dst, r.Group)
	dst = append(dst, r.Nonce[:]...)
	dst = appendShort(dst, r.ConsumerID)
	return appendShort(dst, r.ClientInfo)
}

func (r *SessionStart) Decode(b []byte) error {
	f := fields{b: b}
	r.Session, r.Group = f.u64(), f.u32()
	copy(r.Nonce[:], f.take(16))
	r.ConsumerID, r.ClientInfo = f.short(), f.short()
	return f.end()
}

// EndCause says why a session ended. The numbers are those of protocol.Reason.
type EndCause uint8

const (
	EndExpired EndCause = 5
	EndFenced  EndCause = 6
	EndLeft    EndCause = 7
)

// SessionEnd atomically ends a session and releases all its leases.
type SessionEnd struct {
	Session  uint64
	Cause    EndCause
	Releases []ReleaseEntry
}

func (r *SessionEnd) Append(dst []byte) []byte {
	dst = le.AppendUint64(dst, r.Session)
	dst = append(dst, byte(r.Cause))
	return appendReleases(dst, r.Releases)
}

func (r *SessionEnd) Decode(b []byte) error {
	f := fields{b: b}
	r.Session, r.Cause = f.u64(), EndCause(f.u8())
	r.Releases = decodeReleases(&f, r.Releases)
	return f.end()
}

func boolByte(b bool) byte {
	if b {
		return 1
	}
	return 0
}
