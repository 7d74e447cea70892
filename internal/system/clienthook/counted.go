package clienthook

import (
	"bytes"
	"slices"
)

// CountedKey is the key of a context value of type *Counted. A bulk call such as DropDead fills a new set while it counts
// its jobs. With a closed set, it takes no other job. That ties an action to the dry run that a person has confirmed.
type CountedKey struct{}

// Counted holds the ids of the jobs that a bulk call has counted. It is safe for concurrent use once it is closed.
type Counted struct {
	ids    [][16]byte
	closed bool
}

// Add adds an id, unless the set is closed.
func (c *Counted) Add(id [16]byte) {
	if !c.closed {
		c.ids = append(c.ids, id)
	}
}

// Close ends the counting.
func (c *Counted) Close() {
	if !c.closed {
		slices.SortFunc(c.ids, compareIDs)
		c.closed = true
	}
}

// Excludes reports whether the set is closed and lacks the id.
func (c *Counted) Excludes(id [16]byte) bool {
	if !c.closed {
		return false
	}
	_, found := slices.BinarySearchFunc(c.ids, id, compareIDs)
	return !found
}

func compareIDs(a, b [16]byte) int { return bytes.Compare(a[:], b[:]) }
