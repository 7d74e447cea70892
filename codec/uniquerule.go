package codec

// This file holds the record and the rows that concern unique keys.

// TypeUniqueRule sets or removes the rule for the unique keys of one tag.
const TypeUniqueRule Type = 125

const (
	// RowUniqueRule is a UniqueRule that is not Removed.
	RowUniqueRule RowKind = 125
	// RowKeyClass is a KeyClassRow.
	RowKeyClass RowKind = 126
	// RowTakenKey is a TakenKeyRow.
	RowTakenKey RowKind = 127
	// RowKeyTag is a KeyTagRow.
	RowKeyTag RowKind = 150
)

// UniqueRule says how long the messages of a topic that have a tag hold their unique keys. With an empty tag, it only
// notes that a request has stated ForMs as the topic's own time.
type UniqueRule struct {
	Topic    uint32
	Removed  bool
	Declared bool   // by a worker, and not set by an operator
	Until    uint8  // a protocol.UniqueUntil
	ForMs    uint32 // 0 if no time was stated
	Tag      []byte
}

// Type returns TypeUniqueRule.
func (*UniqueRule) Type() Type { return TypeUniqueRule }

// Append appends the payload to dst.
func (r *UniqueRule) Append(dst []byte) []byte {
	dst = append(le.AppendUint32(dst, r.Topic), boolByte(r.Removed), boolByte(r.Declared), r.Until)
	return appendShort(le.AppendUint32(dst, r.ForMs), r.Tag)
}

// Decode reads a payload, to which Tag then points. It fails if the payload has the wrong length.
func (r *UniqueRule) Decode(b []byte) error {
	f := fields{b: b}
	*r = UniqueRule{f.u32(), f.bool(), f.bool(), f.u8(), f.u32(), f.short()}
	return f.end()
}

// KeyClassRow puts the UniqueKeyRows of a topic that follow it into a class, whose keys have similar windows and expire
// in the order of their rows. The keys of a topic that precede all such rows have class 0.
type KeyClassRow struct {
	Topic uint32
	Class uint8 // the number of bits of the window in ms, 1 to 32
}

// Append adds the row to dst.
func (r *KeyClassRow) Append(dst []byte) []byte {
	return append(le.AppendUint32(dst, r.Topic), r.Class)
}

// Decode reads a row. It fails if the row has the wrong length.
func (r *KeyClassRow) Decode(b []byte) error {
	f := fields{b: b}
	*r = KeyClassRow{f.u32(), f.u8()}
	return f.end()
}

// TakenKeyRow is an expired unique key that its job may still hold. It repeats the key's KeyHolderRow, which a node with
// little memory may have skipped.
type TakenKeyRow struct {
	Holder   KeyHolderRow
	TagHash  uint64
	Deadline StartDeadline
}

// Append adds the row to dst.
func (r *TakenKeyRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(r.Holder.Append(dst), r.TagHash)
	dst = le.AppendUint64(le.AppendUint64(dst, uint64(r.Deadline.FromMs)), uint64(r.Deadline.WithinMs))
	return append(dst, boolByte(r.Deadline.Calendar))
}

// Decode reads a row. It fails if the row has the wrong length.
func (r *TakenKeyRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Holder = KeyHolderRow{f.u32(), [2]uint64{f.u64(), f.u64()}, f.u64(), f.storedPlace()}
	r.TagHash, r.Deadline = f.u64(), StartDeadline{FromMs: f.i64(), WithinMs: f.i64(), Calendar: f.bool()}
	return f.end()
}

// KeyTagRow describes the send of the key in the row before it, which is a UniqueKeyRow, a KeyHolderRow or a TakenKeyRow. The key
// of a message without a tag has none.
type KeyTagRow struct {
	TagHash uint64
	SentMs  int64
}

// Append adds the row to dst.
func (r *KeyTagRow) Append(dst []byte) []byte {
	return le.AppendUint64(le.AppendUint64(dst, r.TagHash), uint64(r.SentMs))
}

// Decode reads a row. It fails if the row has the wrong length.
func (r *KeyTagRow) Decode(b []byte) error {
	f := fields{b: b}
	*r = KeyTagRow{f.u64(), f.i64()}
	return f.end()
}
