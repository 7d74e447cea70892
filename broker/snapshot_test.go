package broker

import (
	"fmt"
	"io"
	"io/fs"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestAStartBeginsWithTheSnapshot(t *testing.T) {
	// Given a broker with state, a snapshot, and some records behind it,
	r := newRig(t, nil)
	c, session, receipt := r.busy()
	taken := r.take()
	c.sendBodies("t0", "later")
	r.commit()
	want := r.e.Hash()
	// when it is killed and starts again,
	r.e.Abort()
	r.open()
	// then only what lies behind the snapshot was replayed, into the same state,
	found := r.e.Log().Recovery()
	if found.From != taken.Position || found.Records == 0 || found.Records > 3 {
		t.Fatalf("replayed %d records from %d, the snapshot is of %d", found.Records, found.From, taken.Position)
	}
	got := r.e.Hash()
	if got[0] != want[0] || got[1] != want[1] { // the leases' has the new epoch in it
		t.Fatalf("the state is %x, was %x", got, want)
	}
	if err := r.e.Check(); err != nil {
		t.Fatal(err)
	}
	// and a lease of before is settled by its receipt.
	if res := r.dial().ack(session, receipt); res[0].Status != protocol.OK {
		t.Fatalf("ack: %s", res[0].Status)
	}
}

func TestAnOrderlyStopLeavesNothingToReplay(t *testing.T) {
	r := newRig(t, nil)
	r.busy()
	r.commit()
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	r.open()
	if found := r.e.Log().Recovery(); found.From == 0 || found.Records != 1 || !found.CleanStop {
		t.Fatalf("replayed %d records from %d, clean stop %t", found.Records, found.From, found.CleanStop)
	}
}

// TestTheIndexIsBuiltAnewBehindASnapshot: whatever happens to the index files, a start mends them from the log.
func TestTheIndexIsBuiltAnewBehindASnapshot(t *testing.T) {
	t.Parallel()
	for what, harm := range map[string]func(path string) error{
		"removed":        os.Remove,
		"truncated":      func(p string) error { return os.Truncate(p, 4096) },
		"empty":          func(p string) error { return os.Truncate(p, 0) },
		"too long":       func(p string) error { return os.Truncate(p, 2<<20) },
		"zeroed":         func(p string) error { return os.WriteFile(p, make([]byte, 1<<20), 0o644) },
		"of other bytes": func(p string) error { return os.WriteFile(p, []byte(strings.Repeat("garbage!", 1<<17)), 0o644) },
	} {
		t.Run(what, func(t *testing.T) {
			r := newRig(t, nil)
			c := r.dial()
			for i := range 300 {
				c.sendBodies("jobs", fmt.Sprint(i))
			}
			r.take()
			c.sendBodies("jobs", "300")
			r.commit()
			r.e.Abort()
			err := filepath.WalkDir(filepath.Join(r.o.Dir, "queues"), func(path string, d fs.DirEntry, err error) error {
				if err != nil || d.IsDir() {
					return err
				}
				return harm(path)
			})
			if err != nil {
				t.Fatal(err)
			}
			r.open()
			r.takeAll("jobs", 301)
		})
	}
}

// A start does not replay what the snapshot covers, so those entries must be durable before the next snapshot too.
func TestARebuiltIndexSurvivesAPowerCut(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	for i := range 300 {
		c.sendBodies("jobs", fmt.Sprint(i))
	}
	r.take()
	r.e.Abort()
	if err := os.RemoveAll(filepath.Join(r.o.Dir, "queues")); err != nil {
		t.Fatal(err)
	}
	disk := newIndexDisk()
	r.o.Internal.IndexFile = disk.open
	r.open()
	if !r.e.node.Reindexed {
		t.Fatal("the start did not rebuild the missing index")
	}
	r.e.Abort()
	if lost := disk.crash(t, rand.New(rand.NewPCG(1, 1))); lost > 0 {
		t.Errorf("the power cut lost %d files or sectors of the index", lost)
	}
	r.open()
	if r.e.node.Reindexed {
		t.Error("the start after the power cut rebuilt the index again")
	}
	r.takeAll("jobs", 300)
}

// TestNoPauseWhileASnapshotIsWritten: what happens while the file is being written is not in it, and is not held up by it.
func TestTrafficGoesOnWhileASnapshotIsWritten(t *testing.T) {
	disk := &slowSnapshots{FS: unsyncedFS{mmaplog.OS}, at: make(chan struct{}), goOn: make(chan struct{})}
	r := newRig(t, func(o *Options) { o.Internal.FS = disk })
	c, session, receipt := r.busy()
	// Given a snapshot whose file is stuck in its first write,
	done := make(chan error, 1)
	go func() {
		_, err := r.e.Snapshot()
		done <- err
	}()
	<-disk.at
	// when messages are sent, granted and settled,
	c.sendBodies("t0", "meanwhile")
	c.pop(popRequest(session, "t0", 1))
	if res := c.ack(session, receipt); res[0].Status != protocol.OK {
		t.Fatalf("ack: %s", res[0].Status)
	}
	close(disk.goOn)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	// then a start finds all of it.
	r.commit()
	want := r.e.Hash()
	r.e.Abort()
	r.open()
	if found := r.e.Log().Recovery(); found.From == 0 || found.Records < 3 {
		t.Fatalf("%d records were replayed from %d", found.Records, found.From)
	}
	if got := r.e.Hash(); got[0] != want[0] || got[1] != want[1] {
		t.Fatal("another state")
	}
}

// slowSnapshots stops the first write to a snapshot until it is let go on.
type slowSnapshots struct {
	mmaplog.FS
	at, goOn chan struct{}
	once     bool
}

type slowFile struct {
	mmaplog.File
	fs *slowSnapshots
}

func (f *slowSnapshots) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil || !strings.Contains(name, ".snap.tmp") || f.once {
		return file, err
	}
	f.once = true
	return &slowFile{file, f}, nil
}

func (f *slowFile) WriteAt(b []byte, off int64) (int, error) {
	if off == 0 {
		close(f.fs.at)
		<-f.fs.goOn
	}
	return f.File.WriteAt(b, off)
}

func TestASnapshotThatFailsLeavesTheOnesBefore(t *testing.T) {
	t.Parallel()
	for n := 1; ; n++ {
		disk := &failingSnapshots{FS: unsyncedFS{mmaplog.OS}}
		r := newRig(t, func(o *Options) { o.Internal.FS = disk })
		r.busy()
		first := r.take()
		r.dial().sendBodies("t0", "more")
		// Given that the n-th operation on a snapshot's file, or in its directory, fails,
		disk.left.Store(int64(n))
		_, err := r.e.Snapshot()
		failed := disk.left.Swap(0) <= 0
		// when it had to be done, then the snapshot is none, and the broker goes on;
		if failed == (err == nil) {
			t.Fatalf("operation %d: failed %t, error %v", n, failed, err)
		}
		c := r.dial()
		c.sendBodies("t0", "still served")
		r.commit()
		want := r.e.Hash()
		// and the next start begins with a good one.
		r.e.Abort()
		r.open()
		if found := r.e.Log().Recovery(); found.From < first.Position {
			t.Fatalf("operation %d: replay began at %d, there is a snapshot of %d", n, found.From, first.Position)
		}
		if got := r.e.Hash(); got[0] != want[0] || got[1] != want[1] {
			t.Fatalf("operation %d: another state", n)
		}
		if !failed {
			t.Logf("%d operations", n-1)
			return
		}
	}
}

// failingSnapshots fails one operation on snapshots.
type failingSnapshots struct {
	mmaplog.FS
	left countdown
}

func (f *failingSnapshots) fails(name string) bool {
	return strings.Contains(name, "snapshots") && f.left.hit()
}

func (f *failingSnapshots) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	if f.fails(name) {
		return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.EIO}
	}
	file, err := f.FS.OpenFile(name, flag, perm)
	return &failingFile{file, f, name}, err
}

func (f *failingSnapshots) Rename(from, to string) error {
	if f.fails(from) {
		return syscall.EIO
	}
	return f.FS.Rename(from, to)
}

func (f *failingSnapshots) SyncDir(dir string) error {
	if f.fails(dir) {
		return syscall.EIO
	}
	return f.FS.SyncDir(dir)
}

type failingFile struct {
	mmaplog.File
	fs   *failingSnapshots
	name string
}

func (f *failingFile) WriteAt(b []byte, off int64) (int, error) {
	if f.fs.fails(f.name) {
		n, _ := f.File.WriteAt(b[:len(b)/2], off)
		return n, io.ErrShortWrite
	}
	return f.File.WriteAt(b, off)
}

func (f *failingFile) Sync() error {
	if f.fs.fails(f.name) {
		return syscall.EIO
	}
	return f.File.Sync()
}

func TestALargeStateIsWrittenLessOften(t *testing.T) {
	// Another snapshot is due when the log has grown by eight times the length of the newest, or by four times the
	// usual.
	const every = 16 << 10
	r := newRig(t, func(o *Options) { o.SnapshotBytes = every })
	c := r.dial()
	for !r.e.node.SnapshotDue() {
		c.sendBodies("q", "x")
	}
	if grown := r.e.Log().Appended(); grown < every || grown > every+1024 {
		t.Errorf("due after %d, not %d", grown, every)
	}
	// One that is never to be due never is.
	if r := newRig(t, func(o *Options) { o.SnapshotBytes = math.MaxInt64 }); r.e.node.SnapshotDue() {
		t.Error("due at once")
	}
}
