package codec

// This file defines the snapshot rows of delayed messages. Their layouts are part of the on-disk format: fields are
// encoded in struct order.

// DelayRow holds the global counters of delayed messages. It appears once, before their other rows.
type DelayRow struct {
	Next     uint64 // number of the next delayed message
	LastFire uint64 // position of the newest FIRE record, or 0
	// DurationFrom and CalendarFrom are due times in seconds since 1970, one for each DelayKind. The FireMarkRows are
	// complete from that second on.
	DurationFrom int64
	CalendarFrom int64
}

func (r *DelayRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(dst, r.Next)
	dst = le.AppendUint64(dst, r.LastFire)
	dst = le.AppendUint64(dst, uint64(r.DurationFrom))
	return le.AppendUint64(dst, uint64(r.CalendarFrom))
}

func (r *DelayRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Next, r.LastFire, r.DurationFrom, r.CalendarFrom = f.u64(), f.u64(), f.i64(), f.i64()
	return f.end()
}

// PendingRow lists the pending message numbers in the range [First, First+PendingNumbers). First is a multiple of
// PendingNumbers, and the rows are sorted by it.
type PendingRow struct {
	First uint64
	At    []uint16 // each number minus First, ascending
}

// PendingNumbers is the size of the range of numbers that a PendingRow covers.
const PendingNumbers = 2048

func (r *PendingRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(dst, r.First)
	dst = le.AppendUint32(dst, uint32(len(r.At)))
	for _, at := range r.At {
		dst = le.AppendUint16(dst, at)
	}
	return dst
}

func (r *PendingRow) Decode(b []byte) error {
	f := fields{b: b}
	r.First = f.u64()
	r.At = r.At[:0]
	for n := f.count(2); n > 0; n-- {
		r.At = append(r.At, f.u16())
	}
	return f.end()
}

// DelayedSegmentRow counts the pending messages whose records are in one log segment, and their bytes.
type DelayedSegmentRow struct {
	Segment  uint64 // position at which the segment begins
	Messages uint64
	Bytes    uint64
}

func (r *DelayedSegmentRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(dst, r.Segment)
	dst = le.AppendUint64(dst, r.Messages)
	return le.AppendUint64(dst, r.Bytes)
}

func (r *DelayedSegmentRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Segment, r.Messages, r.Bytes = f.u64(), f.u64(), f.u64()
	return f.end()
}

// LateRow records that a queue has received messages whose DELAYED records are in an older segment than their FIRE
// record. All of them have offsets below End, and the last one was fired at FiredMs.
type LateRow struct {
	Segment uint64 // position at which the older segment begins
	Topic   uint32
	Queue   uint16
	End     uint64
	FiredMs int64 // Header.WallMs of the FIRE record
}

func (r *LateRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(dst, r.Segment)
	dst = le.AppendUint32(dst, r.Topic)
	dst = le.AppendUint16(dst, r.Queue)
	dst = le.AppendUint64(dst, r.End)
	return le.AppendUint64(dst, uint64(r.FiredMs))
}

func (r *LateRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Segment, r.Topic, r.Queue, r.End, r.FiredMs = f.u64(), f.u32(), f.u16(), f.u64(), f.i64()
	return f.end()
}

// FireMarkRow locates the oldest and the newest FIRE record that delivered messages due in one particular second. The
// rows are sorted by Last.
type FireMarkRow struct {
	Kind   DelayKind
	Second int64  // since 1970
	First  uint64 // log position, like Last
	Last   uint64
}

func (r *FireMarkRow) Append(dst []byte) []byte {
	dst = append(dst, byte(r.Kind))
	dst = le.AppendUint64(dst, uint64(r.Second))
	dst = le.AppendUint64(dst, r.First)
	return le.AppendUint64(dst, r.Last)
}

func (r *FireMarkRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Kind, r.Second, r.First, r.Last = DelayKind(f.u8()), f.i64(), f.u64(), f.u64()
	return f.end()
}

// DelayedTopicRow counts the pending delayed messages of one topic.
type DelayedTopicRow struct {
	Topic   uint32
	Pending uint64
	Emptied uint64 // a purge has dropped the pending messages whose records are below this position
}

func (r *DelayedTopicRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.Topic)
	dst = le.AppendUint64(dst, r.Pending)
	return le.AppendUint64(dst, r.Emptied)
}

func (r *DelayedTopicRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Topic, r.Pending, r.Emptied = f.u32(), f.u64(), f.u64()
	return f.end()
}
