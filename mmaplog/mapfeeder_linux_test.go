package mmaplog

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// procNumber returns the number that a pattern captures in a file of /proc.
func procNumber(t *testing.T, path, pattern string) int64 {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Skip(err)
	}
	match := regexp.MustCompile(pattern).FindSubmatch(text)
	if match == nil {
		t.Fatalf("%s does not match %s", path, pattern)
	}
	n, _ := strconv.ParseInt(string(match[1]), 10, 64)
	return n
}

// mappedSegment returns the feeder of a new segment on the real disk, and its path.
func mappedSegment(t *testing.T, size int64) (feeder, string) {
	t.Helper()
	dir := t.TempDir()
	if !suitsMappings(OS, dir) {
		t.Skip("the test needs ext4 or XFS, and Linux 5.14")
	}
	path := filepath.Join(dir, "mapped-segment")
	file, err := newSegmentFile(OS, path, segmentHeader{formatVersion, size, 0})
	if err != nil {
		t.Fatal(err)
	}
	l := &Log{mode: IOMapped, o: Options{Policy: SyncAlways}}
	f, err := l.newFeeder(file, path, size)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.close() })
	return f, path
}

func TestSmallMappedWritesDirtyOnlyTheirPages(t *testing.T) {
	const size = 16 << 20
	f, path := mappedSegment(t, size)
	if _, err := os.ReadFile(path); err != nil { // read-ahead leaves large folios
		t.Fatal(err)
	}
	wantOnlyTheirPagesDirtied(t, f, size/2)
}

func TestReaderOfTheLiveSegmentDoesNotMultiplyTheWrites(t *testing.T) {
	const size = 16 << 20
	f, path := mappedSegment(t, size)
	off := int64(size / 2)
	write := func() {
		if err := f.write(make([]byte, smallWriteBytes/2), off); err != nil {
			t.Fatal(err)
		}
		off += smallWriteBytes / 2
	}
	for range zeroAfterWrites {
		write()
	}
	if _, err := os.ReadFile(path); err != nil { // read-ahead leaves large folios after the zeros
		t.Fatal(err)
	}
	for off < f.(*mappedFeeder).staged.zeroed {
		write()
	}
	wantOnlyTheirPagesDirtied(t, f, off)
}

// wantOnlyTheirPagesDirtied makes small flushed writes from an offset on.
func wantOnlyTheirPagesDirtied(t *testing.T, f feeder, from int64) {
	const writeBytes, writes = 1000, 40
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	dirtied := func() int64 { return procNumber(t, "/proc/thread-self/io", `\nwrite_bytes: (\d+)`) }
	before := dirtied()
	for off := from; off < from+writes*writeBytes; off += writeBytes {
		if err := f.write(make([]byte, writeBytes), off); err != nil {
			t.Fatal(err)
		}
		if err := f.sync(off, off+writeBytes); err != nil {
			t.Fatal(err)
		}
	}
	// A write touches up to two pages, and may dirty as many of the file system's own.
	if got, limit := dirtied()-before, zeroAheadBytes+writes*4*pageBytes; got > limit {
		t.Errorf("%d flushed writes dirtied %d bytes, want at most %d", writes, got, limit)
	}
}

// pausedFile is a file whose Datasync first receives twice from a channel.
type pausedFile struct {
	File
	steps chan struct{}
}

func (f pausedFile) Datasync() error {
	<-f.steps
	<-f.steps
	return f.File.Datasync()
}

func TestWriteDuringAFlushAvoidsTheMapping(t *testing.T) {
	f, path := mappedSegment(t, windowBytes)
	mapped, steps, flushed := f.(*mappedFeeder), make(chan struct{}), make(chan error)
	mapped.staged.file = pausedFile{mapped.staged.file, steps}
	go func() { flushed <- f.sync(0, pageBytes) }()
	steps <- struct{}{}
	during := f.write([]byte("during"), pageBytes)
	steps <- struct{}{}
	if err := errors.Join(during, <-flushed, f.write([]byte("after"), pageBytes+int64(len("during")))); err != nil {
		t.Fatal(err)
	}
	if got := mapped.stats.populatedBytes.Load(); got != int64(len("after")) {
		t.Errorf("%d bytes went through the mapping, want only those after the flush", got)
	}
	if content, err := os.ReadFile(path); err != nil || !bytes.HasPrefix(content[pageBytes:], []byte("duringafter")) {
		t.Errorf("the file lacks a write (error: %v)", err)
	}
}

func TestOnlyTheLastWindowOfAMappedSegmentIsResident(t *testing.T) {
	const size = 4 * windowBytes
	f, _ := mappedSegment(t, size)
	b := make([]byte, bulkBytes/2)
	for off := int64(0); off < size-windowBytes/2; off += int64(len(b)) {
		if err := f.write(b, off); err != nil {
			t.Fatal(err)
		}
	}
	if got := procNumber(t, "/proc/self/smaps", `(?s)/mapped-segment\n.*?Rss: +(\d+)`) << 10; got == 0 || got > windowBytes {
		t.Errorf("%d bytes are resident, want 1 to %d", got, windowBytes)
	}
}

func TestLimitOnVirtualMemoryDoesNotSuitMappings(t *testing.T) {
	dir := t.TempDir()
	if !suitsMappings(OS, dir) {
		t.Skip("the system does not suit mappings anyway")
	}
	const harmlessBytes = 1 << 60
	if err := unix.Setrlimit(unix.RLIMIT_AS, &unix.Rlimit{Cur: harmlessBytes, Max: unix.RLIM_INFINITY}); err != nil {
		t.Fatal(err)
	}
	defer unix.Setrlimit(unix.RLIMIT_AS, &unix.Rlimit{Cur: unix.RLIM_INFINITY, Max: unix.RLIM_INFINITY})
	if suitsMappings(OS, dir) {
		t.Error("the limit is ignored")
	}
}
