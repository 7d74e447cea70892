package codec

import "fmt"

// DelayedAssignedBytes is the length of the assigned fields of a DELAYED record.
//
// A delayed message is stored as one DELAYED record. It has a queue from the start, but gets an offset only when it is
// due. A FIRE record assigns that offset, whose index entry then points to the DELAYED record. A RECALL record
// withdraws a message that is not due yet. A message that is copied forward or rescheduled gets a new DELAYED record.
//
// The assigned fields follow the header, and are part of the on-disk format:
//
//	 64  u32  topic id
//	 68  u16  queue
//	 70  u8   kind of due time: 0 the delay clock, 1 the wall clock
//	 71  u8   1 if the message was sent with Message.Replace and this is its first record; otherwise 0
//	 72  u64  number, which identifies the pending message: epoch << 32 | a count of DELAYED records from 1
//	 80  u64  hash of the tag
//	 88  u32  epoch of the message id
//	 92  u32  with 1 at 71, the size of the replaced record; otherwise 0
//	 96  u64  serial of the message id
//	104  i64  due time in ms since 1970, on the clock that the kind selects
//	112  u64  the number that this record replaces and ends, or 0
//	120  u64  the position of the replaced record, or 0
//
// The payload is the same as in a MESSAGE record.
const DelayedAssignedBytes = 64

// DelayKind selects the clock on which the due time of a message is measured.
type DelayKind uint8

const (
	// DelayDuration selects the delay clock, which advances with elapsed time and ignores steps of the wall clock.
	DelayDuration DelayKind = 0
	// DelayCalendar selects the wall clock.
	DelayCalendar DelayKind = 1
)

// DelayedPlace holds the assigned fields of a DELAYED record. DelayedAssignedBytes describes them.
type DelayedPlace struct {
	Topic    uint32
	Queue    uint16
	Kind     DelayKind
	Number   uint64
	TagHash  uint64
	ID       MessageID
	DueMs    int64
	Replaces uint64
	From     uint64

	// ByKey marks a new message that takes over its unique key. Replaces is then the key's earlier message, if that was
	// still delayed, and FromSize is the size of its record in bytes. Both fields need format version 13.
	ByKey    bool
	FromSize uint32
}

// IsCopy reports whether the record continues a message that was rescheduled or copied forward.
func (p *DelayedPlace) IsCopy() bool { return p.Replaces != 0 && !p.ByKey }

// Put writes p into b[:DelayedAssignedBytes].
func (p *DelayedPlace) Put(b []byte) {
	_ = b[DelayedAssignedBytes-1]
	le.PutUint32(b, p.Topic)
	le.PutUint16(b[4:], p.Queue)
	b[6], b[7] = byte(p.Kind), boolByte(p.ByKey)
	le.PutUint64(b[8:], p.Number)
	le.PutUint64(b[16:], p.TagHash)
	copy(b[24:40], p.ID[:])
	if p.ByKey {
		le.PutUint32(b[28:], p.FromSize) // these bytes are zero in every id
	}
	le.PutUint64(b[40:], uint64(p.DueMs))
	le.PutUint64(b[48:], p.Replaces)
	le.PutUint64(b[56:], p.From)
}

// ParseDelayedPlace decodes the fields that the broker assigns to a DELAYED record, such as its topic, queue, number
// and due time. b must start just after the record's header. It panics if b is shorter than DelayedAssignedBytes.
func ParseDelayedPlace(b []byte) (p DelayedPlace) {
	_ = b[DelayedAssignedBytes-1]
	p.Topic, p.Queue, p.Kind = le.Uint32(b), le.Uint16(b[4:]), DelayKind(b[6])
	p.Number, p.TagHash = le.Uint64(b[8:]), le.Uint64(b[16:])
	copy(p.ID[:], b[24:40])
	if p.ByKey = b[7] != 0; p.ByKey {
		p.ID, p.FromSize = NewMessageID(p.ID.Parts()), le.Uint32(b[28:])
	}
	p.DueMs, p.Replaces, p.From = int64(le.Uint64(b[40:])), le.Uint64(b[48:]), le.Uint64(b[56:])
	return p
}

// Handle returns the handle with which a client can recall the message.
func (p *DelayedPlace) Handle() DelayHandle { return NewDelayHandle(p.Kind, p.DueMs, p.ID) }

// DelayHandle locates a delayed message, together with the message id. Bit 63 is the kind, bits 62 to 30 are the due
// time in seconds since 1970, and bits 29 to 0 are the mark of the id. A handle is never 0. The due time lets the
// broker find a message that has since been copied to another position.
type DelayHandle uint64

const handleMarkBits = 30

// NewDelayHandle returns the handle of a delayed message.
func NewDelayHandle(kind DelayKind, dueMs int64, id MessageID) DelayHandle {
	second := uint64(dueMs/1000) & (1<<33 - 1)
	return DelayHandle(uint64(kind)<<63 | second<<handleMarkBits | uint64(id.Mark()))
}

// Kind returns the clock on which the message is due.
func (h DelayHandle) Kind() DelayKind { return DelayKind(h >> 63) }

// Second returns the due time in seconds since 1970.
func (h DelayHandle) Second() int64 { return int64(h >> handleMarkBits & (1<<33 - 1)) }

// Mark returns the MessageID.Mark of the message.
func (h DelayHandle) Mark() uint32 { return uint32(h & (1<<handleMarkBits - 1)) }

// Mark returns the low 30 bits of the message's original log position divided by 8. Messages that were first stored
// within 8 GiB of log of each other have different marks.
func (id MessageID) Mark() uint32 {
	_, position := id.Birth()
	return uint32(position / Align & (1<<handleMarkBits - 1))
}

// String returns the handle as 16 hex digits.
func (h DelayHandle) String() string { return fmt.Sprintf("%016x", uint64(h)) }

// Delivered converts the DELAYED record at the start of b, in place, to the MESSAGE record with the given offset that
// consumers receive. The result is skip bytes shorter and starts at b[skip:]. The caller must have verified the record.
func Delivered(b []byte, offset uint64) (skip int) {
	skip = DelayedAssignedBytes - MessageAssignedBytes
	h := ParseHeader(b)
	d := ParseDelayedPlace(b[HeaderBytes:])
	h.WallMs, h.BornMs, h.Type = h.Born(), 0, TypeMessage
	place := MessagePlace{Topic: d.Topic, Queue: d.Queue, Offset: offset, TagHash: d.TagHash, ID: d.ID}
	record := b[skip:h.Length]
	place.Put(record[HeaderBytes:])
	Seal(record, &h, MessageAssignedBytes, Checksum(0, record[HeaderBytes+MessageAssignedBytes:]))
	return skip
}

// FireRun describes the next Count entries of a FIRE record, which have the same queue and kind. The messages get
// consecutive offsets from Offset on. If Dropped is set they get none, because their topic was deleted or purged.
type FireRun struct {
	Topic   uint32
	Queue   uint16
	Kind    DelayKind
	Dropped bool
	Count   uint32
	Offset  uint64
}

// FireEntry is one message of a FIRE record, with everything that its queue index entry needs.
type FireEntry struct {
	Number    uint64
	DueMs     int64
	Position  uint64 // position of the DELAYED record
	TagHash   uint64
	OrderHash uint64
	Size      uint32 // size of the DELAYED record in bytes
	Mark      uint32 // MessageID.Mark
}

// Fire makes delayed messages visible, or drops them.
//
//wire:record
type Fire struct {
	Previous uint64 // position of the previous FIRE record, or 0
	Runs     []FireRun
	Entries  []FireEntry
}

// FireEntryBytes and FireRunBytes are the encoded sizes of a FireEntry and a FireRun.
const (
	FireEntryBytes = 48
	FireRunBytes   = 20
)

// Each calls do for each run and its entries, until do returns false. It returns an error if the counts of the runs do
// not add up to the number of entries.
func (r *Fire) Each(do func(run *FireRun, entries []FireEntry) bool) error {
	rest := r.Entries
	for i := range r.Runs {
		run := &r.Runs[i]
		if uint64(run.Count) > uint64(len(rest)) {
			return fmt.Errorf("%w: the runs of a FIRE record need more than its %d entries", ErrFields, len(r.Entries))
		}
		if !do(run, rest[:run.Count]) {
			return nil
		}
		rest = rest[run.Count:]
	}
	if len(rest) > 0 {
		return fmt.Errorf("%w: a FIRE record has %d entries, of which %d are in no run", ErrFields, len(r.Entries), len(rest))
	}
	return nil
}

// Recall withdraws a delayed message before it is due.
//
//wire:record
type Recall struct {
	Number   uint64
	Position uint64 // position of the DELAYED record
	Size     uint32 // size of the DELAYED record in bytes
	Topic    uint32
	// UniqueKey is the hash of the unique key that the recall frees. It is zero if the message has no such key, or if
	// the key was already free.
	UniqueKey [2]uint64
}
