package broker

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/mmaplog"
)

// lockFS is the machine's file system; it tells of locks.
type lockFS struct {
	mmaplog.FS
	refused func()
	leaving func() // just before a lock is given back
	// noSnapshots has them fail: what a stop does not leave to them it has to store itself.
	noSnapshots bool
}

type watchedLock struct {
	io.Closer
	fs *lockFS
}

func (f *lockFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	if f.noSnapshots && filepath.Base(filepath.Dir(name)) == "snapshots" {
		return nil, syscall.EIO
	}
	return f.FS.OpenFile(name, flag, perm)
}

func (f *lockFS) Lock(name string) (io.Closer, error) {
	lock, err := f.FS.Lock(name)
	if err != nil {
		if f.refused != nil {
			f.refused()
		}
		return nil, err
	}
	return &watchedLock{lock, f}, nil
}

func (l *watchedLock) Close() error {
	if l.fs.leaving != nil {
		l.fs.leaving()
	}
	return l.Closer.Close()
}

// files are the contents of a directory.
func files(t testing.TB, dir string) map[string]string {
	t.Helper()
	all := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		all[path] = string(b)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// TestABrokerThatWaitsForItsPredecessor: a broker is started while the one before still stops. It begins with what that one has left, and not with what was there
// when it came.
func TestABrokerThatWaitsForItsPredecessor(t *testing.T) {
	// Given messages that were delayed since the last snapshot,
	r := newRig(t, nil)
	c := r.dial()
	c.send("jobs", after(time.Hour, "before"))
	r.commit()
	r.take()
	c.send("jobs", after(time.Hour, "since"))
	r.commit()

	// when another broker waits for the directory, and the first one stops,
	waits := make(chan struct{})
	o, old := r.o, r.e
	o.LockWait, o.FS = time.Minute, &lockFS{FS: mmaplog.OS, refused: sync.OnceFunc(func() { close(waits) })}
	r.o = o
	stopped := make(chan error)
	go func() {
		<-waits
		stopped <- old.Close()
	}()
	r.open()
	if err := <-stopped; err != nil {
		t.Fatal(err)
	}

	// then all of them are delivered.
	c = r.dial()
	r.clock.addMono(2 * time.Hour)
	r.advance(time.Second)
	r.want(c.bodies("jobs"), "before", "since")
}

// TestABrokerThatIsRefusedChangesNothing: the directory belongs to another one, which may have written files that nothing refers to yet.
func TestABrokerThatIsRefusedChangesNothing(t *testing.T) {
	r := newRig(t, nil)
	r.dial().send("jobs", after(time.Hour, "a"))
	r.commit()
	r.take()
	if err := os.WriteFile(filepath.Join(r.o.Dir, "delay", "00000000000000ff.run"), []byte("written just now"), 0o600); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the first has made its next segment", func() bool {
		segments, err := filepath.Glob(filepath.Join(r.o.Dir, "log", "*.log"))
		return err == nil && len(segments) == 2
	})
	before := files(t, r.o.Dir)
	_, err := Open(r.o)
	if _, locked := errors.AsType[*mmaplog.LockedError](err); !locked {
		t.Fatalf("a second broker: %v", err)
	}
	if !maps.Equal(before, files(t, r.o.Dir)) {
		t.Error("it has changed the files of the first")
	}
}

// TestTheDirectoryIsGivenBackLast: when the lock is free everything is written.
func TestTheDirectoryIsGivenBackLast(t *testing.T) {
	var left map[string]string
	watched := &lockFS{FS: mmaplog.OS, noSnapshots: true}
	r := newRig(t, func(o *Options) { o.FS = watched })
	watched.leaving = func() { left = files(t, r.o.Dir) }
	c := r.dial()
	c.sendBodies("jobs", "now")
	c.send("jobs", after(time.Hour, "later"))
	r.commit()
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	for path, b := range files(t, r.o.Dir) {
		if left[path] != b {
			t.Errorf("%s was written when another broker might have had the directory", path)
		}
	}
	watched.leaving, watched.noSnapshots = nil, false
	r.open()
}

// TestAnIndexOfAnotherPastIsBuiltAnew: the log goes back to what it was, from a backup or by a repair, and the index does not. What it has forgotten meanwhile is pending
// again, and is delivered.
func TestAnIndexOfAnotherPastIsBuiltAnew(t *testing.T) {
	for what, snapshots := range map[string]bool{"with its snapshots": true, "the log only": false} {
		t.Run(what, func(t *testing.T) {
			r := newRig(t, nil)
			c := r.dial()
			c.send("jobs", after(time.Hour, "precious"))
			r.commit()
			if snapshots {
				r.take()
			}
			r.e.Abort()
			backup := t.TempDir()
			parts := []string{"log", "snapshots"}
			for _, part := range parts {
				copyDir(t, filepath.Join(r.o.Dir, part), filepath.Join(backup, part))
			}

			// Given a message that was delivered and that the index has forgotten,
			r.open()
			c = r.dial()
			r.clock.addMono(time.Hour)
			r.advance(time.Second)
			r.want(c.bodies("jobs"), "precious")
			r.commit()
			r.advance(time.Second)
			if err := r.e.Close(); err != nil {
				t.Fatal(err)
			}

			// when the log of before comes back,
			for _, part := range parts {
				if err := os.RemoveAll(filepath.Join(r.o.Dir, part)); err != nil {
					t.Fatal(err)
				}
				copyDir(t, filepath.Join(backup, part), filepath.Join(r.o.Dir, part))
			}
			r.open()

			// then it is delivered.
			c = r.dial()
			r.clock.addMono(3 * time.Hour)
			r.advance(time.Second)
			r.want(c.bodies("jobs"), "precious")
		})
	}
}

// TestDamageIsNotForgottenByAStop: a block of the index turned out to be damaged, and the broker stopped before it had read the log for it.
func TestDamageIsNotForgottenByAStop(t *testing.T) {
	// Given 200 messages in a file of the index, of which one block is damaged,
	r := newRig(t, nil)
	c := r.dial()
	var want []string
	for i := range 200 {
		body := fmt.Sprintf("%03d", i)
		c.send("jobs", after(time.Hour+time.Duration(i)*time.Second, body))
		want = append(want, body)
	}
	r.commit()
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	runs, err := filepath.Glob(filepath.Join(r.o.Dir, "delay", "*.run"))
	if err != nil || len(runs) != 1 {
		t.Fatalf("%v, %v", runs, err)
	}
	flip(t, runs[0], 2*4096+100)

	// when it is found out, others are delivered, and the broker stops in order,
	r.open()
	c = r.dial()
	r.clock.addMono(time.Hour + 100*time.Second)
	r.advance(time.Second)
	r.commit()
	r.advance(time.Second)
	got := c.bodies("jobs")
	if len(got) == 0 || r.e.node.Delays.Index.Missing() == nil {
		t.Fatalf("%d messages came, missing: %v", len(got), r.e.node.Delays.Index.Missing())
	}
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}

	// then the next one delivers them all.
	r.open()
	c = r.dial()
	r.clock.addMono(3 * time.Hour)
	r.advance(time.Second)
	got = append(got, c.bodies("jobs")...)
	slices.Sort(got)
	r.want(got, want...)
}

// blindFS does not give back what the files of the delay index hold.
type blindFS struct {
	mmaplog.FS
	blind atomic.Bool
}

type blindFile struct {
	mmaplog.File
	fs *blindFS
}

func (f *blindFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil || !strings.HasSuffix(name, ".run") {
		return file, err
	}
	return &blindFile{file, f}, nil
}

func (f *blindFile) ReadAt(b []byte, off int64) (int, error) {
	if f.fs.blind.Load() && off > 0 { // the head can be read
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, off)
}

// TestAnUnreadableIndexIsMendedFromTheLog: the disk does not give back a file of the index. What is due otherwise comes in time, what the file had is read from the log, and
// the broker's own log is not flooded.
func TestAnUnreadableIndexIsMendedFromTheLog(t *testing.T) {
	disk, now := &blindFS{FS: mmaplog.OS}, &sharedClock{}
	var lines logtest.Buffer
	r := newRig(t, func(o *Options) {
		o.FS, o.Clock, o.Verify = disk, now, false
		o.Logger = slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: slog.LevelError}))
	})
	c := r.dial()
	const stored = 400 // more than is read at once
	for range stored {
		c.send("jobs", after(time.Second, "stored"))
	}
	r.commit()
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	r.open()
	disk.blind.Store(true)
	c = r.dial()
	c.send("jobs", after(time.Second, "new"))
	r.e.node.Delays.Start()
	now.ms.Add(5000)
	r.e.node.Delays.Kick()
	testwait.Until(t, "everything is delivered", func() bool {
		now.ms.Add(50)
		return c.stat("delay_pending") == 0
	})
	r.commit()
	if n := len(c.bodies("jobs")); n != stored+1 {
		t.Errorf("%d messages were delivered, not %d", n, stored+1)
	}
	r.e.node.Delays.Stop()
	if n := strings.Count(lines.String(), "\n"); n != 1 {
		t.Errorf("%d lines were logged:\n%s", n, lines.String())
	}
}
