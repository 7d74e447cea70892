package dedup

// Full was the verdict of a table that had no room for a message.
//
// Deprecated: No check returns it.
const Full Verdict = 3

// Limits held the limits on the size of a table.
type Limits struct {
	Sequences int // of all producers
	Producers int
	Keys      int // of all topics
}
