package delay

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

func TestAMemoryQueueKeepsItsOrderAndSearchesFewEntries(t *testing.T) {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(uint64(seed), 0))
	var q memoryQueue
	var want []Entry
	number := uint64(0)
	for range 200 {
		for range r.IntN(2 * maxUnsorted) {
			number++
			e := Entry{Due: r.Int64N(1000), Number: number}
			q.heap.push(e)
			want = slices.Insert(want, searchEntries(want, e), e)
		}
		for range min(r.IntN(2*maxUnsorted), len(want)) {
			if q.first() != want[0] {
				t.Fatalf("the first entry is %+v instead of %+v", q.first(), want[0])
			}
			q.pop()
			want = want[1:]
		}
		if q.len() != len(want) {
			t.Fatalf("the queue has %d entries instead of %d", q.len(), len(want))
		}
		if len(want) > 0 && r.IntN(2) == 0 {
			e := want[r.IntN(len(want))]
			parts := q.candidates(e, Entry{Due: e.Due, Number: e.Number + 1})
			if all := slices.Concat(parts[:]...); !slices.Contains(all, e) || len(all) > maxUnsorted+1 {
				t.Fatalf("the search for %+v has %d candidates", e, len(all))
			}
		}
	}
}

func TestFindReadsAboutOneBlockHoweverManyRunsOverlap(t *testing.T) {
	const entries = 40_000
	d := &countingDisk{FS: mmaplog.OS}
	o := Options{Dir: testdir.New(t), MemoryEntries: 999, FS: d}
	x := openIndex(t, o)
	r := rand.New(rand.NewPCG(5, 5))
	all := make([]Entry, entries)
	for i := range all {
		all[i] = Entry{Due: 1_000_000 + r.Int64N(1_000_000), Number: uint64(i + 1)}
		if x.Add(Duration, all[i]); i%1000 == 999 {
			if err := x.Work(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := x.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	x.Close()

	x = openIndex(t, o)
	defer x.Close()
	d.bytes.Store(0)
	for _, e := range all {
		if found, ok, err := x.Find(Duration, e.Due, e.Number); found != e || !ok || err != nil {
			t.Fatalf("%+v: found %+v, %t, %v", e, found, ok, err)
		}
	}
	if blocks := float64(d.bytes.Load()) / blockBytes / entries; blocks > 1.2 {
		t.Errorf("a search has read %.1f blocks of %d runs", blocks, x.Stats().Runs)
	}
}
