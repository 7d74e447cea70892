package broker

import (
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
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
	o.LockWait, o.Internal.FS = time.Minute, &lockFS{FS: unsyncedFS{mmaplog.OS}, refused: sync.OnceFunc(func() { close(waits) })}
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
	watched := &lockFS{FS: unsyncedFS{mmaplog.OS}, noSnapshots: true}
	r := newRig(t, func(o *Options) { o.Internal.FS = watched })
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

// TestPrepareStop: no group gets a message, whether it is new or comes back, also by pops that waited before.
// Everything else goes on, and pops that wait have their messages when it ends: by request, or by itself.
func TestPrepareStop(t *testing.T) {
	for _, x := range []struct {
		name string
		end  func(r *rig, c *conn)
	}{
		{"by request", func(_ *rig, c *conn) { c.prepareStop(0) }},
		{"by itself", func(r *rig, _ *conn) { r.advance(time.Minute) }},
	} {
		t.Run(x.name, func(t *testing.T) {
			r := newRig(t, nil)
			c := r.dial()
			s := c.register("g", "a").Session
			c.sendBodies("jobs", "held", "back")
			r.commit()
			held := c.pop(popRequest(s, "jobs", 2))
			pop := popRequest(s, "jobs", 2)
			pop.AwaitMs = 300_000
			waiting := c.start(protocol.OpPop, 0, pop)

			c.prepareStop(time.Minute)
			if left := r.e.Withholds(); left != time.Minute {
				t.Errorf("%v are left of a minute", left)
			}
			other := c.register("other", "b").Session
			c.sendBodies("jobs", "new")
			r.commit()
			for _, session := range []uint64{s, other} {
				if n := len(c.pop(popRequest(session, "jobs", 2)).Rows); n != 0 {
					t.Errorf("%d messages were given out", n)
				}
			}
			if got := c.change(s, protocol.ChangeEntry{Receipt: held.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseRenew, InvisibleMs: 60_000}); got[0].Status != protocol.OK {
				t.Errorf("a renewal: %s", got[0].Status)
			}
			if got := c.ack(s, held.Rows[0].Receipt); got[0].Status != protocol.OK {
				t.Errorf("an ack: %s", got[0].Status)
			}
			if got := c.change(s, protocol.ChangeEntry{Receipt: held.Rows[1].Receipt, Ordinal: 1, Cause: protocol.CausePostponed}); got[0].Status != protocol.OK {
				t.Errorf("a message that is given back: %s", got[0].Status)
			}
			r.beatFor(c, s, 50*time.Second)
			if _, answered := c.peekAnswer(waiting); answered {
				t.Fatal("a pop that waited was answered")
			}
			x.end(r, c)
			if p := c.popped(c.wait(waiting)); len(p.Rows) != 2 {
				t.Errorf("a pop that waited got %d of 2 messages in the end", len(p.Rows))
			}
			if left := r.e.Withholds(); left != 0 {
				t.Errorf("%v are left in the end", left)
			}
		})
	}
}

// TestPrepareStopOfAssignedGroups: their pulls wait, too.
func TestPrepareStopOfAssignedGroups(t *testing.T) {
	r := newRig(t, nil)
	c := r.assigned(1, protocol.GroupRules{})
	s := c.register("g", "a").Session
	share := c.join(s)
	c.prepareStop(time.Minute)
	c.sendTo(0, "a")
	pull := pullOf(s, share.Own[0])
	pull.AwaitMs = 60_000
	waiting := c.start(protocol.OpPull, 0, pull)
	r.advance(5 * time.Second)
	if _, answered := c.peekAnswer(waiting); answered {
		t.Fatal("a pull was answered")
	}
	c.prepareStop(0)
	_, got := c.pulled(c.wait(waiting))
	r.want(got, "a")
}

// TestPrepareStopEndsWithTheBroker: one that starts gives out messages.
func TestPrepareStopEndsWithTheBroker(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "x")
	c.prepareStop(time.Hour)
	r.commit()
	r.restart()
	c = r.greeted()
	if n := len(c.pop(popRequest(c.register("g", "a").Session, "jobs", 1)).Rows); n != 1 {
		t.Errorf("%d messages", n)
	}
}

func TestDrainAnswersWhoWaits(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("jobs", "x")
	p := c.pop(popRequest(s.Session, "jobs", 1))
	wait := popRequest(s.Session, "jobs", 1)
	wait.AwaitMs = 60_000
	id := c.start(protocol.OpPop, 0, wait)
	r.loop.Drain()
	if a := c.wait(id); a.Status != protocol.Draining {
		t.Fatalf("parked pop: %s", a.Status)
	}
	if a := c.call(protocol.OpPop, 0, wait); a.Status != protocol.Draining {
		t.Fatalf("new pop: %s", a.Status)
	}
	if res := c.ack(s.Session, receipts(&p)...); res[0].Status != protocol.OK {
		t.Fatalf("ack while draining: %+v", res)
	}
	if len(c.pushes) == 0 || c.pushes[0].Opcode != protocol.OpDrain {
		t.Fatalf("pushes %v", c.pushes)
	}
}

// While the broker stops no lease and no session ends by time: it grants nothing, so workers go on.
func TestNothingExpiresWhileStopping(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("jobs", "x")
	p := c.pop(popRequest(s.Session, "jobs", 1))
	r.loop.Drain()
	r.advance(time.Minute) // the lease is of 30 s, the session's timeout 10 s
	r.restart()
	c = r.dial()
	r.advance(5 * time.Second)
	c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s.Session}, nil)
	if other := c.register("g", "b"); len(c.pop(popRequest(other.Session, "jobs", 1)).Rows) != 0 {
		t.Error("somebody else got the message")
	}
	if res := c.ack(s.Session, receipts(&p)...); res[0].Status != protocol.OK {
		t.Errorf("ack: %+v", res)
	}
}

// A deferred Close may follow an explicit Abort or Close.
func TestCloseOfAStoppedEngine(t *testing.T) {
	t.Parallel()
	for name, stop := range map[string]func(*Engine){"Abort": (*Engine).Abort, "Close": func(e *Engine) { e.Close() }} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			r.dial().sendBodies("jobs", "a")
			e := r.e
			r.e = nil
			if err := e.Log().Sync(); err != nil { // Close appends its last record only to a flushed log
				t.Fatal(err)
			}
			stop(e)
			if err := e.Close(); !errors.Is(err, mmaplog.ErrClosed) {
				t.Errorf("Close returned %v, want ErrClosed", err)
			}
			e.Abort()
			r.open()
			if clean := r.e.Log().Recovery().CleanStop; clean != (name == "Close") {
				t.Errorf("the log ends with a clean stop: %t", clean)
			}
		})
	}
}

// An engine that ends leaves no goroutine behind, which would keep all of its memory.
func TestNothingOutlivesAnEngine(t *testing.T) {
	before := goleak.IgnoreCurrent()
	for name, end := range map[string]func(e *Engine){
		"Abort": (*Engine).Abort,
		"Close": func(e *Engine) {
			if err := e.Close(); err != nil {
				t.Error(err)
			}
		},
	} {
		r := newRig(t, nil)
		r.dial().sendBodies("jobs", "x")
		r.commit()
		end(r.e)
		r.e = nil
		if err := goleak.Find(before); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
