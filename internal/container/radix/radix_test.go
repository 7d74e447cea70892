package radix

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// forest is an Index with several trees, together with their expected contents.
type forest struct {
	t     testing.TB
	x     Index
	trees []Tree
	model []map[uint64]uint32
}

func newForest(t testing.TB, trees int) *forest {
	f := &forest{t: t, x: New(), trees: make([]Tree, trees)}
	for range trees {
		f.model = append(f.model, map[uint64]uint32{})
	}
	return f
}

func (f *forest) set(i int, offset uint64, entry uint32) {
	f.x.Set(uint32(i), &f.trees[i], offset, entry)
	f.model[i][offset] = entry
}

func (f *forest) remove(i int, offset uint64) {
	f.x.Remove(uint32(i), &f.trees[i], offset)
	delete(f.model[i], offset)
}

func (f *forest) get(i int, offset uint64) {
	f.t.Helper()
	if got, want := f.x.Get(uint32(i), &f.trees[i], offset), f.model[i][offset]; got != want {
		f.t.Fatalf("tree %d has %d at %d, not %d", i, got, offset, want)
	}
}

// check compares every tree with its expected contents.
func (f *forest) check() {
	f.t.Helper()
	nodes := 0
	for i := range f.trees {
		n, err := f.x.CountNodes(&f.trees[i])
		if err != nil {
			f.t.Fatalf("tree %d: %v", i, err)
		}
		nodes += n
		var offsets []uint64
		f.x.Walk(&f.trees[i], func(offset uint64, entry uint32) bool {
			if f.model[i][offset] != entry {
				f.t.Fatalf("tree %d has %d at %d, not %d", i, entry, offset, f.model[i][offset])
			}
			offsets = append(offsets, offset)
			return true
		})
		if len(offsets) != len(f.model[i]) || !slices.IsSorted(offsets) {
			f.t.Fatalf("tree %d has %d offsets in order: %t, not %d", i, len(offsets), slices.IsSorted(offsets), len(f.model[i]))
		}
	}
	if nodes != f.x.nodes.Len() {
		f.t.Fatalf("%d nodes in the trees, %d in the slab", nodes, f.x.nodes.Len())
	}
}

// oddOffset returns a random offset of any magnitude, usually near the boundary of a node.
func oddOffset(r *rand.Rand) uint64 {
	switch r.IntN(5) {
	case 0:
		return uint64(r.IntN(300))
	case 1:
		return 1<<40 + uint64(r.IntN(300))
	case 2:
		return 1<<(fanBits*(1+r.IntN(10))) + uint64(r.IntN(3)) - 1
	case 3:
		return ^uint64(0) - uint64(r.IntN(100))
	default:
		return r.Uint64() >> r.IntN(64)
	}
}

func TestRadixAgainstMap(t *testing.T) {
	r := newRand(t)
	for range 20 {
		f := newForest(t, 3)
		var present [3][]uint64
		for range 5000 {
			i := r.IntN(3)
			switch op := r.IntN(100); {
			case op < 40:
				offset := oddOffset(r)
				if f.model[i][offset] == 0 {
					f.set(i, offset, 1+r.Uint32N(1000))
					present[i] = append(present[i], offset)
				}
			case op < 75 && len(present[i]) > 0:
				k := r.IntN(len(present[i]))
				f.remove(i, present[i][k])
				present[i][k] = present[i][len(present[i])-1]
				present[i] = present[i][:len(present[i])-1]
			case op < 95:
				f.get(i, oddOffset(r))
				if len(present[i]) > 0 {
					f.get(i, present[i][r.IntN(len(present[i]))])
				}
			case op < 97:
				f.check()
			case op == 97:
				f.takeLeaf(i)
				present[i] = slices.Collect(maps.Keys(f.model[i]))
				slices.Sort(present[i]) // makes the test repeatable for a seed
			}
		}
		// Removing every value frees every node.
		for i := range present {
			for _, offset := range present[i] {
				f.remove(i, offset)
			}
		}
		f.check()
		if f.x.nodes.Len() != 0 {
			t.Fatalf("%d nodes hold nothing", f.x.nodes.Len())
		}
	}
}

// takeLeaf takes the leaf with the lowest offsets, if there is one.
func (f *forest) takeLeaf(i int) {
	if len(f.model[i]) == 0 {
		return
	}
	var want, got []uint32
	offsets := slices.Sorted(maps.Keys(f.model[i]))
	for _, offset := range offsets {
		if offset>>fanBits == offsets[0]>>fanBits {
			want = append(want, f.model[i][offset])
			delete(f.model[i], offset)
		}
	}
	f.x.TakeLeaf(&f.trees[i], func(entry uint32) { got = append(got, entry) })
	if !slices.Equal(got, want) {
		f.t.Fatalf("took %d, want %d", got, want)
	}
}

// TestRadixDenseRun models a typical queue: offsets are added at the end and removed near the beginning.
func TestRadixDenseRun(t *testing.T) {
	r := newRand(t)
	for _, start := range []uint64{0, 4000, 1<<36 - 5000, 1 << 40} {
		f := newForest(t, 1)
		begin, end := start, start
		for range 20_000 {
			if end-begin < 1000 || r.IntN(2) == 0 {
				f.set(0, end, uint32(end)|1)
				end++
			} else {
				f.remove(0, begin)
				begin++
			}
			if r.IntN(100) == 0 {
				f.get(0, begin+r.Uint64N(end-begin))
				f.get(0, end)
			}
		}
		f.check()
		// A dense range costs little more than 1/64 of a node per offset.
		if most := int(end-begin)/64 + 2 + maxHeight; f.x.nodes.Len() > most {
			t.Fatalf("%d nodes for %d offsets from %d", f.x.nodes.Len(), end-begin, begin)
		}
		for ; begin < end; begin++ {
			f.remove(0, begin)
		}
		f.check()
		if f.x.nodes.Len() != 0 || f.trees[0] != (Tree{}) {
			t.Fatalf("%d nodes left, tree %+v", f.x.nodes.Len(), f.trees[0])
		}
	}
}

// TestRadixStragglers checks that an isolated old offset costs one node per level, whatever its distance from the
// others.
func TestRadixStragglers(t *testing.T) {
	f := newForest(t, 1)
	f.set(0, 5, 1)
	f.set(0, 1<<40, 2)
	f.check()
	if f.x.nodes.Len() > 2*7 {
		t.Fatalf("%d nodes for two offsets", f.x.nodes.Len())
	}
	f.remove(0, 5)
	f.check()
	f.get(0, 5)
	f.get(0, 1<<40)
	f.remove(0, 1<<40)
	if f.x.nodes.Len() != 0 {
		t.Fatalf("%d nodes left", f.x.nodes.Len())
	}
}

// TestRadixFirstOffsetIsHuge checks that an empty tree starts at the required height, without a path to offset 0 that
// would never be freed.
func TestRadixFirstOffsetIsHuge(t *testing.T) {
	for _, offset := range []uint64{1 << 40, ^uint64(0), 64, 63} {
		f := newForest(t, 1)
		for range 3 {
			f.set(0, offset, 1)
			f.check()
			f.get(0, offset)
			f.get(0, offset-1)
			f.get(0, 0)
			f.remove(0, offset)
			if f.x.nodes.Len() != 0 {
				t.Fatalf("offset %d: %d nodes left", offset, f.x.nodes.Len())
			}
		}
	}
}

func TestRadixWalkStops(t *testing.T) {
	f := newForest(t, 1)
	for _, offset := range []uint64{1, 70, 5000, 1 << 30} {
		f.set(0, offset, 1)
	}
	var seen []uint64
	f.x.Walk(&f.trees[0], func(offset uint64, _ uint32) bool {
		seen = append(seen, offset)
		return offset != 5000
	})
	if !slices.Equal(seen, []uint64{1, 70, 5000}) {
		t.Fatalf("walked %d", seen)
	}
}

// TestRadixRefusesTwoAtOneOffset checks that set panics on an occupied offset, because continuing would lose a message.
func TestRadixRefusesTwoAtOneOffset(t *testing.T) {
	f := newForest(t, 1)
	f.set(0, 3, 1)
	defer func() {
		if recover() == nil {
			t.Error("two entries at one offset")
		}
	}()
	f.set(0, 3, 2)
}

func BenchmarkRadixDense(b *testing.B) {
	b.Run("set+remove", func(b *testing.B) {
		x, t := New(), Tree{}
		at := uint64(1 << 30)
		for b.Loop() {
			x.Set(1, &t, at, 1)
			if at >= 1<<30+10_000 {
				x.Remove(1, &t, at-10_000)
			}
			at++
		}
	})
	b.Run("get", func(b *testing.B) {
		x, t := New(), Tree{}
		for i := range uint64(1 << 16) {
			x.Set(1, &t, 1<<30+i, 1)
		}
		sum, i := uint32(0), uint64(0)
		for b.Loop() {
			sum += x.Get(1, &t, 1<<30+i&(1<<16-1))
			i++
		}
		_ = sum
	})
	b.Run("get at random", func(b *testing.B) {
		x, t := New(), Tree{}
		for i := range uint64(1 << 16) {
			x.Set(1, &t, 1<<30+i, 1)
		}
		sum, i := uint32(0), uint64(0)
		for b.Loop() {
			sum += x.Get(1, &t, 1<<30+(i*40503)&(1<<16-1))
			i++
		}
		_ = sum
	})
}

func newRand(t testing.TB) *rand.Rand {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	return rand.New(rand.NewPCG(seed, 1))
}
