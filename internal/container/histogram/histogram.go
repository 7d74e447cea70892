// Package histogram counts values up to 2^40 in classes that are at most about 3% wide. It allocates memory only for
// the ranges that have values.
//
// HdrHistogram does not fit here. It allocates all its classes, 30 KB or more, which is too much for each of 10,000
// groups, and its classes do not end at the bucket bounds that a monitoring system receives.
package histogram

import (
	"math/bits"
	"slices"
)

const (
	octaveBits = 5         // each range from a power of two to the next has 2^5 cells
	maxValue   = 1<<40 - 1 // larger values count as this one
	partSize   = 16        // classes that are allocated together
)

// Scale defines the classes of a histogram. It is immutable, so histograms can share it.
type Scale struct {
	ends []int64 // the greatest value of each class, ascending
	// first maps each cell to its first class. A cell has several classes if Bounds divide it.
	first []uint16
	// Bounds lists the values at which a class is guaranteed to end.
	Bounds []int64
}

// NewScale returns a scale in which a class ends at each of the bounds, which must be in ascending order.
func NewScale(bounds ...int64) *Scale {
	s := &Scale{Bounds: bounds}
	for cell := 0; ; cell++ {
		s.first = append(s.first, uint16(len(s.ends)))
		end := endOf(cell)
		for _, b := range bounds {
			if b < end && (len(s.ends) == 0 || b > s.ends[len(s.ends)-1]) {
				s.ends = append(s.ends, b)
			}
		}
		if s.ends = append(s.ends, end); end == maxValue {
			return s
		}
	}
}

// cellOf returns the cell of a value. The values in a cell have the same six most significant bits.
func cellOf(v int64) int {
	shift := max(bits.Len64(uint64(v))-octaveBits-1, 0)
	return shift<<octaveBits + int(v>>shift)
}

// endOf returns the largest value of a cell.
func endOf(cell int) int64 {
	shift := max(cell>>octaveBits-1, 0)
	return int64(cell-shift<<octaveBits+1)<<shift - 1
}

// Histogram counts values. It is not safe for concurrent use.
type Histogram struct {
	Scale *Scale
	Count uint64
	Sum   int64
	Max   int64
	parts []*[partSize]uint64
}

// Add counts a value. A negative value, which the difference of two clock readings can be, counts as 0.
func (h *Histogram) Add(v int64) { h.AddN(v, 1) }

// AddN counts a value n times.
func (h *Histogram) AddN(v int64, n uint64) {
	v = min(max(v, 0), maxValue)
	class := int(h.Scale.first[cellOf(v)])
	for v > h.Scale.ends[class] {
		class++
	}
	part := class / partSize
	if part >= len(h.parts) {
		h.parts = append(h.parts, make([]*[partSize]uint64, part+1-len(h.parts))...)
	}
	if h.parts[part] == nil {
		h.parts[part] = new([partSize]uint64)
	}
	h.parts[part][class%partSize] += n
	h.Count += n
	h.Sum += v * int64(n)
	h.Max = max(h.Max, v)
}

// Merge returns a histogram with the values of one or more histograms, which must have the same scale.
func Merge(list ...*Histogram) *Histogram {
	all := &Histogram{Scale: list[0].Scale}
	var sum, most int64
	for _, h := range list {
		for _, x := range h.Classes() {
			all.AddN(x.Most, x.Count)
		}
		sum, most = sum+h.Sum, max(most, h.Max)
	}
	all.Sum, all.Max = sum, most // AddN has seen only the ends of the classes
	return all
}

// Class is the number of values that are at most Most, and larger than the values of the preceding class.
type Class struct {
	Most  int64
	Count uint64
}

// Classes returns the classes that have values, in ascending order.
func (h *Histogram) Classes() []Class {
	var list []Class
	for i, part := range h.parts {
		if part == nil {
			continue
		}
		for j, n := range part {
			if n > 0 {
				list = append(list, Class{h.Scale.ends[i*partSize+j], n})
			}
		}
	}
	return list
}

// Within sums classes into buckets: one for the values up to each bound and above the preceding bound, and a last one
// for the values above all bounds. The result is exact if the scale of the classes has these bounds.
func Within(classes []Class, bounds []int64) []uint64 {
	counts := make([]uint64, len(bounds)+1)
	for _, x := range classes {
		i, _ := slices.BinarySearch(bounds, x.Most)
		counts[i] += x.Count
	}
	return counts
}
