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
//
//wire:record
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

// KeyClassRow puts the UniqueKeyRows of a topic that follow it into a class, whose keys have similar windows and expire
// in the order of their rows. The keys of a topic that precede all such rows have class 0.
//
//wire:record
type KeyClassRow struct {
	Topic uint32
	Class uint8 // the number of bits of the window in ms, 1 to 32
}

// TakenKeyRow is an expired unique key that its job may still hold. It repeats the key's KeyHolderRow, which a node with
// little memory may have skipped.
//
//wire:record
type TakenKeyRow struct {
	Holder   KeyHolderRow
	TagHash  uint64
	Deadline StartDeadline
}

// KeyTagRow describes the send of the key in the row before it, which is a UniqueKeyRow, a KeyHolderRow or a TakenKeyRow. The key
// of a message without a tag has none.
//
//wire:record
type KeyTagRow struct {
	TagHash uint64
	SentMs  int64
}
