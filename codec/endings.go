package codec

// RowEndings is an EndingsRow of the preceding subscription. It follows that subscription's RowSettled rows, and needs
// format version 7.
const RowEndings RowKind = 60

// MaxEndingsRow is the maximum number of marks in an EndingsRow.
const MaxEndingsRow = 4096

// MarkKind says what an EndingMark means. The numbers are part of the on-disk format.
type MarkKind uint8

const (
	MarkCancelled MarkKind = 1 // the message at the offset was cancelled
	MarkDropped   MarkKind = 2 // it was damaged, deleted by retention, or a dead letter that was removed
	MarkSkipped   MarkKind = 3 // a changed filter excluded it
	// MarkKnownFrom gives the offset from which the endings of all messages of the queue are known. Without this mark,
	// they are known from the cursor's next offset.
	MarkKnownFrom MarkKind = 4
)

// EndingMark is a fact about how messages of one queue have ended.
type EndingMark struct {
	Queue  uint16
	Kind   MarkKind
	Offset uint64
}

// EndingsRow records the endings of a subscription's messages that were not acked.
//
//wire:record
type EndingsRow struct {
	Marks []EndingMark
}
