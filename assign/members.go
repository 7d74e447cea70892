package assign

import (
	"iter"
	"slices"
	"sort"
)

// Members are sessions, by id. They never change: who adds or removes one makes new Members, which share most of their
// memory with those of before. So in a large group one that comes or goes costs little.
type Members struct {
	blocks [][]uint64 // none is empty
	n      int
}

// blockMembers is how many sessions a block gets, as long as they come in order.
const blockMembers = 512

// Len is how many there are.
func (m Members) Len() int { return m.n }

// All gives them out.
func (m Members) All() iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for _, block := range m.blocks {
			for _, session := range block {
				if !yield(session) {
					return
				}
			}
		}
	}
}

// find is the place of a session, whether it is there or not.
func (m Members) find(session uint64) (block, at int) {
	block = max(sort.Search(len(m.blocks), func(i int) bool { return m.blocks[i][0] > session })-1, 0)
	at, _ = slices.BinarySearch(m.blocks[block], session)
	return block, at
}

// with adds a session that is not there.
func (m Members) with(session uint64) Members {
	if m.n == 0 {
		return Members{[][]uint64{{session}}, 1}
	}
	next := Members{slices.Clone(m.blocks), m.n + 1}
	i, at := m.find(session)
	block := m.blocks[i]
	switch last := i == len(m.blocks)-1 && at == len(block); {
	case last && len(block) < blockMembers:
		next.blocks[i] = append(block, session) // behind what m has of the same memory
	case last:
		next.blocks = append(next.blocks, []uint64{session})
	default:
		block = slices.Insert(slices.Clone(block), at, session)
		if next.blocks[i] = block; len(block) > 2*blockMembers {
			next.blocks[i] = block[:blockMembers:blockMembers]
			next.blocks = slices.Insert(next.blocks, i+1, block[blockMembers:])
		}
	}
	return next
}

// without takes out a session that is there.
func (m Members) without(session uint64) Members {
	next := Members{slices.Clone(m.blocks), m.n - 1}
	i, at := m.find(session)
	if len(m.blocks[i]) == 1 {
		next.blocks = slices.Delete(next.blocks, i, i+1)
	} else {
		next.blocks[i] = slices.Delete(slices.Clone(m.blocks[i]), at, at+1)
	}
	return next
}
