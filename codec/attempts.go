package codec

// Records about failed attempts and dead letters. They exist since format version 3.
const (
	// TypeAttempts records how and why attempts ended. It follows the record that ended them.
	TypeAttempts Type = 53
	// TypeHistory gathers the stored attempts of one message, so that their original records can be deleted.
	TypeHistory Type = 54
	// TypeCheckpoint stores the data that the holder of a message leaves for the next holder.
	TypeCheckpoint Type = 55
	// TypeRetry makes dead letters ready again.
	TypeRetry Type = 56
	// TypeDiscard finishes messages so that they are never delivered again.
	TypeDiscard Type = 57
	// TypePublished records that dead letters were copied to their group's dead-letter topic.
	TypePublished Type = 58
)

// DeadAtMs replaces the time at which a message becomes visible again, and makes the message a dead letter. It appears
// in CHANGE, EXPIRE, ABANDON and SESSION_END records, from format version 3 on.
const DeadAtMs int64 = -1

// AttemptEnd says how an attempt ended.
type AttemptEnd uint8

const (
	AttemptFailed   AttemptEnd = 1 // the handler reported a failure
	AttemptRejected AttemptEnd = 2 // the handler reported that a retry would be pointless
	AttemptExpired  AttemptEnd = 3 // the lease expired
	AttemptLost     AttemptEnd = 4 // the holder's session was lost
	AttemptTooLate  AttemptEnd = 5 // the message missed its start deadline, so the attempt never began
	AttemptTaken    AttemptEnd = 6 // an operator released the lease, or the broker revoked it from a stalled holder
)

const (
	// MaxAttempts is the number of attempts that are kept for a message. Older ones are forgotten.
	MaxAttempts = 16
	// MaxCheckpointBytes is the maximum length of a checkpoint.
	MaxCheckpointBytes = 1024
)

// Attempted is one message of an Attempts record.
type Attempted struct {
	Sub    uint32
	Queue  uint16
	Number uint16 // 1 for the first attempt
	RanMs  uint32 // duration of the lease
	Offset uint64
	Token  uint64
	Before uint64 // position of the record with the previous attempt, or 0 if none is kept
}

// AttemptedBytes is the encoded size of an Attempted.
const AttemptedBytes = 36

// Attempts records attempts of one consumer that ended in the same way.
type Attempts struct {
	End AttemptEnd
	// Print is the fingerprint of Error, or 0 if there is none. Errors that differ only in numbers and names have the
	// same fingerprint.
	Print    uint64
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

// Attempt is one attempt in the History of a message.
type Attempt struct {
	End      AttemptEnd
	Number   uint16 // 1 for the first attempt
	RanMs    uint32
	EndedMs  int64 // delay clock, ms since 1970
	Print    uint64
	Session  uint64
	Token    uint64
	Consumer []byte
	Error    []byte
}

const minAttemptBytes = 41

// History holds the stored attempts and the checkpoint of one message. It takes effect only if the message's newest
// attempt is still the record at Newest, and its checkpoint is still the record at CheckpointAt.
type History struct {
	Sub          uint32
	Queue        uint16
	Offset       uint64
	Newest       uint64
	CheckpointAt uint64
	Checkpoint   Long
	Attempts     []Attempt // newest first; at most MaxAttempts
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
	for n := f.count(minAttemptBytes); n > 0; n-- {
		r.Attempts = append(r.Attempts, Attempt{
			AttemptEnd(f.u8()), f.u16(), f.u32(), f.i64(), f.u64(), f.u64(), f.u64(), f.short(), f.short(),
		})
	}
	return f.end()
}

// Checkpoint holds the data that the holder of a message leaves for the next holder. It replaces the previous
// checkpoint, and empty Data removes it.
type Checkpoint struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
	Token  uint64
	Data   Long // at most MaxCheckpointBytes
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

// HeldMessage identifies a message of a subscription, which need not be leased. Token is the fencing token of its
// newest grant, or 0 if it has had none.
type HeldMessage struct {
	Queue  uint16
	Offset uint64
	Token  uint64
}

// HeldMessageBytes is the encoded size of a HeldMessage.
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

// Retry makes dead letters of a subscription ready again, and resets their counters.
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

// DiscardCause says why messages are discarded.
type DiscardCause uint8

const (
	DiscardDropped   DiscardCause = 1 // an operator dropped the dead letters
	DiscardTooOld    DiscardCause = 2 // the dead letters reached their group's maximum age
	DiscardCancelled DiscardCause = 3 // a client cancelled the messages
)

// Discard finishes messages of a subscription without an ack. They may be dead letters, leased, waiting for a delivery,
// or not yet reached by the cursor.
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

// Published records that dead letters of a subscription were copied to their group's dead-letter topic.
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

// Note locates the attempt history and the checkpoint of a message in the log.
type Note struct {
	Offset     uint64
	Newest     uint64 // position of the record with the newest attempt, or 0
	Oldest     uint64 // position of the oldest record in the chain that starts at Newest
	Checkpoint uint64 // position of the record with the checkpoint, or 0
	Print      uint64 // error fingerprint of the newest attempt
}

// MaxNotesRow is the maximum number of notes in a NotesRow.
const MaxNotesRow = 1600

// NotesRow holds notes for one queue of a subscription.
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
