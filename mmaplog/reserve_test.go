package mmaplog

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// copyingDisk is a full disk that takes room for whatever is written to a segment, and gets some when a file of the
// reserve is removed.
type copyingDisk struct {
	*memFS
	room atomic.Int64 // in writes
}

func newCopyingDisk() *copyingDisk {
	d := &copyingDisk{memFS: newMemFS()}
	d.room.Store(1 << 40)
	d.SetFault(func(op, name string) error {
		_, notNumber := strconv.Atoi(name)
		switch reserved := notNumber == nil; {
		case op == "remove" && reserved:
			d.room.Add(2)
		case op == "write" && !reserved && d.room.Add(-1) < 0:
			d.room.Add(1)
			return syscall.ENOSPC
		}
		return nil
	})
	return d
}

// TestOverwritingWithoutRoomTakesTheReserve: an allocated segment is no promise where what is overwritten is copied.
// The log uses what it holds for that, also at a start; then it waits for room, and loses nothing.
func TestOverwritingWithoutRoomTakesTheReserve(t *testing.T) {
	disk := newCopyingDisk()
	o := smallOptions(disk, IOStaged)
	r, _ := open(t, o)
	const held = 8 << 20
	if err := r.Reserve(held); err != nil || r.Reserved() != held {
		t.Fatalf("%d bytes are held: %v", r.Reserved(), err)
	}
	testwait.Until(t, "the second segment", func() bool { return r.prepared.Load() == 2 }) // its header is a write too
	disk.room.Store(0)
	for range 4 {
		r.add(100)
		if err := r.Sync(); err != nil {
			t.Fatal(err)
		}
	}
	if left := r.Reserved(); left != held-2*held/reservePieces {
		t.Fatalf("%d bytes are still held after writes that need the room of two pieces", left)
	}
	r.Abort()

	r, k := open(t, o) // rewrites the end of the log
	sameRecords(t, r.appended, nil)
	if len(k.own()) != 4 || r.Reserved() == 0 || r.Reserved() >= held-2*held/reservePieces {
		t.Fatalf("%d records, %d bytes held", len(k.own()), r.Reserved())
	}
	if r.GiveReserve(held) == 0 || r.Reserved() != 0 {
		t.Fatalf("%d bytes are held after the whole reserve was freed", r.Reserved())
	}
	disk.room.Store(0)
	r.add(100)
	done := r.await(r.Appended())
	r.Kick()
	disk.room.Store(1 << 40)
	if err := <-done; err != nil {
		t.Fatalf("the log does not go on when there is room: %v", err)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
}

// Close does not wait for disk space, which may never become free.
func TestAFullDiskDoesNotKeepTheLogFromStopping(t *testing.T) {
	disk := newCopyingDisk()
	r, _ := open(t, smallOptions(disk, IOStaged))
	disk.room.Store(0)
	r.add(100)
	r.Kick()
	if err := r.Close(); !IsFull(err) {
		t.Fatalf("the stop says %v", err)
	}
}

// TestReserveFollowsWhatIsAskedFor, also when the disk has less.
func TestReserveFollowsWhatIsAskedFor(t *testing.T) {
	fs := newMemFS()
	r, _ := open(t, smallOptions(fs, IOStaged))
	defer r.Abort()
	for _, want := range []int64{1 << 20, 8 << 20, 8<<20 + 1, 0} {
		if err := r.Reserve(want); err != nil || r.Reserved() != want {
			t.Fatalf("%d bytes are held, not %d: %v", r.Reserved(), want, err)
		}
	}
	_, total, err := fs.Space("/")
	if err != nil {
		t.Fatal(err)
	}
	fs.SetSpace(total)
	if err := r.Reserve(1 << 50); !IsFull(err) {
		t.Fatalf("more than the disk has: %v", err)
	}
}

// stagedOnlyFS is a file system on which mapped segments are dangerous.
type stagedOnlyFS struct{ *memFS }

func (stagedOnlyFS) Traits(string) Traits { return Traits{CopiesOnWrite: true, StagedOnly: true} }

// TestMappedIsNeverUsedWhereItIsDangerous: not chosen, not when it was asked for.
func TestMappedIsNeverUsedWhereItIsDangerous(t *testing.T) {
	for _, mode := range []IOMode{IOAuto, IOMapped, IOStaged} {
		r, _ := open(t, smallOptions(stagedOnlyFS{newMemFS()}, mode))
		if got := r.Recovery().IO; got != IOStaged {
			t.Errorf("%s: the log is written %s", mode, got)
		}
		r.Abort()
	}
}

// TestZeroRangeKeepsBlocks: what was written reads as zeroes, what was only allocated stays so, and no block is given
// back.
func TestZeroRangeKeepsBlocks(t *testing.T) {
	const size, from = 1 << 20, 5000
	path := filepath.Join(t.TempDir(), "f")
	f, err := OS.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := f.Allocate(0, size); err != nil {
		t.Fatal(err)
	}
	for _, off := range []int64{0, 300_000, size - 10_000} {
		if _, err := f.WriteAt(bytes.Repeat([]byte{1}, 10_000), off); err != nil {
			t.Fatal(err)
		}
	}
	if err := f.ZeroRange(from, size-from); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(path)
	want := append(bytes.Repeat([]byte{1}, from), make([]byte, size-from)...)
	if err != nil || !bytes.Equal(b, want) {
		t.Fatalf("not what is expected: %v", err)
	}
}

// TestACopiedReserveIsHeldAgain: a copy of a data directory has holes for what was only allocated.
func TestACopiedReserveIsHeldAgain(t *testing.T) {
	o := smallOptions(OS, IOStaged)
	o.Dir = t.TempDir()
	r, _ := open(t, o)
	const held = 1 << 20
	if err := r.Reserve(held); err != nil {
		t.Fatal(err)
	}
	r.Abort()
	pieces, err := filepath.Glob(filepath.Join(o.Dir, reserveDirName, "*"))
	if err != nil || len(pieces) == 0 {
		t.Fatal(pieces, err)
	}
	for _, path := range pieces {
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(os.Truncate(path, 0), os.Truncate(path, info.Size())); err != nil {
			t.Fatal(err)
		}
	}
	r, _ = open(t, o)
	blocks := int64(0)
	for _, path := range pieces {
		var s syscall.Stat_t
		if err := syscall.Stat(path, &s); err != nil {
			t.Fatal(err)
		}
		blocks += s.Blocks * 512
	}
	if r.Reserved() != held || blocks < held {
		t.Errorf("%d bytes are said to be held, and %d are", r.Reserved(), blocks)
	}
}

// TestACopiedReserveWithoutRoom: what cannot be held is not counted.
func TestACopiedReserveWithoutRoom(t *testing.T) {
	disk := newMemFS()
	o := smallOptions(disk, IOStaged)
	r, _ := open(t, o)
	if err := r.Reserve(1 << 20); err != nil {
		t.Fatal(err)
	}
	r.Abort()
	disk.SetFault(func(op, name string) error {
		if _, err := strconv.Atoi(name); err == nil && op == "allocate" {
			return syscall.ENOSPC
		}
		return nil
	})
	r, _ = open(t, o)
	if r.Reserved() != 0 {
		t.Errorf("%d bytes are said to be held", r.Reserved())
	}
}

// TestAFullLogStartsOnAFullDisk: where the last segment is complete, a start needs another one, and takes it from the
// reserve.
func TestAFullLogStartsOnAFullDisk(t *testing.T) {
	disk := newMemFS()
	o := smallOptions(disk, IOStaged)
	r, _ := open(t, o)
	if err := r.Reserve(4 * int64(r.geo.segmentBytes)); err != nil {
		t.Fatal(err)
	}
	for r.geo.segment(r.Appended()) == 0 {
		r.add(r.MaxRecord() / 4)
	}
	if err := r.Sync(); err != nil {
		t.Fatal(err)
	}
	second := r.segmentPath(1)
	r.Abort()
	segments, err := disk.ReadDir(filepath.Dir(second))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range segments {
		if name >= filepath.Base(second) {
			if err := disk.Remove(filepath.Join(filepath.Dir(second), name)); err != nil {
				t.Fatal(err)
			}
		}
	}
	given := 0
	disk.SetFault(func(op, name string) error {
		_, notNumber := strconv.Atoi(name)
		switch {
		case op == "remove" && notNumber == nil:
			given++
		case op == "allocate" && notNumber != nil && given < 3:
			return syscall.ENOSPC
		}
		return nil
	})
	r, _ = open(t, o)
	defer r.Abort()
	if given != 3 || r.Reserved() == 0 {
		t.Errorf("%d pieces of the reserve were given, %d bytes are left", given, r.Reserved())
	}
}
