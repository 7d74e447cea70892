package consumequeue

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// badPages simulates a disk on which one page of one file fails reads and writes. A new file at the same path works.
type badPages struct {
	info    fs.FileInfo // the damaged file, or nil
	from    int64
	to      int64
	flushes atomic.Int64 // flushes of all files
}

func (b *badPages) hit(info fs.FileInfo, off, n int64) bool {
	return b.info != nil && os.SameFile(info, b.info) && off < b.to && off+n > b.from
}

func (b *badPages) readAt(f *os.File, p []byte, off int64) (int, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	if b.hit(info, off, int64(len(p))) {
		return 0, syscall.EIO
	}
	return f.ReadAt(p, off)
}

type badFile struct {
	File
	b    *badPages
	info fs.FileInfo
}

func (b *badPages) open(path string, size int64) (File, error) {
	f, err := OpenFile(path, size)
	if err != nil {
		return nil, err
	}
	info, err := os.Stat(path)
	return &badFile{f, b, info}, err
}

func (f *badFile) WriteAt(p []byte, off int64) (int, error) {
	if f.b.hit(f.info, off, int64(len(p))) {
		return 0, syscall.EIO
	}
	return f.File.WriteAt(p, off)
}

func (f *badFile) Flush() error {
	f.b.flushes.Add(1)
	if f.b.hit(f.info, 0, FileBytes) {
		return syscall.EIO
	}
	return f.File.Flush()
}

// spoil damages one block of the queue's first file.
func (b *badPages) spoil(t *testing.T, s *harness, k queueKey, block int64) {
	t.Helper()
	f, err := os.Open(file(s.o.Dir, k, 0)) // keeping it open prevents the reuse of its inode
	must(t, err)
	t.Cleanup(func() { f.Close() })
	info, err := f.Stat()
	must(t, err)
	b.info, b.from, b.to = info, block*BlockBytes, (block+1)*BlockBytes
}

// grown fills two queues on the simulated disk, and restarts the index so that no block is in memory.
func (b *badPages) grown(t *testing.T, n int) *harness {
	t.Helper()
	s := newHarness(t, Options{OpenFile: b.open, ReadAt: b.readAt, CacheBytes: 2 * BlockBytes, after: func(time.Duration) <-chan time.Time {
		c := make(chan time.Time, 1)
		c <- time.Time{}
		return c
	}})
	s.start(fromStart)
	s.append(queueA, n)
	s.append(queueKey{1, 1}, n)
	must(t, s.x.Close())
	s.start(func(k queueKey) uint64 { return s.ends[k] })
	return s
}

// Unreadable entries are not retried. Every reader sees them as holes, and Repair stores them in a readable file.
func TestUnreadableEntriesAreHoles(t *testing.T) {
	b := &badPages{}
	s := b.grown(t, 5*BlockEntries)
	b.spoil(t, s, queueA, 2)
	want := offsets(2*BlockEntries, 3*BlockEntries)
	if e := s.peek(queueA, want[0]); e.Written() {
		t.Fatalf("%+v was read where nothing can be", e)
	}
	if holes := s.takeHoles(queueA); !slices.Equal(holes, want) {
		t.Fatalf("told of %v", holes)
	}
	if _, err := s.x.Search(queueA.topic, queueA.queue, entryOf(queueA, want[5]).Position); err == nil {
		t.Fatal("Search went through a hole")
	} else if _, hole := errors.AsType[*HoleError](err); !hole {
		t.Fatalf("Search: %v", err)
	}
	s.lookup(queueA, 0)
	s.lookup(queueKey{1, 1}, want[0])
	// A partial repair keeps the readable entries, and the other unreadable ones remain holes.
	s.repair(queueA, want[0], want[0]+3)
	s.takeHoles(queueA)
	for _, offset := range []uint64{0, want[0] - 1, want[0], want[2], want[len(want)-1] + 1} {
		if e := s.peek(queueA, offset); e != entryOf(queueA, offset) {
			t.Fatalf("offset %d is %+v after the repair", offset, e)
		}
	}
	s.repair(queueA, want[3], want[len(want)-1]+1)
	s.do(func() {}) // Poll repairs the blocks in memory
	s.checkAll()
	s.checkSearch(queueA, entryOf(queueA, want[5]).Position)
	must(t, s.x.Sync())
	s.append(queueA, 3)
	must(t, s.x.Close())
	checkFiles(t, s)
}

// New entries are stored even if the queue's last block is unreadable after a restart.
func TestAppendingToAnUnreadableBlock(t *testing.T) {
	b := &badPages{}
	s := b.grown(t, BlockEntries+10)
	b.spoil(t, s, queueA, 1)
	s.append(queueA, 2*BlockEntries)
	s.settled()
	if n := s.x.Stats().StoreErrors; n != 0 {
		t.Fatalf("%d stores failed", n)
	}
	s.repair(queueA, BlockEntries, BlockEntries+10)
	s.do(func() {})
	s.checkAll()
	must(t, s.x.Close())
	checkFiles(t, s)
}

// Recovery can store the rebuilt index over an unreadable file.
func TestRecoveryOverAnUnreadableFile(t *testing.T) {
	b := &badPages{}
	s := b.grown(t, 5*BlockEntries)
	s.x.Abort()
	b.spoil(t, s, queueA, 1)
	s.start(fromStart)
	s.checkAll()
	must(t, s.x.Close())
	checkFiles(t, s)
}

// The kernel marks pages as clean after a failed flush, so their entries are written again to a new file.
func TestAFileWhoseFlushFailsIsMadeAnew(t *testing.T) {
	b := &badPages{}
	s := b.grown(t, BlockEntries)
	s.append(queueA, 2*BlockEntries)
	s.settled()
	b.spoil(t, s, queueA, 100) // an unused page, so every entry is readable
	must(t, s.x.Sync())
	if info, err := os.Stat(file(s.o.Dir, queueA, 0)); err != nil || os.SameFile(info, b.info) {
		t.Fatalf("the file is the same one (%v)", err)
	}
	s.checkAll()
	must(t, s.x.Close())
	checkFiles(t, s)
}

// Replayed entries that the files already contain may be in the page cache only. The next Sync flushes those files and
// their directories.
func TestReplayedEntriesAreFlushed(t *testing.T) {
	b := &badPages{}
	s := b.grown(t, 2*BlockEntries)
	s.x.Abort()
	s.start(fromStart)
	b.flushes.Store(0)
	s.x.files.storeMu.Lock()
	names := len(s.x.files.unsyncedDirs)
	s.x.files.storeMu.Unlock()
	must(t, s.x.Sync())
	if n := b.flushes.Load(); n != 2 || names != 4 { // the index, a topic, two queues
		t.Fatalf("%d of 2 files were flushed, %d of 4 directories", n, names)
	}
}
