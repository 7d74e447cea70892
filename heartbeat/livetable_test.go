package heartbeat

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
)

// The table behaves like a map for sessions of several epochs, most of which share a chain.
func TestLiveTableIsAMap(t *testing.T) {
	rnd := newRand(t)
	var table liveTable
	want := map[uint64]*Live{}
	for range 20_000 {
		id := uint64(rnd.IntN(3))<<32 | uint64(rnd.IntN(5)*chainCount+rnd.IntN(4)*pageChains+rnd.IntN(2))
		l := want[id]
		if got := table.find(id); got != l {
			t.Fatalf("session %d is %v, not %v", id, got, l)
		}
		if l != nil {
			table.remove(l)
			delete(want, id)
		} else {
			want[id] = &Live{ID: id}
			table.add(want[id])
		}
	}
	all := slices.Collect(table.all())
	if len(all) != len(want) || slices.ContainsFunc(all, func(l *Live) bool { return want[l.ID] != l }) {
		t.Errorf("%d sessions are listed, %d are there", len(all), len(want))
	}
}

// A lookup finds its session while others in the chain are added and removed. A miss would lose a heartbeat.
func TestASessionIsFoundWhileOthersOfItsChainComeAndGo(t *testing.T) {
	var table liveTable
	stays := &Live{ID: 1}
	table.add(stays)
	var done atomic.Bool
	var reading sync.WaitGroup
	reading.Go(func() {
		for !done.Load() {
			if table.find(stays.ID) != stays {
				t.Error("the session was not found")
				return
			}
		}
	})
	for i := range uint64(100_000) {
		a, b := &Live{ID: 1 + (1+i%7)*chainCount}, &Live{ID: 1 + 8*chainCount}
		table.add(a)
		table.add(b)
		table.remove(a)
		table.remove(b)
	}
	done.Store(true)
	reading.Wait()
}
