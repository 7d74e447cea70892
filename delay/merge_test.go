package delay

import (
	"maps"
	"math"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/crashfs"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

// TestASyncDoesNotWaitForAMerge checks that a long merge does not delay snapshots, because a restart must replay
// everything after the latest snapshot.
func TestASyncDoesNotWaitForAMerge(t *testing.T) {
	merging, goOn := make(chan struct{}), make(chan struct{})
	x := openIndex(t, Options{Dir: t.TempDir(), MemoryEntries: 10, MaxRuns: 2, Pending: func(_ []uint64, keep []bool) {
		merging <- struct{}{}
		<-goOn
		for i := range keep {
			keep[i] = true
		}
	}})
	defer x.Close()
	number := uint64(0)
	add := func() {
		for range 20 {
			number++
			x.Add(0, Entry{Due: 1_000_000 + int64(number), Number: number})
		}
	}
	for range 2 {
		add()
		if err := x.Work(t.Context()); err != nil {
			t.Fatal(err)
		}
	}

	// Given a merge that is under way,
	add()
	worked, synced, made := make(chan error, 1), make(chan error, 1), make(chan error, 1)
	go func() { worked <- x.Work(t.Context()) }()
	<-merging

	// when the index is synced, and more entries are added than fit in memory,
	for range 5 {
		add()
	}
	go func() { synced <- x.Sync(t.Context()) }()
	go func() { made <- x.MakeRoom(t.Context()) }()

	// then both finish before the merge does.
	patience := time.After(time.Minute)
	for range 2 {
		select {
		case err := <-synced:
			if err != nil {
				t.Error(err)
			}
		case err := <-made:
			if err != nil || !x.Room() {
				t.Errorf("%v, room %t", err, x.Room())
			}
		case <-patience:
			t.Error("it waits for the merge")
		}
	}
	close(goOn)
	go func() {
		for range merging { // signals from a further merge
		}
	}()
	if err := <-worked; err != nil {
		t.Error(err)
	}
	close(merging)
	if got := x.Take(0, math.MaxInt64-1, 1000, nil); len(got) != int(number) {
		t.Errorf("%d of %d entries are there", len(got), number)
	}
}

// TestACrashDuringAMerge randomly adds, takes, recalls and syncs entries during merges, and cuts the power. The index
// that remains must fit the log and contain every entry that was synced and has not ended.
func TestACrashDuringAMerge(t *testing.T) {
	seed := testsize.Seed()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 1))
	disk := crashfs.New[mmaplog.File, mmaplog.Mapping]()
	over := map[uint64]bool{}
	m := newIndexModel()
	o := Options{Dir: filepath.Join("data", "delay"), MemoryEntries: 500, MaxRuns: 4, FS: disk}
	pending := func(numbers []uint64, keep []bool) {
		for i, n := range numbers {
			keep[i] = !over[n]
		}
	}
	o.Pending = pending
	during := 0 // crashes during merges
	crash := func() {
		after := o
		after.FS, after.Pending = disk.Crash(r), pending
		x, err := Open(after)
		if err != nil {
			t.Fatal(err)
		}
		defer x.Close()
		if err := x.Missing(); err != nil {
			t.Fatal(err)
		}
		left := *m
		left.held = [Kinds]map[uint64]Entry{maps.Clone(m.held[0]), maps.Clone(m.held[1])}
		left.lose(t, x, over)
	}
	var x *Index
	end := func(e Entry) {
		over[e.Number] = true
		delete(m.held[0], e.Number)
		delete(m.synced[0], e.Number)
	}
	add := func(n int) {
		for range n {
			e := m.entry(r)
			m.held[0][e.Number] = e
			x.Add(0, e)
		}
	}
	sync := func() {
		if err := x.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		m.synced[0] = maps.Clone(m.held[0])
	}
	o.Pending = func(numbers []uint64, keep []bool) { // in the middle of a merge
		switch r.IntN(5) {
		case 0:
			add(r.IntN(800))
		case 1:
			sync()
		case 2:
			m.nowMs += r.Int64N(200)
			got := x.Take(0, m.nowMs, 300, nil)
			for _, e := range got {
				end(e)
			}
			x.Done(0, len(got))
		case 3:
			if e, ok := m.held[0][1+r.Uint64N(m.next)]; ok {
				end(e)
			}
		case 4:
			during++
			crash()
		}
		pending(numbers, keep)
	}
	x = openIndex(t, o)
	sync()
	for range 60 {
		add(r.IntN(600))
		if err := x.Work(t.Context()); err != nil {
			t.Fatal(err)
		}
		if r.IntN(4) == 0 {
			sync()
		}
	}
	crash()
	if s := x.Stats(); s.Merged == 0 || during == 0 {
		t.Fatalf("%d runs were merged, and %d crashes were during that", s.Merged, during)
	}
	x.Close()
}
