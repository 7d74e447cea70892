package client

import (
	"bytes"
	"slices"
)

// Selection is the set of jobs that a dry run has counted; see DeadOptions.Selection. It keeps 16 bytes for each job. The
// zero value is empty. Several calls may read it at once, but not while a dry run fills it.
type Selection struct {
	ids []MessageID // sorted, except while a call counts
}

func (s *Selection) sort() { slices.SortFunc(s.ids, compareIDs) }

func (s *Selection) contains(id MessageID) bool {
	_, found := slices.BinarySearchFunc(s.ids, id, compareIDs)
	return found
}

func compareIDs(a, b MessageID) int { return bytes.Compare(a[:], b[:]) }
