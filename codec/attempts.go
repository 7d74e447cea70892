package codec

// Records of messages that fail. They stand only in log segments of format version 3: see mmaplog.Log.Version.
const (
	// TypeAttempts says how attempts at messages ended, and why. It follows the record that ended them.
	TypeAttempts Type = 53
	// TypeHistory has all that is kept of the attempts of one message, so that the records that had it can go.
	TypeHistory Type = 54
	// TypeCheckpoint keeps what the holder of a message wants the next one to know.
	TypeCheckpoint Type = 55
	// TypeRetry gives dead letters out again.
	TypeRetry Type = 56
	// TypeDiscard ends messages that nobody will get any more.
	TypeDiscard Type = 57
	// TypePublished says that dead letters were copied to the topic of dead letters of their group.
	TypePublished Type = 58
)

// DeadAtMs in place of the time at which a message is visible again says that it is a dead letter. It stands in CHANGE,
// EXPIRE and SESSION_END records of format version 3.
const DeadAtMs int64 = -1

// AttemptEnd says how an attempt ended.
type AttemptEnd uint8

const (
	AttemptFailed   AttemptEnd = 1 // its handler said so
	AttemptRejected AttemptEnd = 2 // its handler said that it is in vain to try again
	AttemptExpired  AttemptEnd = 3 // its lease ended by time
	AttemptLost     AttemptEnd = 4 // its session was lost
	AttemptTooLate  AttemptEnd = 5 // it did not begin: the message was not worth it any more
	AttemptTaken    AttemptEnd = 6 // somebody released its lease, or the broker: its holder was stalled
)

const (
	// MaxAttempts is how many attempts of a message are kept: the newest.
	MaxAttempts = 16
	// MaxCheckpointBytes is the longest checkpoint.
	MaxCheckpointBytes = 1024
)

// Attempted is one message of an Attempts record.
type Attempted struct {
	Sub    uint32
	Queue  uint16
	Number uint16 // 1: the first attempt
	RanMs  uint32 // how long the lease has run
	Offset uint64
	Token  uint64
	Before uint64 // position of the record of the attempt before; 0: nothing is kept of one
}

// AttemptedBytes is the length of one.
const AttemptedBytes = 36

// Attempts says how attempts of one consumer ended.
type Attempts struct {
	End      AttemptEnd
	Print    uint64 // fingerprint of the error: equal for errors that differ in numbers and names only. 0: there is none
	Session  uint64
	Consumer []byte
	Error    []byte
	Messages []Attempted
}

func (r *Attempts) Append(dst []byte) []byte {
	dst = le.AppendUint64(append(dst, byte(r.End)), r.Print)
	dst = le.AppendUint64(dst, r.Session)
	dst = appendShort(appendShort(dst, r.Consumer), r.Error)
	dst = le.AppendUint32(dst, uint32(len(r.Messages)))
	for i := range r.Messages {
		m := &r.Messages[i]
		dst = le.AppendUint32(dst, m.Sub)
		dst = le.AppendUint16(dst, m.Queue)
		dst = le.AppendUint16(dst, m.Number)
		dst = le.AppendUint32(dst, m.RanMs)
		dst = le.AppendUint64(dst, m.Offset)
		dst = le.AppendUint64(dst, m.Token)
		dst = le.AppendUint64(dst, m.Before)
	}
	return dst
}

func (r *Attempts) Decode(b []byte) error {
	f := fields{b: b}
	r.End, r.Print, r.Session = AttemptEnd(f.u8()), f.u64(), f.u64()
	r.Consumer, r.Error = f.short(), f.short()
	r.Messages = r.Messages[:0]
	for n := f.count(AttemptedBytes); n > 0; n-- {
		r.Messages = append(r.Messages, Attempted{f.u32(), f.u16(), f.u16(), f.u32(), f.u64(), f.u64(), f.u64()})
	}
	return f.end()
}

// Attempt is one attempt at a message.
type Attempt struct {
	End      AttemptEnd
	Number   uint16 // 1: the first attempt
	RanMs    uint32
	EndedMs  int64 // delay clock, ms since 1970
	Print    uint64
	Session  uint64
	Token    uint64
	Consumer []byte
	Error    []byte
}

const leastAttemptBytes = 41

// History is what is kept of the attempts and of the checkpoint of one message. It counts only if the newest attempt
// and the checkpoint are still those of the records at these positions.
type History struct {
	Sub          uint32
	Queue        uint16
	Offset       uint64
	Newest       uint64
	CheckpointAt uint64
	Checkpoint   Long
	Attempts     []Attempt // newest first, MaxAttempts at most
}

func (r *History) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.Sub)
	dst = le.AppendUint16(dst, r.Queue)
	dst = le.AppendUint64(dst, r.Offset)
	dst = le.AppendUint64(dst, r.Newest)
	dst = le.AppendUint64(dst, r.CheckpointAt)
	dst = appendLong(dst, r.Checkpoint)
	dst = le.AppendUint32(dst, uint32(len(r.Attempts)))
	for i := range r.Attempts {
		a := &r.Attempts[i]
		dst = le.AppendUint16(append(dst, byte(a.End)), a.Number)
		dst = le.AppendUint32(dst, a.RanMs)
		dst = le.AppendUint64(dst, uint64(a.EndedMs))
		dst = le.AppendUint64(dst, a.Print)
		dst = le.AppendUint64(dst, a.Session)
		dst = le.AppendUint64(dst, a.Token)
		dst = appendShort(appendShort(dst, a.Consumer), a.Error)
	}
	return dst
}

func (r *History) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub, r.Queue, r.Offset, r.Newest, r.CheckpointAt = f.u32(), f.u16(), f.u64(), f.u64(), f.u64()
	r.Checkpoint = f.long()
	r.Attempts = r.Attempts[:0]
	for n := f.count(leastAttemptBytes); n > 0; n-- {
		r.Attempts = append(r.Attempts, Attempt{
			AttemptEnd(f.u8()), f.u16(), f.u32(), f.i64(), f.u64(), f.u64(), f.u64(), f.short(), f.short(),
		})
	}
	return f.end()
}

// Checkpoint is what the holder of a message leaves to the next one, in place of what was there. Empty: nothing.
type Checkpoint struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
	Token  uint64
	Data   Long // MaxCheckpointBytes at most
}

func (r *Checkpoint) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.Sub)
	dst = le.AppendUint16(dst, r.Queue)
	dst = le.AppendUint64(dst, r.Offset)
	dst = le.AppendUint64(dst, r.Token)
	return appendLong(dst, r.Data)
}

func (r *Checkpoint) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub, r.Queue, r.Offset, r.Token = f.u32(), f.u16(), f.u64(), f.u64()
	r.Data = f.long()
	return f.end()
}

// HeldMessage is a message of a subscription. Token is that of its newest grant, 0 if there was none.
type HeldMessage struct {
	Queue  uint16
	Offset uint64
	Token  uint64
}

// HeldMessageBytes is the length of one.
const HeldMessageBytes = 18

func appendHeld(dst []byte, list []HeldMessage) []byte {
	dst = le.AppendUint32(dst, uint32(len(list)))
	for i := range list {
		m := &list[i]
		dst = le.AppendUint16(dst, m.Queue)
		dst = le.AppendUint64(dst, m.Offset)
		dst = le.AppendUint64(dst, m.Token)
	}
	return dst
}

func (f *fields) held(list []HeldMessage) []HeldMessage {
	list = list[:0]
	for n := f.count(HeldMessageBytes); n > 0; n-- {
		list = append(list, HeldMessage{f.u16(), f.u64(), f.u64()})
	}
	return list
}

// Retry has dead letters of a subscription given out again, as if nobody had begun with them.
type Retry struct {
	Sub      uint32
	Messages []HeldMessage
}

func (r *Retry) Append(dst []byte) []byte {
	return appendHeld(le.AppendUint32(dst, r.Sub), r.Messages)
}

func (r *Retry) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub = f.u32()
	r.Messages = f.held(r.Messages)
	return f.end()
}

// DiscardCause says why messages are given to nobody any more.
type DiscardCause uint8

const (
	DiscardDropped   DiscardCause = 1 // dead letters that somebody has dropped
	DiscardTooOld    DiscardCause = 2 // dead letters that were kept for as long as their group says
	DiscardCancelled DiscardCause = 3 // messages that somebody has cancelled
)

// Discard ends messages of a subscription, whether they are dead letters, wait, are leased or come next.
type Discard struct {
	Sub      uint32
	Cause    DiscardCause
	Messages []HeldMessage
}

func (r *Discard) Append(dst []byte) []byte {
	return appendHeld(append(le.AppendUint32(dst, r.Sub), byte(r.Cause)), r.Messages)
}

func (r *Discard) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub, r.Cause = f.u32(), DiscardCause(f.u8())
	r.Messages = f.held(r.Messages)
	return f.end()
}

// Published says that copies of dead letters of a subscription were sent to the topic of dead letters of its group.
type Published struct {
	Sub      uint32
	Messages []HeldMessage
}

func (r *Published) Append(dst []byte) []byte {
	return appendHeld(le.AppendUint32(dst, r.Sub), r.Messages)
}

func (r *Published) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub = f.u32()
	r.Messages = f.held(r.Messages)
	return f.end()
}

// Note is where the log has what is kept of a message that was tried.
type Note struct {
	Offset     uint64
	Newest     uint64 // position of the record of the newest attempt; 0: there is none
	Oldest     uint64 // position of the first record that Newest leads to
	Checkpoint uint64 // position of the record that has the checkpoint; 0: there is none
	Print      uint64 // of the newest attempt
}

// MaxNotesRow is the most notes of one NotesRow.
const MaxNotesRow = 1600

// NotesRow has notes of one queue of a subscription.
type NotesRow struct {
	Sub   uint32
	Queue uint16
	Notes []Note
}

func (r *NotesRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.Sub)
	dst = le.AppendUint16(dst, r.Queue)
	dst = le.AppendUint32(dst, uint32(len(r.Notes)))
	for i := range r.Notes {
		for _, v := range [...]uint64{r.Notes[i].Offset, r.Notes[i].Newest, r.Notes[i].Oldest, r.Notes[i].Checkpoint, r.Notes[i].Print} {
			dst = le.AppendUint64(dst, v)
		}
	}
	return dst
}

func (r *NotesRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub, r.Queue = f.u32(), f.u16()
	r.Notes = r.Notes[:0]
	for n := f.count(40); n > 0; n-- {
		r.Notes = append(r.Notes, Note{f.u64(), f.u64(), f.u64(), f.u64(), f.u64()})
	}
	return f.end()
}
