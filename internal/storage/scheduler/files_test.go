package scheduler

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/mmaplog"
)

// patience is how long a test waits for an expected event.
const patience = time.Minute

// stuckFS is the real file system, except that creating a file of the delay index blocks until the test releases it.
type stuckFS struct {
	mmaplog.FS
	once        sync.Once
	stuck, free chan struct{}
}

func (f *stuckFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	if flag&os.O_CREATE != 0 {
		f.once.Do(func() { close(f.stuck) })
		<-f.free
	}
	return f.FS.OpenFile(name, flag, perm)
}

// MakeRoom can be cancelled while another goroutine is writing to a disk that hangs.
func TestWhoWaitsForRoomInTheIndexCanBeStopped(t *testing.T) {
	f := &stuckFS{FS: mmaplog.OS, stuck: make(chan struct{}), free: make(chan struct{})}
	index, err := delay.Open(delay.Options{Dir: t.TempDir(), FS: f, MemoryEntries: 8})
	if err != nil {
		t.Fatal(err)
	}
	for i := range uint64(100) {
		index.Add(delay.Duration, delay.Entry{Due: int64(i) + 1, Number: i + 1})
	}
	s := Scheduler{Index: index}
	written := make(chan error)
	go func() { written <- s.MakeRoom(t.Context()) }()
	<-f.stuck
	ctx, cancel := context.WithCancel(t.Context())
	waited := make(chan error)
	go func() { waited <- s.MakeRoom(ctx) }()
	cancel()
	select {
	case err := <-waited:
		if !errors.Is(err, context.Canceled) {
			t.Errorf("it ended with %v", err)
		}
	case <-time.After(patience):
		t.Fatal("it goes on though it was stopped")
	}
	close(f.free)
	if err := <-written; err != nil || !index.Room() {
		t.Fatalf("%v, room %t", err, index.Room())
	}
}

// fullFS is the real file system, except that it has no room for files of the delay index.
type fullFS struct {
	mmaplog.FS
	tried int
}

func (f *fullFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	if flag&os.O_CREATE != 0 {
		f.tried++
		return nil, &os.PathError{Op: "open", Path: name, Err: syscall.ENOSPC}
	}
	return f.FS.OpenFile(name, flag, perm)
}

// Recovery succeeds if it replays more delayed messages than the index keeps in memory, and the disk has no room for
// the index's files.
func TestAFullDiskKeepsNoBrokerFromStarting(t *testing.T) {
	f := &fullFS{FS: mmaplog.OS}
	index, err := delay.Open(delay.Options{Dir: t.TempDir(), FS: f, MemoryEntries: 8})
	if err != nil {
		t.Fatal(err)
	}
	s := Scheduler{Index: index}
	const n = 200
	for i := range uint64(n) {
		p := codec.DelayedPlace{Number: i + 1, DueMs: int64(i) + 1}
		assigned := make([]byte, codec.DelayedAssignedBytes)
		p.Put(assigned)
		if err := s.Replay(t.Context(), &mmaplog.Record{Assigned: assigned}); err != nil {
			t.Fatalf("message %d: %v", i, err)
		}
	}
	if f.tried != 1 {
		t.Errorf("a file was tried %d times", f.tried)
	}
	if got := index.Take(delay.Duration, n, n+1, nil); len(got) != n {
		t.Errorf("%d of %d messages are there", len(got), n)
	}
	if err := s.MakeRoom(t.Context()); !mmaplog.IsShortage(err) {
		t.Errorf("a later wait for room returned %v", err)
	}
}
