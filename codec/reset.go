package codec

// The records by which somebody moves a group, since format version 5.
const (
	// TypeReset has a group go on elsewhere on a topic.
	TypeReset Type = 41
	// TypeFilter changes the tag filter with which a group reads a topic.
	TypeFilter Type = 42
)

// RowReset is of the cursor before, if it was reset, since format version 5.
const RowReset RowKind = 24

// NewStart is where a group goes on in a queue.
type NewStart struct {
	Queue uint16
	Next  uint64
}

// Reset gives the cursors of some queues of a subscription a new start. What was known of their messages is void, but for
// dead letters, if they are not dropped. With a start below the beginning of its queue the cursor starts at that
// beginning, and what was not settled in between waits.
type Reset struct {
	Sub      uint32
	DropDead bool
	Queues   []NewStart
}

// NewStartBytes is what one entry of Reset.Queues takes.
const NewStartBytes = 10

func (r *Reset) Append(dst []byte) []byte {
	dst = append(le.AppendUint32(dst, r.Sub), boolByte(r.DropDead))
	dst = le.AppendUint32(dst, uint32(len(r.Queues)))
	for _, q := range r.Queues {
		dst = le.AppendUint64(le.AppendUint16(dst, q.Queue), q.Next)
	}
	return dst
}

func (r *Reset) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub, r.DropDead = f.u32(), f.bool()
	r.Queues = r.Queues[:0]
	for n := f.count(NewStartBytes); n > 0; n-- {
		r.Queues = append(r.Queues, NewStart{f.u16(), f.u64()})
	}
	return f.end()
}

// Filter replaces the tag filter of a subscription by hashes of tags, in their order. None: every message passes.
type Filter struct {
	Sub    uint32
	Filter []uint64
}

func (r *Filter) Append(dst []byte) []byte {
	dst = le.AppendUint32(le.AppendUint32(dst, r.Sub), uint32(len(r.Filter)))
	for _, hash := range r.Filter {
		dst = le.AppendUint64(dst, hash)
	}
	return dst
}

func (r *Filter) Decode(b []byte) error {
	f := fields{b: b}
	r.Sub = f.u32()
	r.Filter = r.Filter[:0]
	for n := f.count(8); n > 0; n-- {
		r.Filter = append(r.Filter, f.u64())
	}
	if len(r.Filter) > MaxFilterTags {
		f.bad = true
	}
	return f.end()
}

// ResetRow is what a cursor keeps of its newest reset.
type ResetRow struct {
	Token uint64 // receipts with this token or an older one are void
	Kept  uint64 // dead letters, and copies that waited, before its start
}

func (r *ResetRow) Append(dst []byte) []byte {
	return le.AppendUint64(le.AppendUint64(dst, r.Token), r.Kept)
}

func (r *ResetRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Token, r.Kept = f.u64(), f.u64()
	return f.end()
}
