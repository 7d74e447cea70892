package codec

// RowRetried is a RetriedRow. It follows the rows of the kind RowNotes, and needs format version 9.
const RowRetried RowKind = 75

// RetriedRow names an unfinished message that was retried as a dead letter, so that its start deadline does not apply.
//
//wire:record
type RetriedRow struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
}
