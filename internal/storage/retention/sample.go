package retention

import (
	"cmp"
	"math/rand/v2"
)

// defaultSampleSize is the most items that a sample holds, unless it states a size.
const defaultSampleSize = 512

// sample keeps random items of a sequence of unknown length. Equal sequences give equal samples.
type sample[T any] struct {
	size   int
	count  int // the length of the sequence
	random rand.PCG
	items  []T
}

func (s *sample[T]) add(x T) {
	size := cmp.Or(s.size, defaultSampleSize)
	if s.count++; s.count <= size {
		s.items = append(s.items, x)
	} else if i := s.random.Uint64() % uint64(s.count); i < uint64(size) {
		s.items[i] = x
	}
}

// total estimates the sum of the sizes of the whole sequence.
func (s *sample[T]) total(size func(*T) int) int64 {
	sum := 0
	for i := range s.items {
		sum += size(&s.items[i])
	}
	return int64(sum) * int64(s.count) / int64(max(len(s.items), 1))
}
