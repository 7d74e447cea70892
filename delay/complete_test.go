package delay

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/mmaplog"
)

// blindDisk is a file system that can fail the reads of one block of one file, or act as if it were full.
type blindDisk struct {
	mmaplog.FS
	file atomic.Pointer[string] // name of the unreadable file, or nil if all can be read
	at   int64
	full atomic.Bool
}

type blindFile struct {
	mmaplog.File
	d    *blindDisk
	name string
}

func (d *blindDisk) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	f, err := d.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &blindFile{f, d, filepath.Base(name)}, nil
}

func (f *blindFile) ReadAt(b []byte, off int64) (int, error) {
	bad := f.d.file.Load()
	if bad == nil || *bad != f.name || off+int64(len(b)) <= f.d.at || off >= f.d.at+blockBytes {
		return f.File.ReadAt(b, off)
	}
	return 0, syscall.EIO
}

func (f *blindFile) WriteAt(b []byte, off int64) (int, error) {
	if f.d.full.Load() {
		return 0, syscall.ENOSPC
	}
	return f.File.WriteAt(b, off)
}

// farIndex returns an index with one run of 400 entries and two entries in memory. One of those is due among the 400,
// and the other much later.
func farIndex(t *testing.T, d *blindDisk) (*Index, *indexModel) {
	t.Helper()
	x := openIndex(t, Options{Dir: t.TempDir(), MemoryEntries: 10, FS: d})
	t.Cleanup(x.Close)
	m := newIndexModel()
	add := func(due int64) {
		m.next++
		e := Entry{Due: due, Number: m.next}
		m.held[0][e.Number] = e
		x.Add(0, e)
	}
	for i := range int64(400) {
		add(100_000 + i)
	}
	if err := x.Work(t.Context()); err != nil {
		t.Fatal(err)
	}
	add(100_350)
	add(math.MaxInt64 - 1)
	return x, m
}

// TestAnUnreadableBlockHoldsNobodyUp checks that all other entries are taken on time when one block of a run cannot be
// read. The block's entries follow after a repair, and the index stops trying to read the block.
func TestAnUnreadableBlockHoldsNobodyUp(t *testing.T) {
	for block := range int64(6) {
		// Given a run with a block that cannot be read,
		d := &blindDisk{FS: mmaplog.OS, at: blockBytes * (1 + block)}
		x, m := farIndex(t, d)
		name := fileName(1)
		d.file.Store(&name)

		// when its entries are due,
		got := x.Take(0, 200_000, 1000, nil)

		// then all other entries are taken, and the index reports that it is incomplete;
		lost := min(blockEntries, 400-int(block)*blockEntries)
		if len(got) != 401-lost || x.Missing() == nil {
			t.Fatalf("block %d: %d entries came, missing: %v", block, len(got), x.Missing())
		}
		if !errors.Is(x.Missing(), syscall.EIO) {
			t.Errorf("what is missing does not say why: %v", x.Missing())
		}
		if err := x.Each(0, 0, 200_000, func(Entry) bool { return true }); err == nil {
			t.Error("a look through the index does not say that something is missing")
		}

		// and after a repair every entry can be taken, also a second time, and the damaged file is removed.
		m.repair(t, x)
		x.GiveBack(0)
		if err := x.Work(t.Context()); err != nil {
			t.Fatal(err)
		}
		m.nowMs = 200_000
		m.take(t, x, 0, 1000, nil)
		if err := x.Missing(); err != nil {
			t.Errorf("block %d was mended and is missing again: %v", block, err)
		}
	}
}

// TestAnIndexThatLacksSomethingIsNotOpenedAgain covers a broker that stops after finding damage but before repairing
// it. The next Open must report the index as incomplete, although the listed files are intact.
func TestAnIndexThatLacksSomethingIsNotOpenedAgain(t *testing.T) {
	d := &blindDisk{FS: mmaplog.OS, at: blockBytes}
	x, m := farIndex(t, d)
	name := fileName(1)
	d.file.Store(&name)
	x.Done(0, len(x.Take(0, 200_000, 1000, nil)))
	if err := errors.Join(x.Work(t.Context()), x.Sync(t.Context())); err != nil {
		t.Fatal(err)
	}
	x.Close()
	x = openIndex(t, x.o)
	if x.Missing() == nil {
		t.Fatal("nothing is said to be missing")
	}

	// After a repair, the index opens as complete.
	d.file.Store(nil)
	m.repair(t, x)
	if err := x.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	m.synced[0] = maps.Clone(m.held[0])
	x.Close()
	x = openIndex(t, x.o)
	defer x.Close()
	if err := x.Missing(); err != nil {
		t.Fatal(err)
	}
	m.lose(t, x, nil)
}

// TestDamageWhileTheIndexIsMended checks that a loss found during a repair leaves the index incomplete.
func TestDamageWhileTheIndexIsMended(t *testing.T) {
	x := openIndex(t, Options{Dir: t.TempDir()})
	defer x.Close()
	first, second := errors.New("first"), errors.New("second")
	x.Miss(first)
	if err := x.Mend(func() error { x.Miss(second); return nil }); err != nil {
		t.Fatal(err)
	}
	if err := x.Missing(); !errors.Is(err, second) {
		t.Fatalf("missing: %v", err)
	}
	nothingToAdd(t, x)
	if err := x.Missing(); err != nil {
		t.Fatalf("missing: %v", err)
	}
}

func TestPendingRestoreDoesNotHideALossDuringTheRepair(t *testing.T) {
	x := openIndex(t, Options{Dir: t.TempDir()})
	defer x.Close()
	loss := errors.New("a bad block")
	if err := x.Mend(func() error { x.Miss(loss); return mmaplog.ErrRestorePending }); err == nil || x.Missing() != loss {
		t.Errorf("the repair returned %v, and the index lacks entries because of %v", err, x.Missing())
	}
	if err := x.Mend(func() error { return mmaplog.ErrRestorePending }); err == nil || x.Missing() != err {
		t.Errorf("the second repair returned %v, and the index lacks entries because of %v", err, x.Missing())
	}
}

// TestFilesForgetOnlyWhatIsOverForGood checks that a manifest whose merged file omits a message is stored only after
// the record that ended the message is durable. Otherwise a power loss could bring back a message that no file
// contains.
func TestFilesForgetOnlyWhatIsOverForGood(t *testing.T) {
	var end, durable atomic.Uint64 // log positions
	over := map[uint64]bool{}
	o := Options{
		Dir: t.TempDir(), MemoryEntries: 10, MaxRuns: 2,
		Pending: func(numbers []uint64, keep []bool) {
			for i, n := range numbers {
				keep[i] = !over[n]
			}
		},
		Anchor: func() Anchor { return Anchor{Position: end.Load()} },
		Durable: func(_ context.Context, position uint64) error {
			if durable.Load() < position {
				return context.DeadlineExceeded
			}
			return nil
		},
	}
	x := openIndex(t, o)
	add := func() {
		for range 20 {
			end.Add(1)
			x.Add(0, Entry{Due: 1_000_000 + int64(end.Load()), Number: end.Load()})
		}
		durable.Store(end.Load())
		if err := x.Work(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	add()
	add()
	if err := x.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	before := end.Load()

	// Given a message that was recalled, by a record that is not durable, and a merge that leaves it out,
	add()
	end.Add(1)
	over[5] = true
	if err := x.Work(t.Context()); err != nil {
		t.Fatal(err)
	}
	x.Add(0, Entry{Due: 2_000_000, Number: 1000})

	// when the index is synced and a power loss removes that record,
	if err := x.Sync(t.Context()); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the index was synced before the log: %v", err)
	}
	x.Close()
	delete(over, 5)

	// then the index has its earlier contents, including the recalled message.
	x = openIndex(t, o)
	defer x.Close()
	got := x.Take(0, math.MaxInt64-1, 1000, nil)
	for n := uint64(1); n <= before; n++ {
		if !slices.ContainsFunc(got, func(e Entry) bool { return e.Number == n }) {
			t.Fatalf("entry %d is lost", n)
		}
	}
}

// TestWhatIsDueIsNeverHidden checks that NextDue sees entries while they move from the queue of added entries to the
// heap.
func TestWhatIsDueIsNeverHidden(t *testing.T) {
	x := openIndex(t, Options{Dir: t.TempDir(), MemoryEntries: 1 << 20})
	defer x.Close()
	const n = 200_000
	var due atomic.Int64
	due.Store(never)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := range int64(n) {
			x.Add(0, Entry{Due: n - i, Number: uint64(i + 1)})
			due.Store(n - i)
			x.WorkDue()
		}
	}()
	for want := int64(never); want != 1; {
		want = due.Load()
		if got, _ := x.NextDue(0); got > want {
			t.Errorf("the next is due at %d, and %d is said", want, got)
			break
		}
	}
	<-done
}

// TestWhoWaitsForRoomIsToldWhenMessagesAreOver checks that OnRoom is called when Done frees entries that were taken
// from the heap.
func TestWhoWaitsForRoomIsToldWhenMessagesAreOver(t *testing.T) {
	told := 0
	x := openIndex(t, Options{Dir: t.TempDir(), MemoryEntries: 1, OnRoom: func() { told++ }})
	defer x.Close()
	for i := range uint64(10) {
		x.Add(0, Entry{Due: 1, Number: i + 1})
	}
	if x.Room() {
		t.Fatal("there is room")
	}
	x.Take(0, 1, 10, nil)
	x.Done(0, 2)
	if x.Room() || told != 0 {
		t.Fatalf("room %t, told %d times", x.Room(), told)
	}
	x.Done(0, 5)
	if !x.Room() || told != 1 {
		t.Fatalf("room %t, told %d times", x.Room(), told)
	}
}

// TestAFullDiskGetsBackWhatIsOver checks that the files of finished entries are deleted even when nothing can be
// written, and that no other entry is lost.
func TestAFullDiskGetsBackWhatIsOver(t *testing.T) {
	// Given a full disk, and a file in the manifest whose entries are all done,
	d := &blindDisk{FS: mmaplog.OS}
	x, m := farIndex(t, d)
	if err := x.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	x.Done(0, len(x.Take(0, 200_000, 1000, nil)))
	maps.DeleteFunc(m.held[0], func(_ uint64, e Entry) bool { return e.Due <= 200_000 })
	d.full.Store(true)

	// when there is more to write,
	for range 20 {
		m.next++
		e := Entry{Due: math.MaxInt64 - 2, Number: m.next}
		m.held[0][e.Number] = e
		x.Add(0, e)
	}
	if err := x.Work(t.Context()); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("work on a full disk: %v", err)
	}

	// then the file is deleted, and once there is space again, all pending entries are present, also after a restart.
	if _, err := os.Stat(filepath.Join(x.o.Dir, fileName(1))); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the file is still there: %v", err)
	}
	d.full.Store(false)
	if err := x.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	m.synced[0] = maps.Clone(m.held[0])
	x.Close()
	x = openIndex(t, x.o)
	defer x.Close()
	if err := x.Missing(); err != nil {
		t.Fatal(err)
	}
	m.lose(t, x, nil)
}
