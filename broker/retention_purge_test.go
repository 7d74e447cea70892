package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// TestADeletedTopicGivesItsSpaceBack, and so does one that was emptied, without waiting for its age.
func TestADeletedTopicGivesItsSpaceBack(t *testing.T) {
	for what, code := range map[string]protocol.Opcode{"deleted": protocol.OpDeleteTopic, "purged": protocol.OpPurgeTopic} {
		t.Run(what, func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
			c := r.dial()
			r.fill(c, "old", 4)
			r.cover()
			r.pass(time.Minute)
			if r.e.Log().First() != mmaplog.FirstPosition {
				t.Fatal("it was removed")
			}
			c.ok(code, 0, &protocol.NameRequest{Name: "old"}, nil)
			r.pass(time.Second)
			if r.e.Log().First() == mmaplog.FirstPosition {
				t.Fatal("nothing was removed")
			}
			r.restart()
		})
	}
}

// TestPurgeIsDurableBeforeWhoWaitsHears: a pop that a purge ends depends on it.
func TestPurgeIsDurableBeforeWhoWaitsHears(t *testing.T) {
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.Fsync = disk, mmaplog.SyncAlways })
	c := r.dial()
	waits := c.parkPop(c.register("g", "me").Session, "jobs")
	r.commit()
	disk.hold.Lock()
	purge := c.start(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"})
	r.loop.Wake()
	if a, ok := c.peekAnswer(waits); ok {
		t.Errorf("the pop was answered %s before the purge was flushed", a.Status)
	}
	disk.hold.Unlock()
	if a := c.wait(waits); a.Status != protocol.Empty {
		t.Errorf("the pop was answered %s", a.Status)
	}
	c.wait(purge)
}

func TestPurge(t *testing.T) {
	// Given a topic with messages that are held, that wait, and that nobody has taken, and a pop that waits,
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "a")
	req := &protocol.CreateTopicRequest{Name: "jobs", Queues: 2}
	c.ok(protocol.OpCreateTopic, 0, req, nil)
	c.sendBodies("jobs", "1", "2", "3", "4")
	p := c.pop(popRequest(s.Session, "jobs", 2))
	c.change(s.Session, protocol.ChangeEntry{Receipt: receipts(&p)[1], Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: 60_000})
	empty := c.register("h", "b")
	all := c.pop(popRequest(empty.Session, "jobs", 10))
	c.ack(empty.Session, receipts(&all)...)
	wait := popRequest(empty.Session, "jobs", 1)
	wait.AwaitMs = 60_000
	parked := c.start(protocol.OpPop, 0, wait)
	// when it is purged,
	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	// then who waits is told that there is nothing, what was held is void, and nothing comes;
	if a := c.wait(parked); a.Status != protocol.Empty {
		t.Fatalf("the pop that waits: %s", a.Status)
	}
	for range 2 {
		for i, receipt := range receipts(&p) {
			if res := c.ack(s.Session, receipt); res[0].Status != protocol.Stale || res[0].Reason != protocol.ReasonReset {
				t.Fatalf("receipt %d: %s %s", i, res[0].Status, res[0].Reason)
			}
		}
		if got := c.pop(popRequest(s.Session, "jobs", 10)); len(got.Rows) != 0 {
			t.Fatalf("%d messages came", len(got.Rows))
		}
		r.restart() // and all of it lasts
		c = r.dial()
	}
	// and what is sent afterwards comes, at the offsets that follow.
	res := c.sendBodies("jobs", "5")
	if res[0].Offset < 2 {
		t.Fatalf("offset %d", res[0].Offset)
	}
	got := c.pop(popRequest(s.Session, "jobs", 10))
	if len(got.Rows) != 1 || c.bodyOf(&got, 0) != "5" {
		t.Fatalf("%d messages came", len(got.Rows))
	}
	if a := c.call(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "none"}); a.Status != protocol.TopicNotFound {
		t.Fatalf("purge of no topic: %s", a.Status)
	}
	// A group that begins to read now begins there, too.
	r.takeAll("jobs", 1)
}

func TestATopicMadeAgainIsAnotherOne(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("jobs", "old")
	p := c.pop(popRequest(s.Session, "jobs", 1))
	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	if res := c.ack(s.Session, receipts(&p)[0]); res[0].Status != protocol.TopicNotFound {
		t.Fatalf("ack: %s", res[0].Status)
	}
	c.sendBodies("jobs", "new")
	for range 2 {
		if res := c.ack(s.Session, receipts(&p)[0]); res[0].Status != protocol.TopicNotFound {
			t.Fatalf("ack: %s", res[0].Status)
		}
		r.restart()
		c = r.dial()
	}
	got := c.pop(popRequest(s.Session, "jobs", 10))
	if len(got.Rows) != 1 || c.bodyOf(&got, 0) != "new" || got.Rows[0].Attempt != 1 {
		t.Fatalf("%+v", got.Rows)
	}
}

// TestADeletedTopicGivesItsSpaceBackWhenItIsCovered: no snapshot stands for its log yet, and nothing else happens.
func TestADeletedTopicGivesItsSpaceBackWhenItIsCovered(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	r.fill(c, "old", 4)
	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "old"}, nil)
	r.pass(time.Second)
	for range 30 {
		r.pass(time.Minute)
	}
	if r.e.Log().First() == mmaplog.FirstPosition {
		t.Fatal("nothing was removed in half an hour")
	}
}

// TestAPurgeMakesRoomForItsSessions: a session that was full of what is purged has its pop of another topic served.
func TestAPurgeMakesRoomForItsSessions(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Limits.LeasesPerSession = 3 })
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("jobs", "1", "2", "3")
	n := len(c.pop(popRequest(s.Session, "jobs", 2)).Rows)
	wait := popRequest(s.Session, "other", 1)
	wait.AwaitMs = 200_000
	parked := c.start(protocol.OpPop, protocol.FlagCreate, wait)
	r.commit()
	for range 8 {
		if n == 3 {
			break
		}
		n += len(c.pop(popRequest(s.Session, "jobs", 1)).Rows)
	}
	c.sendBodies("other", "for the one that waits")
	if _, ok := c.peekAnswer(parked); ok || n != 3 {
		t.Fatal("served though full", n)
	}
	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	r.commit()
	if _, ok := c.peekAnswer(parked); !ok {
		t.Fatal("the pop still waits", r.e.Err())
	}
}

// TestATopicThatGoesConcernsItsOwnGroups: the queues that others have read to the end are not looked at again.
func TestATopicThatGoesConcernsItsOwnGroups(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	for _, name := range []string{"purged", "deleted", "another"} {
		c.sendBodies(name, "x")
		s := c.register("of-"+name, "worker").Session
		for range 9 { // each queue, and then none
			c.pop(popRequest(s, name, 1))
		}
	}
	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "purged"}, nil)
	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "deleted"}, nil)
	if n := r.e.leader().Inspect().ActiveQueues; n != defaultQueues {
		t.Errorf("%d queues are to be looked at again, want only the %d of the purged topic", n, defaultQueues)
	}
}
