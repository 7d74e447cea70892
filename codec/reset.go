package codec

// Records with which an operator changes what a group reads. They need format version 5.
const (
	// TypeReset moves a group's cursors on a topic.
	TypeReset Type = 41
	// TypeFilter changes the tag filter with which a group reads a topic.
	TypeFilter Type = 42
)

// RowReset is the ResetRow of the preceding cursor, if that cursor was ever reset. It needs format version 5.
const RowReset RowKind = 24

// NewStart is the offset at which a group continues in a queue.
type NewStart struct {
	Queue uint16
	Next  uint64
}

// Reset moves the cursors of some queues of a subscription. The subscription forgets the state of their messages, but
// keeps the dead letters unless DropDead is set. If a new start is below the beginning of its queue, the cursor starts
// at the beginning, and the unfinished copies in between become ready.
type Reset struct {
	Sub      uint32
	DropDead bool
	Queues   []NewStart
	// KeepCancelled keeps the cancelled messages at or above the new starts cancelled. It needs format version 9.
	KeepCancelled bool
	// KeepSuspended keeps the open jobs that have waited for a step, or that a parent awaits. It needs format version 12.
	KeepSuspended bool
}

// NewStartBytes is the encoded size of a NewStart.
const NewStartBytes = 10

func (r *Reset) Append(dst []byte) []byte {
	dst = append(le.AppendUint32(dst, r.Sub), boolByte(r.DropDead)|boolByte(r.KeepCancelled)<<1|boolByte(r.KeepSuspended)<<2)
	dst = le.AppendUint32(dst, uint32(len(r.Queues)))
	for _, q := range r.Queues {
		dst = le.AppendUint64(le.AppendUint16(dst, q.Queue), q.Next)
	}
	return dst
}

func (r *Reset) Decode(b []byte) error {
	f := fields{b: b}
	sub, flags := f.u32(), f.u8()
	r.Sub, r.DropDead, r.KeepCancelled, r.KeepSuspended = sub, flags&1 != 0, flags&2 != 0, flags&4 != 0
	r.Queues = r.Queues[:0]
	for n := f.count(NewStartBytes); n > 0; n-- {
		r.Queues = append(r.Queues, NewStart{f.u16(), f.u64()})
	}
	f.bad = f.bad || flags > 7
	return f.end()
}

// Filter replaces the tag filter of a subscription with a sorted list of tag hashes. An empty list accepts every
// message.
//
//wire:record Sub Filter:max=MaxFilterTags
type Filter struct {
	Sub    uint32
	Filter []uint64
}

// ResetRow holds what a cursor remembers about its latest reset.
//
//wire:record
type ResetRow struct {
	Token uint64 // receipts with this token or a lower one are invalid
	Kept  uint64 // number of dead letters and ready copies below the new start that the reset kept
}
