package netserver

import "math/bits"

// bufpool is a pool of byte slices for the connections of one loop, so that an idle connection holds no buffer and a
// busy one does not allocate. It may be used only on that loop.
//
// Slices are grouped by capacity, rounded down to a power of two from 4 KiB to 4 MiB. Larger ones are left to the
// garbage collector. keptOf limits each class, so that the whole pool stays below 64 MiB.
type bufpool struct {
	classes [poolMaxBits - poolMinBits + 1][][]byte
}

const (
	poolMinBits    = 12
	poolMaxBits    = 22
	poolClassBytes = 2 << 20
	// busyConnections is the number of connections that can each fill a whole pass without allocating.
	busyConnections = 8
)

// get returns an empty slice with a capacity of at least n.
func (b *bufpool) get(n int) []byte {
	class := max(bits.Len(uint(max(n, 1)-1)), poolMinBits)
	if class > poolMaxBits {
		return make([]byte, 0, n)
	}
	list := &b.classes[class-poolMinBits]
	if k := len(*list) - 1; k >= 0 {
		s := (*list)[k]
		(*list)[k] = nil
		*list = (*list)[:k]
		return s
	}
	return make([]byte, 0, 1<<class)
}

// put returns s to the pool. The caller must not use s afterwards.
func (b *bufpool) put(s []byte) {
	class := bits.Len(uint(cap(s))) - 1
	if class < poolMinBits || class > poolMaxBits {
		return
	}
	if list := &b.classes[class-poolMinBits]; len(*list) < keptOf(class) {
		*list = append(*list, s[:0])
	}
}

// keptOf returns how many slices of 1<<class bytes the pool keeps.
func keptOf(class int) int {
	if 1<<class > passBytes {
		return 1
	}
	return max(busyConnections, poolClassBytes>>class)
}
