package histogram

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// TestClasses: each value is in a class of its own size, and no value is lost, also where bounds cut classes.
func TestClasses(t *testing.T) {
	bounds := []int64{0, 5, 100, 250, 1000, 3_600_000, 21_600_000}
	s := NewScale(bounds...)
	if !slices.IsSorted(s.ends) || len(slices.Compact(slices.Clone(s.ends))) != len(s.ends) || s.ends[len(s.ends)-1] != maxValue {
		t.Fatalf("the classes end at %d", s.ends)
	}
	rnd := rand.New(rand.NewPCG(1, 2))
	values := []int64{0, 1, 31, 32, 33, 63, 64, 99, 100, 101, 250, 251, maxValue - 1, maxValue, 21_600_000, 21_600_001}
	for range 100_000 {
		values = append(values, rnd.Int64N(1<<(1+rnd.IntN(40))))
	}
	all, want := Histogram{Scale: s}, make([]uint64, len(bounds)+1)
	for _, v := range values {
		h := Histogram{Scale: s}
		h.Add(v)
		all.Add(v)
		c := h.Classes()
		if len(c) != 1 || c[0].Count != 1 || c[0].Most < v || float64(c[0].Most-v) > 0.032*float64(v) {
			t.Fatalf("%d is in %+v", v, c)
		}
		i := 0
		for i < len(bounds) && v > bounds[i] {
			i++
		}
		want[i]++
	}
	if got := Within(all.Classes(), bounds); !slices.Equal(got, want) {
		t.Errorf("%d by the bounds, not %d", got, want)
	}
	if all.Count != uint64(len(values)) || all.Max != maxValue {
		t.Errorf("%d values up to %d", all.Count, all.Max)
	}
}

func TestBeyondTheScale(t *testing.T) {
	h := Histogram{Scale: NewScale(10)}
	h.Add(-5)
	h.Add(maxValue + 1)
	if c := h.Classes(); !slices.Equal(c, []Class{{0, 1}, {maxValue, 1}}) || h.Sum != maxValue {
		t.Errorf("%+v, %d in all", c, h.Sum)
	}
}

// TestMemory: a group whose messages take a second, more or less, needs little.
func TestMemory(t *testing.T) {
	s := NewScale(10, 100, 1000)
	h := Histogram{Scale: s}
	for ms := int64(500); ms < 2000; ms++ {
		h.Add(ms)
	}
	parts := 0
	for _, p := range h.parts {
		if p != nil {
			parts++
		}
	}
	if bytes := len(h.parts)*8 + parts*partSize*8; bytes > 1000 {
		t.Errorf("%d bytes", bytes)
	}
}

func BenchmarkAdd(b *testing.B) {
	h, v := Histogram{Scale: NewScale(5, 10, 25, 50, 100, 250, 500, 1000)}, int64(0)
	for b.Loop() {
		h.Add(v)
		v = (v + 7) % 2000
	}
}
