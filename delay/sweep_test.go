package delay

import (
	"math"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testdir"
)

// Each edit replaces the entry of its key. The other messages are due later, and are never replaced.
func TestSizeOfTheIndexFollowsTheLiveEntries(t *testing.T) {
	const memoryEntries, edits, dueMs = 400, 60_000, 1_000_000
	for name, x := range map[string]struct{ keys, others uint64 }{
		"keys that fit into memory":  {keys: 10},
		"keys that are in files":     {keys: 2000},
		"beside many other messages": {keys: 2000, others: 30_000},
	} {
		t.Run(name, func(t *testing.T) {
			var newest uint64
			isPending := func(n uint64) bool { return n <= x.others || n+x.keys > newest }
			o := Options{Dir: testdir.New(t), MemoryEntries: memoryEntries}
			o.Live = func() (uint64, bool) { return min(newest, x.others+x.keys), true }
			o.Pending = func(numbers []uint64, keep []bool) {
				for i, n := range numbers {
					keep[i] = isPending(n)
				}
			}
			index := openIndex(t, o)
			for newest < x.others+edits {
				newest++
				e := Entry{Due: dueMs, Number: newest}
				if newest <= x.others {
					e.Due *= 2
				}
				index.Add(Calendar, e)
				for newest%100 == 0 && index.WorkDue() {
					if err := index.Work(t.Context()); err != nil {
						t.Fatal(err)
					}
				}
			}
			if err := index.Sync(t.Context()); err != nil {
				t.Fatal(err)
			}
			index.Close()
			index = openIndex(t, o)
			defer index.Close()
			var live, dead uint64
			for _, e := range index.Take(Calendar, math.MaxInt64-1, math.MaxInt, nil) {
				if isPending(e.Number) {
					live++
				} else {
					dead++
				}
			}
			if live != x.keys+x.others || dead > x.keys+2*memoryEntries {
				t.Errorf("the index has %d live entries of %d, and %d dead ones", live, x.keys+x.others, dead)
			}
		})
	}
}

func TestTableForgetsTheOldestWithdrawals(t *testing.T) {
	table := NewTable(1 << 20)
	const newest = maxWithdrawnChunks * chunkNumbers
	for number := uint64(0); number <= newest; number += chunkNumbers {
		table.withdrawn.add(number+1, Replaced)
		table.withdrawn.add(number+2, Recalled)
	}
	for number, want := range map[uint64]Withdrawal{
		1: NotKnownWithdrawn, chunkNumbers + 1: Replaced, newest: NotKnownWithdrawn, newest + 1: Replaced, newest + 2: Recalled,
	} {
		if got := table.Withdrawn(number); got != want {
			t.Errorf("number %d has the withdrawal %d, want %d", number, got, want)
		}
	}
}
