// Package rowmap finds the rows of a slab by a key, with about 6 bytes of memory per row.
package rowmap

import (
	"math/bits"

	"github.com/leasemq/leasemq/internal/container/slab"
)

// Map is a hash table of slab rows. Its key is a pair of integers, usually a cursor and an offset. It grows and
// shrinks by one chain at a time (linear hashing, Litwin 1980), so no operation has to rehash the whole table. Only
// Rows is part of a snapshot.
type Map[T any, P Row[T]] struct {
	Rows *slab.Slab[T]
	index
}

// index is the part of a Map that does not depend on the type of its rows.
type index struct {
	keyOf func(row uint32) (cursor uint32, offset uint64)
	rows  interface {
		Len() int
		Free(uint32)
	}
	chain  column // next row in the same chain, by row
	heads  column // first row, by chain
	chains uint32 // number of chains in use
}

// Row is the constraint for the rows of a Map: a pointer to a row returns the row's key.
type Row[T any] interface {
	*T
	MapKey() (cursor uint32, offset uint64)
}

// New returns an empty map.
func New[T any, P Row[T]]() Map[T, P] {
	rows := slab.New[T]()
	keyOf := func(i uint32) (uint32, uint64) { return P(rows.At(i)).MapKey() }
	return Map[T, P]{rows, index{keyOf: keyOf, rows: rows, chains: 1}}
}

// column is an array of uint32 that grows in fixed-size chunks, so growing never copies elements. Unset elements are 0.
type column [][]uint32

const columnBits = 12

func (c column) at(i uint32) uint32 {
	if int(i>>columnBits) >= len(c) {
		return 0
	}
	return c[i>>columnBits][i&(1<<columnBits-1)]
}

func (c *column) set(i, v uint32) {
	for int(i>>columnBits) >= len(*c) {
		*c = append(*c, make([]uint32, 1<<columnBits))
	}
	(*c)[i>>columnBits][i&(1<<columnBits-1)] = v
}

// chainOf returns the chain of a key in a table with the given number of chains.
func chainOf(cursor uint32, offset uint64, chains uint32) uint32 {
	h := (offset ^ uint64(cursor)<<40) * 0x9e3779b97f4a7c15
	h ^= h >> 32
	h *= 0xd6e8feb86659fd93
	mask := uint32(1)<<bits.Len32(chains-1) - 1
	if k := uint32(h>>32) & mask; k < chains {
		return k
	}
	return uint32(h>>32) & (mask >> 1)
}

// Find returns the index of the row with the given key, or 0 if there is none.
func (s *index) Find(cursor uint32, offset uint64) uint32 {
	i := s.heads.at(chainOf(cursor, offset, s.chains))
	for i != 0 {
		if c, o := s.keyOf(i); o == offset && c == cursor {
			break
		}
		i = s.chain.at(i)
	}
	return i
}

// Add inserts v and returns the index of its row. The map must not contain the key of v.
func (s *Map[T, P]) Add(v T) uint32 {
	i := s.Rows.Alloc()
	*s.Rows.Mut(i) = v
	s.insert(i)
	return i
}

func (s *index) insert(i uint32) {
	s.link(i)
	if s.rows.Len() > 2*int(s.chains) { // add a chain, and split the chain that held its rows
		s.chains++
		s.rehash(chainOfLast(s.chains))
	}
}

func (s *index) link(i uint32) {
	cursor, offset := s.keyOf(i)
	k := chainOf(cursor, offset, s.chains)
	s.chain.set(i, s.heads.at(k))
	s.heads.set(k, i)
}

// chainOfLast returns the chain that holds the rows of the last chain when the table has one chain fewer.
func chainOfLast(chains uint32) uint32 {
	return chains - 1 - 1<<(bits.Len32(chains-1)-1)
}

// rehash moves each row of chain k to the chain in which it belongs at the table's current size.
func (s *index) rehash(k uint32) {
	i := s.heads.at(k)
	s.heads.set(k, 0)
	for i != 0 {
		next := s.chain.at(i)
		s.link(i)
		i = next
	}
}

// Remove deletes and frees row i.
func (s *index) Remove(i uint32) {
	cursor, offset := s.keyOf(i)
	k := chainOf(cursor, offset, s.chains)
	if at := s.heads.at(k); at == i {
		s.heads.set(k, s.chain.at(i))
	} else {
		for s.chain.at(at) != i {
			at = s.chain.at(at)
		}
		s.chain.set(at, s.chain.at(i))
	}
	s.rows.Free(i)
	if s.chains > 1 && s.rows.Len() < int(s.chains) {
		s.chains--
		s.rehash(s.chains) // merge the last chain into the one from which it was split
	}
}

// Chains returns the number of hash chains in use, which follows the number of rows.
func (s *index) Chains() int { return int(s.chains) }
