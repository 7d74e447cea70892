package codec

// This file defines the snapshot rows of delayed messages. Their layouts are part of the on-disk format: fields are
// encoded in struct order.

// DelayRow holds the global counters of delayed messages. It appears once, before their other rows.
//
//wire:record
type DelayRow struct {
	Next     uint64 // number of the next delayed message
	LastFire uint64 // position of the newest FIRE record, or 0
	// DurationFrom and CalendarFrom are due times in seconds since 1970, one for each DelayKind. The FireMarkRows are
	// complete from that second on.
	DurationFrom int64
	CalendarFrom int64
}

// PendingRow lists the pending message numbers in the range [First, First+PendingNumbers). First is a multiple of
// PendingNumbers, and the rows are sorted by it.
//
//wire:record
type PendingRow struct {
	First uint64
	At    []uint16 // each number minus First, ascending
}

// PendingNumbers is the size of the range of numbers that a PendingRow covers.
const PendingNumbers = 2048

// DelayedSegmentRow counts the pending messages whose records are in one log segment, and their bytes.
//
//wire:record
type DelayedSegmentRow struct {
	Segment  uint64 // position at which the segment begins
	Messages uint64
	Bytes    uint64
}

// LateRow records that a queue has received messages whose DELAYED records are in an older segment than their FIRE
// record. All of them have offsets below End, and the last one was fired at FiredMs.
//
//wire:record
type LateRow struct {
	Segment uint64 // position at which the older segment begins
	Topic   uint32
	Queue   uint16
	End     uint64
	FiredMs int64 // Header.WallMs of the FIRE record
}

// FireMarkRow locates the oldest and the newest FIRE record that delivered messages due in one particular second. The
// rows are sorted by Last.
//
//wire:record
type FireMarkRow struct {
	Kind   DelayKind
	Second int64  // since 1970
	First  uint64 // log position, like Last
	Last   uint64
}

// DelayedTopicRow counts the pending delayed messages of one topic.
//
//wire:record
type DelayedTopicRow struct {
	Topic   uint32
	Pending uint64
	Emptied uint64 // a purge has dropped the pending messages whose records are below this position
}
