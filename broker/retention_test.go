package broker

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestOldLogGoes(t *testing.T) {
	// Given a log of some segments that nobody reads,
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	r.fill(c, "old", 4)
	// when it is young, or no snapshots stand for it, then it stays;
	r.pass(retention.DefaultAge + time.Hour)
	r.cover()
	if first := r.e.Log().First(); first != mmaplog.FirstPosition {
		t.Fatalf("the log begins at %d though nothing stood for it", first)
	}
	// when both is so, then whole segments go, and what is left can be read after a restart.
	r.pass(2 * retention.ReviewEveryMs * time.Millisecond)
	first := r.e.Log().First()
	if first == mmaplog.FirstPosition {
		t.Fatal("nothing was removed")
	}
	r.restart()
	if got := r.e.Log().First(); got != first {
		t.Fatalf("the log begins at %d, was %d", got, first)
	}
	files, err := filepath.Glob(filepath.Join(r.o.Dir, "log", "*.log"))
	if err != nil || len(files) == 0 || strings.HasSuffix(files[0], "00000000000000000000.log") {
		t.Fatalf("%v %v", files, err)
	}
	var list protocol.ListTopicsAnswer
	c = r.dial()
	c.ok(protocol.OpListTopics, 0, nil, &list)
	for _, topic := range list.Topics {
		if topic.Name == "old" {
			if topic.Messages == 0 || topic.Messages >= topic.Sent {
				t.Fatalf("%d messages of %d are there", topic.Messages, topic.Sent)
			}
			r.takeAll("old", 1) // all bodies are the same
		}
	}
}

func TestWhatAGroupNeedsStays(t *testing.T) {
	t.Parallel()
	// Given a group that has not come to a message,
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	c.createGroup("g", protocol.GroupRules{HoldMs: 7 * 24 * 3_600_000})
	s := c.register("g", "a")
	c.sendBodies("jobs", "first", "second")
	p := c.pop(popRequest(s.Session, "jobs", 1))
	r.fill(c, "jobs", 4)
	r.cover()
	// when everything is old, then nothing goes while the group holds it,
	r.pass(retention.DefaultAge + time.Hour)
	if first := r.e.Log().First(); first != mmaplog.FirstPosition {
		t.Fatalf("the log begins at %d", first)
	}
	_ = p
	// not even when it has had no session for days,
	r.pass(2 * 24 * time.Hour)
	if first := r.e.Log().First(); first != mmaplog.FirstPosition {
		t.Fatalf("the log begins at %d", first)
	}
	// and all of it when that comes to its hold: what it had not settled is dropped, counted and told.
	r.pass(6 * 24 * time.Hour)
	if first := r.e.Log().First(); first != mmaplog.FirstPosition {
		t.Fatalf("the log begins at %d without a warning", first)
	}
	r.advance(retention.IdleGraceMs * time.Millisecond)
	r.pass(time.Minute)
	if r.e.Log().First() == mmaplog.FirstPosition {
		t.Fatal("nothing was removed")
	}
	var a protocol.ShowGroupAnswer
	c.ok(protocol.OpShowGroup, 0, &protocol.NameRequest{Name: "g"}, &a)
	dropped := uint64(0)
	for _, cursor := range a.Cursors {
		dropped += cursor.Dropped
	}
	if dropped == 0 || dropped != r.e.node.Stats.Dropped.Load() || a.IdleMs == 0 {
		t.Fatalf("%d dropped, %d counted, idle for %d ms", dropped, r.e.node.Stats.Dropped.Load(), a.IdleMs)
	}
}

func TestTheHardLimitDrops(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10; o.Retention.HardBytes = 4 * 64 << 10 })
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("jobs", "held")
	p := c.pop(popRequest(s.Session, "jobs", 1))
	r.fill(c, "jobs", 8)
	r.cover()
	r.pass(retention.ReviewEveryMs * time.Millisecond)
	if segments := r.e.Log().Stats().Segments; segments > 5 {
		t.Fatalf("%d segments are left", segments)
	}
	// What was held was copied; what was not taken is gone, and the group goes on behind it.
	if r.e.node.Stats.Dropped.Load() == 0 || r.copied() != 1 {
		t.Fatalf("%d dropped, %d copied", r.e.node.Stats.Dropped.Load(), r.copied())
	}
	if res := c.ack(s.Session, receipts(&p)[0]); res[0].Status != protocol.OK {
		t.Fatalf("ack: %s", res[0].Status)
	}
	if next := c.pop(popRequest(s.Session, "jobs", 1)); len(next.Rows) != 1 {
		t.Fatal("nothing comes")
	}
}

// TestAClockSetBackEndsNothing: an hour between two runs that the wall clock takes back expires no lease and lets nothing go.
func TestAClockSetBackEndsNothing(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("jobs", "held")
	p := c.pop(popRequest(s.Session, "jobs", 1))
	r.fill(c, "other", 3)
	r.cover()
	r.commit()
	r.e.Abort()
	r.clock.addWall(-time.Hour)
	r.open()
	r.pass(time.Second)
	if r.e.Log().First() != mmaplog.FirstPosition || r.e.node.Stats.Expired.Load() != 0 || r.e.node.Stats.SessionsEnded.Load() != 0 {
		t.Fatalf("the log begins at %d, %d leases expired, %d sessions ended",
			r.e.Log().First(), r.e.node.Stats.Expired.Load(), r.e.node.Stats.SessionsEnded.Load())
	}
	if res := r.dial().ack(s.Session, receipts(&p)[0]); res[0].Status != protocol.OK {
		t.Fatalf("ack: %s", res[0].Status)
	}
}

// TestASegmentMissingInTheMiddleIsNamed, and one that the state needs at the beginning.
func TestASegmentMissingIsNamed(t *testing.T) {
	t.Parallel()
	for _, which := range []int{0, 1} {
		r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
		r.fillAndRetire(6)
		r.fill(r.dial(), "young", 4)
		r.commit()
		r.e.Abort()
		files, err := filepath.Glob(filepath.Join(r.o.Dir, "log", "*.log"))
		if err != nil || len(files) < 4 {
			t.Fatalf("%v %v", files, err)
		}
		if err := os.Remove(files[which]); err != nil {
			t.Fatal(err)
		}
		_, err = Open(r.o)
		if err == nil || which > 0 && !strings.Contains(err.Error(), filepath.Base(files[which])) {
			t.Fatalf("segment %d: %v", which, err)
		}
		t.Logf("%v", err)
		r.e = nil
	}
}

// fullForSnapshots has no room for a new snapshot.
type fullForSnapshots struct {
	mmaplog.FS
	full atomic.Bool
}

func (f *fullForSnapshots) OpenFile(name string, flag int, mode os.FileMode) (mmaplog.File, error) {
	if f.full.Load() && flag&os.O_CREATE != 0 && strings.Contains(name, "snapshots") {
		return nil, &os.PathError{Op: "open", Path: name, Err: syscall.ENOSPC}
	}
	return f.FS.OpenFile(name, flag, mode)
}

// Given old log that two snapshots stand for, and a newer snapshot that is due and finds no room, the old log goes all the same: it is
// what makes room.
func TestOldLogGoesThoughASnapshotFails(t *testing.T) {
	disk := &fullForSnapshots{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.SnapshotBytes, o.Internal.FS = 64<<10, 32<<10, disk })
	c := r.dial()
	r.fill(c, "old", 4)
	r.cover()
	disk.full.Store(true)
	r.fill(c, "old", 1)
	r.commit()
	if !r.e.node.SnapshotDue() {
		t.Fatal("no snapshot is due")
	}
	failed := r.e.node.Stats.SnapshotsFailed.Load()
	r.pass(retention.DefaultAge + time.Hour)
	if r.e.node.Stats.SnapshotsFailed.Load() == failed {
		t.Fatal("no snapshot was tried")
	}
	if first := r.e.Log().First(); first == mmaplog.FirstPosition {
		t.Error("nothing was removed")
	}
}

// TestDroppedLeasesMakeRoomForTheirSession: what the hard limit takes from a session that is full has its pop of another topic served.
func TestDroppedLeasesMakeRoomForTheirSession(t *testing.T) {
	r := newRig(t, func(o *Options) {
		o.SegmentBytes = 64 << 10
		o.Retention.HardBytes = 3 * 64 << 10
		o.Limits.LeasesPerSession = 3
	})
	c := r.dial()
	s := c.register("g", "a")
	body := strings.Repeat("x", 40_000) // more than the hard limit leaves room for
	for range 3 {
		c.sendBodies("jobs", body)
	}
	n := 0
	for range 8 {
		n += len(c.pop(popRequest(s.Session, "jobs", 2-n)).Rows)
		if n >= 2 {
			break
		}
	}
	wait := popRequest(s.Session, "other", 1)
	wait.AwaitMs = 200_000
	parked := c.start(protocol.OpPop, protocol.FlagCreate, wait)
	r.commit()
	for range 8 {
		if p := c.pop(popRequest(s.Session, "jobs", 1)); len(p.Rows) > 0 {
			n += len(p.Rows)
			break
		}
	}
	r.fill(c, "fill", 8)
	c.sendBodies("other", "for the one that waits")
	if _, ok := c.peekAnswer(parked); ok {
		t.Fatal("served though full")
	}
	for range 2 { // the second time it is their copies that are in the way
		r.cover()
		r.pass(retention.ReviewEveryMs * time.Millisecond)
	}
	r.commit()
	if _, ok := c.peekAnswer(parked); !ok {
		t.Fatalf("the pop still waits; %d messages were dropped", r.e.node.Stats.Dropped.Load())
	}
}

// TestHeldLogIsWarnedOfSeldom: while groups are away that hold old messages, the log says so once of each, and then
// seldom.
func TestHeldLogIsWarnedOfSeldom(t *testing.T) {
	var lines logtest.Buffer
	r := newRig(t, func(o *Options) {
		o.SegmentBytes = 64 << 10
		o.Logger = slog.New(slog.NewTextHandler(&lines, nil))
	})
	c := r.dial()
	take := func(session uint64, topic string) {
		if p := c.pop(popRequest(session, topic, 1)); len(p.Rows) > 0 {
			c.ack(session, receipts(&p)...)
		}
	}
	topics := []string{"bills", "jobs", "mails"}
	for _, group := range []string{"a", "b"} {
		c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: group, Rules: protocol.GroupRules{HoldMs: protocol.HoldForever}}, nil)
		s := c.register(group, "w")
		for _, topic := range topics {
			for range 8 {
				c.sendBodies(topic, "x")
			}
			take(s.Session, topic)
		}
		c.call(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s.Session})
	}
	r.fill(c, "jobs", 3)
	r.cover()
	r.pass(retention.DefaultAge + time.Hour)
	count := func() int { return strings.Count(lines.String(), "old log is kept") }
	for range 60 { // the groups come back now and then, and take a message
		for _, group := range []string{"a", "b"} {
			s := c.register(group, "w")
			for _, topic := range topics {
				take(s.Session, topic)
			}
			c.call(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s.Session})
		}
		r.pass(retention.ReviewEveryMs * time.Millisecond)
	}
	if n := count(); n == 0 || n > 2 {
		t.Errorf("%d warnings in ten minutes:\n%s", n, lines.String())
	}
}
