package dedup

// Full was the verdict of a table that had no room for a message.
//
// Deprecated: No check returns it.
const Full Verdict = 3

// Limits was how much a table remembers.
//
// Deprecated: A table has no limits of its own, and New takes none. Set them in broker.Limits.
type Limits struct {
	Sequences int // of all producers
	Producers int
	Keys      int // of all topics
}
