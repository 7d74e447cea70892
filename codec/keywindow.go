package codec

// BurstFormat is the first format in which a rate can allow a burst.
const BurstFormat = 16

// RowKeyWindow is a KeyWindowRow. These rows follow those of RowKeyStart.
const RowKeyWindow RowKind = 159

// KeyWindowRow holds the recent starts of a key whose rate allows a burst. Key 0 stands for the whole group.
//
// A row without Starts says instead since when the starts are counted, if the burst was added to an existing rate. Its Key
// is 0 for the rate of the group, and 1 for the rates of its keys.
//
//wire:record
type KeyWindowRow struct {
	Group   uint32
	Key     uint64
	SinceMs int64 // lease clock; 0 in a row with Starts
	Starts  []CountedStarts
}

// CountedStarts is a number of starts that count against a rate before UntilMs on the lease clock.
type CountedStarts struct {
	UntilMs int64
	Units   uint64
}
