package broker

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestAJobTakesTwoFlushes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, func(o *Options) { o.Fsync = mmaplog.SyncAlways })
		c := r.dial()
		s := c.register("g", "a")
		job := func(takes time.Duration) (flushes int64) {
			before := r.e.Log().Stats().Flushes
			c.sendBodies("jobs", "x")
			p := c.pop(popRequest(s.Session, "jobs", 1))
			time.Sleep(takes)
			if log := r.e.Log(); takes > 20*time.Millisecond && log.Synced() < log.Appended() {
				t.Errorf("the lease is not on the disk after %v", takes)
			}
			c.ack(s.Session, p.Rows[0].Receipt)
			return r.e.Log().Stats().Flushes - before
		}
		job(time.Second) // creates the topic and the subscription
		if long, short := job(21*time.Millisecond), job(time.Millisecond); long != 3 || short != 2 {
			t.Errorf("a short job took %d flushes, and a long one %d", short, long)
		}
	})
}

// The event loop yields to the writer for a lone send. It must not wait for it.
func TestHeartbeatPassesAStalledWrite(t *testing.T) {
	for _, policy := range []mmaplog.Policy{mmaplog.SyncAlways, mmaplog.SyncInterval} {
		disk := &stallFS{FS: unsyncedFS{mmaplog.OS}}
		r := newRig(t, func(o *Options) { o.Internal.FS, o.Fsync = disk, policy })
		c := r.dial()
		s := c.register("g", "a")
		c.sendBodies("jobs", "x")
		message, _ := new(codec.Message).Append(nil)
		disk.stall.Lock()
		send := c.start(protocol.OpSend, 0, &protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{message}})
		beat := c.start(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s.Session})
		_, sent := c.peekAnswer(send)
		a, alive := c.peekAnswer(beat)
		disk.stall.Unlock()
		if sent || !alive || a.Status != protocol.OK {
			t.Fatalf("%s: send answered: %v; heartbeat answered: %v", policy, sent, alive)
		}
		if a := c.wait(send); a.Status != protocol.OK {
			t.Errorf("%s: send: %s", policy, a.Status)
		}
	}
}

// A broker that has nothing to do writes down that its last records are on the disk: damage there is then told from a torn write.
func TestAnIdleBrokerPromisesItsLastRecords(t *testing.T) {
	// Given messages that were acknowledged, and nothing behind them,
	r := newRig(t, func(o *Options) { o.Fsync = mmaplog.SyncAlways })
	c := r.dial()
	c.sendBodies("jobs", "a", "b", "c")
	r.commit()
	end := r.e.node.Log.Appended()
	// when a second has passed, then one record promises them,
	for range 5 {
		r.advance(500 * time.Millisecond)
		r.commit()
	}
	promised := r.e.node.Log.Appended()
	if promised != end+codec.HeaderBytes {
		t.Fatalf("the log grew from %d to %d", end, promised)
	}
	// and no more follow it,
	r.advance(time.Minute)
	if r.e.node.Log.Appended() != promised {
		t.Errorf("the log of an idle broker grows: from %d to %d", promised, r.e.node.Log.Appended())
	}
	// and a broker that was killed does not start on a log in which one of them is damaged.
	r.e.Abort()
	path := filepath.Join(r.o.Dir, "log", "00000000000000000000.log")
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	b[end-20] ^= 1
	if err := os.WriteFile(path, b, 0o644); err != nil {
		t.Fatal(err)
	}
	e, err := Open(r.o)
	if e != nil {
		e.Abort()
	}
	if _, ok := errors.AsType[*mmaplog.DamageError](err); !ok {
		t.Fatalf("the start: %v", err)
	}
	b[end-20] ^= 1
	if err := os.WriteFile(path, b, 0o644); err != nil {
		t.Fatal(err)
	}
	r.open()
}

// A data directory with snapshots and without a log is no new one.
func TestALogThatIsGoneIsMissed(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "a")
	r.commit()
	r.take()
	r.e.Abort()
	log, away := filepath.Join(r.o.Dir, "log"), filepath.Join(r.o.Dir, "away")
	if err := os.Rename(log, away); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(r.o); !errors.Is(err, journal.ErrLogGone) {
		t.Fatalf("the start: %v", err)
	}
	if err := errors.Join(os.RemoveAll(log), os.Rename(away, log)); err != nil {
		t.Fatal(err)
	}
	r.open()
	if n := len(r.snapshotFiles()); n == 0 {
		t.Error("the snapshot is gone")
	}
}

func TestFailedFlushVoidsEverything(t *testing.T) {
	// Given a broker under `always`, with a pop that waits,
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.Fsync = disk, mmaplog.SyncAlways })
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("jobs", "x")
	p := c.pop(popRequest(s.Session, "jobs", 1))
	wait := popRequest(s.Session, "jobs", 1)
	wait.AwaitMs = 60_000
	parked := c.start(protocol.OpPop, 0, wait)
	r.commit()
	// when a flush fails under an ack,
	disk.flush.Store(true)
	ack := &protocol.AckRequest{Session: s.Session, Entries: []protocol.AckEntry{{Receipt: p.Rows[0].Receipt}}}
	// then the ack, the pop, and everything after them has an unknown outcome, never OK,
	if a := c.call(protocol.OpAck, 0, ack); a.Status != protocol.StoreFailed {
		t.Fatalf("ack: %s", a.Status)
	}
	if a := c.wait(parked); a.Status != protocol.StoreFailed {
		t.Fatalf("parked pop: %s", a.Status)
	}
	for code, req := range map[protocol.Opcode]interface{ Append([]byte) []byte }{
		protocol.OpAck: ack, protocol.OpStats: nil, protocol.OpHeartbeat: &protocol.HeartbeatRequest{Session: s.Session},
	} {
		if a := c.call(code, 0, req); a.Status != protocol.StoreFailed {
			t.Fatalf("%s: %s", code, a.Status)
		}
	}
	// and the engine says that the process must end.
	select {
	case <-r.e.Failed():
	default:
		t.Fatal("the engine has not failed")
	}
	if err := r.e.Err(); !errors.Is(err, ErrStoreFailed) || !errors.Is(err, syscall.EIO) {
		t.Fatalf("error %v", err)
	}
	r.advance(time.Second) // timers and scans do nothing
}

func TestNoOKLeavesAboveItsGateWhenTheStoreFails(t *testing.T) {
	// Given a send that has been appended and cannot be flushed yet,
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.Fsync = disk, mmaplog.SyncAlways })
	c := r.dial()
	c.sendBodies("jobs", "x")
	disk.hold.Lock()
	// when the store fails between the decision and the answer,
	h := r.e.leader().Handler(protocol.OpSend)
	decide := h.Decide
	h.Decide = func(o *leader.Request) {
		if decide(o); o.Status != protocol.OK {
			t.Errorf("the send was decided as %s", o.Status)
		}
		r.e.node.Fail(errors.New("the store is gone"))
	}
	c.start(protocol.OpSend, 0, &protocol.SendRequest{Topic: "jobs", Queue: 0, Messages: [][]byte{encoded(t, "y")}})
	disk.hold.Unlock()
	// then the answer says that the outcome is unknown.
	if a := c.wait(r.next); a.Status != protocol.StoreFailed {
		t.Fatalf("status %s", a.Status)
	}
}

// The log allocates its next segment in the background, so the store can fail between the first records of a start.
func TestStartNamesTheCauseOfAFailedStore(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Internal.Standby = true })
	cause := errors.New("the disk is gone")
	r.e.node.Fail(cause)
	if err := r.e.Lead(); !errors.Is(err, cause) {
		t.Errorf("the error is %v", err)
	}
}
