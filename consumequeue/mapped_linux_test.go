package consumequeue

import (
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/internal/storage/indexsum"
	"github.com/leasemq/leasemq/mmaplog"
)

// appendBlocks appends n blocks, each with a write of its own.
func (s *harness) appendBlocks(k queueKey, n int) {
	s.t.Helper()
	for range n {
		s.append(k, BlockEntries)
		if err := s.x.awaitWriter(); err != nil {
			s.t.Fatal(err)
		}
	}
}

func (s *harness) wantMapped(want int, when string) {
	s.t.Helper()
	maps, err := os.ReadFile("/proc/self/maps")
	if got := strings.Count(string(maps), s.o.Dir+"/"); err != nil || got != want {
		s.t.Fatalf("%s, %d files are mapped, want %d (error: %v)", when, got, want, err)
	}
}

func TestOnlyTheLastFileOfABusyQueueIsMapped(t *testing.T) {
	var diskIsShort atomic.Bool
	s := newHarness(t, Options{MayMap: func() bool { return !diskIsShort.Load() }})
	s.start(fromStart)
	for range 2 * busyWrites {
		s.append(queueA, 1)
		must(t, s.x.Sync())
	}
	s.wantMapped(0, "while the queue is quiet")
	s.appendBlocks(queueA, busyWrites+1)
	s.wantMapped(1, "while the queue is busy")
	diskIsShort.Store(true)
	s.appendBlocks(queueA, 1)
	s.wantMapped(0, "near the watermark")
	diskIsShort.Store(false)
	s.appendBlocks(queueA, 1)
	s.wantMapped(1, "when the disk has room again")
	s.appendBlocks(queueA, FileEntries/BlockEntries)
	s.wantMapped(1, "in the second file")
	must(t, s.x.Close())
	s.wantMapped(0, "after Close")
	checkFiles(t, s)
	s.start(fromStart)
	s.wantMapped(0, "after recovery")
}

func TestWriteDuringAFlushAvoidsTheMapping(t *testing.T) {
	var flushing atomic.Bool
	s := newHarness(t, Options{MayMap: func() bool {
		if flushing.Load() {
			t.Error("a write during a flush tried the mapping")
		}
		return true
	}})
	s.start(fromStart)
	s.appendBlocks(queueA, busyWrites+1)
	s.wantMapped(1, "before the flush")
	s.x.files.storeMu.Lock()
	o, _ := s.x.files.stores.Get(keyOf(s.x.queues[queueA], 0))
	o.File = &flushNoted{o.File, func() {
		flushing.Store(true)
		defer flushing.Store(false)
		s.appendBlocks(queueA, 1)
	}}
	s.x.files.storeMu.Unlock()
	must(t, s.x.Sync())
	s.x.files.closeStore(keyOf(s.x.queues[queueA], 0))
	s.checkAll()
}

func TestMappingsAreBoundedAndEndWithTheirTopic(t *testing.T) {
	const writable = 2
	s := newHarness(t, Options{MaxOpenFiles: 2 * writable})
	s.start(fromStart)
	for queue := range uint16(3 * writable) {
		s.appendBlocks(queueKey{1, queue}, busyWrites+1)
	}
	s.wantMapped(writable, "with more busy queues than open files")
	s.do(func() { s.x.Drop(1) })
	s.swept()
	s.wantMapped(0, "after the deletion of the topic")
}

func TestReadAheadDoesNotMakeAMappedFileAllocateMore(t *testing.T) {
	if os.Getpagesize() != 4<<10 {
		t.Skip("the limit assumes pages of 4 KiB")
	}
	s := newHarness(t, Options{Dir: t.TempDir()}) // the default may be on tmpfs, which does not read ahead
	s.start(fromStart)
	s.appendBlocks(queueA, busyWrites+1)
	path := file(s.o.Dir, queueA, 0)
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()
	for block := make([]byte, BlockEntries*EntryBytes); err == nil; { // small reads make the folios grow
		_, err = f.Read(block)
	}
	for s.ends[queueA] < FileEntries-allocateEntries {
		s.appendBlocks(queueA, allocateEntries/BlockEntries)
		var stat unix.Stat_t
		must(t, unix.Stat(path, &stat))
		// The second step leaves room for the file system's own blocks.
		limit := int64(s.ends[queueA]+2*allocateEntries) * (EntryBytes + indexsum.Bytes)
		if got := stat.Blocks * 512; got > limit {
			t.Fatalf("%d entries take %d bytes, want at most %d", s.ends[queueA], got, limit)
		}
	}
}

func TestFailedStoreIsRepeatedWithASystemCall(t *testing.T) {
	s := newHarness(t, Options{})
	s.start(fromStart)
	s.appendBlocks(queueA, busyWrites+1)
	s.wantMapped(1, "before the failure")
	s.x.files.storeMu.Lock()
	o, _ := s.x.files.stores.Get(keyOf(s.x.queues[queueA], 0))
	err := unix.Mprotect(o.tail.m.Bytes(), unix.PROT_READ)
	s.x.files.storeMu.Unlock()
	must(t, err)
	from := s.ends[queueA]
	s.appendBlocks(queueA, busyWrites+1)
	s.wantMapped(0, "after the failure")
	var got [1]Entry
	must(t, s.x.files.read(s.x.queues[queueA], from, got[:]))
	if got[0] != entryOf(queueA, from) {
		t.Errorf("the file has the entry %+v", got[0])
	}
}

func TestFullDiskUnderAMappingIsNotDamage(t *testing.T) {
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=100k"); err != nil {
		t.Skipf("cannot mount a small file system: %v", err)
	}
	t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	s := newHarness(t, Options{Dir: dir})
	s.start(fromStart)
	s.appendBlocks(queueA, busyWrites+1)
	s.wantMapped(1, "before the disk is full")
	s.append(queueA, 2*allocateEntries)
	if err := s.x.Sync(); !mmaplog.IsFull(err) || s.x.files.recreations.Load() != 0 {
		t.Fatalf("Sync returned %v, and %d files were recreated", err, s.x.files.recreations.Load())
	}
	must(t, unix.Mount("tmpfs", dir, "tmpfs", unix.MS_REMOUNT, "size=1m"))
	must(t, s.x.Close())
	s.startWithoutReplay()
	s.checkAll()
}
