package broker

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/protocol"
)

// busyRig is a broker with small segments, and a topic whose group finishes all of its jobs.
type busyRig struct {
	*rig
	c       *conn
	session uint64
}

func newBusyRig(t *testing.T, change func(*Options)) *busyRig {
	b := &busyRig{rig: newRig(t, func(o *Options) {
		o.SegmentBytes = 64 << 10
		change(o)
	})}
	b.connect()
	for _, topic := range []string{"busy", "jobs"} {
		b.c.createTopic(topic, 1)
	}
	return b
}

func (b *busyRig) connect() {
	b.c = b.dial()
	b.c.hello(protocol.Features)
}

// work runs some segments of jobs through the busy topic, lets time pass, and has retention delete what it may.
func (b *busyRig) work(segments int, d time.Duration) {
	b.t.Helper()
	b.fill(b.c, "busy", segments)
	b.commit()
	b.c.drainAll(b.c.register("busy", fmt.Sprint("worker", b.next)).Session, "busy")
	b.pass(d)
	b.calm()
	b.pass(time.Minute)
	b.session = b.c.register("busy", fmt.Sprint("worker", b.next)).Session
	b.review(b.c, b.session)
}

func (b *busyRig) wantShortLog() {
	b.t.Helper()
	const fewSegments = 6
	if n := b.e.Log().Stats().Segments; n > fewSegments {
		b.t.Fatalf("%d segments are kept by %q", n, b.e.leader().Retention.Held())
	}
}

func (b *busyRig) bind(group string, rules protocol.GroupRules) {
	b.c.createGroup(group, rules)
	b.c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: group, Topic: "jobs"}, nil)
}

func (b *busyRig) deleteGroup(name string) {
	b.c.ok(protocol.OpDeleteGroup, 0, &protocol.NameRequest{Name: name}, nil)
}

func defaultRetention(*Options) {}

func TestJobsWithoutAWorkerAreDeliveredAfter400Days(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*busyRig){
		"no group":         func(*busyRig) {},
		"a group":          func(b *busyRig) { b.bind("g", protocol.GroupRules{}) },
		"a paused group":   func(b *busyRig) { b.bind("g", protocol.GroupRules{PauseMs: protocol.PauseForever}) },
		"an assigned one":  func(b *busyRig) { b.bind("g", protocol.GroupRules{Assigned: true}) },
		"a deleted group":  func(b *busyRig) { b.bind("g", protocol.GroupRules{}); b.deleteGroup("g") },
		"a finished group": func(b *busyRig) { b.c.sendBodies("jobs", "done"); b.left("jobs"); b.work(4, 100*time.Hour) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBusyRig(t, defaultRetention)
			prepare(b)
			var sent []string
			for i := range 5 {
				sent = append(sent, fmt.Sprint("job ", i), fmt.Sprint("delayed job ", i))
				b.c.send("jobs", codec.Message{Body: []byte(sent[2*i])}, after(time.Hour, sent[2*i+1]))
				b.work(8, 80*24*time.Hour)
				b.wantShortLog()
				b.advance(retention.IdleGraceMs * time.Millisecond) // a hold would end only after its warning
			}
			b.commit()
			b.e.Abort()
			if err := os.RemoveAll(filepath.Join(b.o.Dir, "queues")); err != nil {
				t.Fatal(err)
			}
			b.open()
			b.connect()
			switch name {
			case "an assigned one":
				b.want(b.c.pullAll(), sent...)
			case "a paused group":
				b.c.pause("g", protocol.EndPause)
				fallthrough
			default:
				b.want(b.c.drainAll(b.c.register("g", "a").Session, "jobs"), sent...)
			}
			b.work(8, 100*time.Hour)
			if n := b.e.node.State.Topics.Copies(); n > 0 {
				t.Errorf("%d copies of finished jobs are left", n)
			}
		})
	}
}

func TestOnlyTheHardSizeLimitDeletesJobsWithoutAGroup(t *testing.T) {
	t.Parallel()
	const limit, jobs = 5 * 64 << 10, 120 // the jobs exceed the limit
	for name, x := range map[string]struct {
		retention Retention
		delay     time.Duration
		keepsAll  bool
	}{
		"size":               {Retention{Bytes: limit}, 0, true},
		"size, delayed":      {Retention{Bytes: limit}, time.Minute, true},
		"hard size":          {Retention{HardBytes: limit}, 0, false},
		"hard size, delayed": {Retention{HardBytes: limit}, time.Minute, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBusyRig(t, func(o *Options) { o.Retention = x.retention })
			for range jobs {
				b.c.send("jobs", after(x.delay, strings.Repeat("x", 4000)))
			}
			b.work(3, time.Hour)
			b.comesToRest(b.c, b.session, jobs)
			rows, _ := b.c.listBacklog("jobs", "")
			if why := rows[[2]string{"jobs", ""}].KeptWhy; x.keepsAll != strings.HasSuffix(why, "leasemq topic purge jobs --yes") {
				t.Errorf("the log is kept because %q", why)
			}
			if n := len(b.left("jobs")); x.keepsAll != (n == jobs) {
				t.Errorf("%d of %d jobs are left", n, jobs)
			}
		})
	}
}

func TestCopiesForATopicWithoutAGroupTakeLimitedMemory(t *testing.T) {
	t.Parallel()
	const most, perRound = 50, 20
	for _, delay := range []time.Duration{0, time.Hour} {
		b := newBusyRig(t, func(o *Options) { o.Limits.Unsettled = 8 * most })
		for round := 1; round <= 4; round++ {
			b.c.send("jobs", slices.Repeat([]codec.Message{after(delay, "x")}, perRound)...)
			b.work(4, 100*time.Hour)
			b.work(4, 100*time.Hour)
			if round*perRound <= most {
				b.wantShortLog()
			}
		}
		all := b.e.AllGroups()
		if n := b.e.node.State.Topics.Copies(); n > most || all.KeptLog == 0 || all.KeptTopics != "jobs" || all.KeptGroup != "" {
			t.Errorf("with a delay of %v: %d copies, and the metrics %+v", delay, n, all)
		}
		if n := len(b.left("jobs")); n != 4*perRound {
			t.Errorf("with a delay of %v: %d jobs are left", delay, n)
		}
	}
}

func TestFirstGroupStartsAtItsTimeAmongKeptJobs(t *testing.T) {
	t.Parallel()
	b := newBusyRig(t, defaultRetention)
	b.c.sendBodies("jobs", "early")
	b.work(4, 100*time.Hour)
	from := wallMs(b.clock.Wall())
	b.pass(time.Second)
	b.c.sendBodies("jobs", "late")
	b.work(4, 100*time.Hour)
	b.bind("g", protocol.GroupRules{From: from})
	b.want(b.c.drainAll(b.c.register("g", "a").Session, "jobs"), "late")
}

func TestTopicWithoutAGroupExpiresOnlyIfItWasRead(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		read    func(*busyRig)
		expires bool
	}{
		"by a broadcast": {func(b *busyRig) {
			b.c.keepNothing("jobs")
			b.c.limit("jobs", protocol.MaxTopicAgeMs, 0) // replaces the stored rules
			b.c.sendBodies("jobs", "later")
		}, true},
		"by a deleted group":   {func(b *busyRig) { b.left("jobs") }, true},
		"before the last send": {func(b *busyRig) { b.left("jobs"); b.c.sendBodies("jobs", "later") }, false},
		"by nobody":            {func(b *busyRig) { b.bind("g", protocol.GroupRules{}); b.deleteGroup("g") }, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBusyRig(t, defaultRetention)
			b.c.sendBodies("jobs", "job")
			x.read(b)
			b.cover()
			b.restart()
			b.connect()
			var backlog protocol.ListBacklogAnswer
			b.c.ok(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{Topic: "jobs"}, &backlog)
			if unread := b.e.AllGroups().Unread; x.expires != (unread == 0) || x.expires != (len(backlog.Expiring) == 1) {
				t.Errorf("%d messages count as unread, and the backlog is %+v", unread, backlog)
			}
			b.work(4, 100*time.Hour)
			if left := b.left("jobs"); x.expires != (len(left) == 0) {
				t.Errorf("%q are left", left)
			}
		})
	}
}

// writeReaders writes both values of the topic rule that says who has read a topic.
func (r *rig) writeReaders(prefix string) {
	c := r.greeted()
	for _, topic := range []string{prefix + "broadcast", prefix + "finished"} {
		c.createTopic(topic, 1)
		c.sendBodies(topic, "read")
	}
	c.keepNothing(prefix + "broadcast")
	r.left(prefix + "finished")
}

// refusalOfSend returns the error of a send, which must be refused for a full disk.
func (p *pressureRig) refusalOfSend(c *conn) string {
	p.t.Helper()
	a := c.call(protocol.OpSend, 0, &protocol.SendRequest{Topic: "t", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(p.t, "x")}})
	var why protocol.ErrorBody
	if err := why.Decode(a.body); err != nil || a.Status != protocol.StoreFull {
		p.t.Fatalf("a send got %s", a.Status)
	}
	return why.Message
}

func TestFreeingADiskStopsAtAGroupThatLags(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 30*pressureSegment, 0)
	p.addTopic("other")
	for p.send("t", 50, pressureJob{body: 4000}) {
		if segment := p.e.Log().Appended() / pressureSegment; segment > 6 && segment < 18 {
			p.send("other", 100, pressureJob{body: 4000})
		}
	}
	p.tick()
	p.c.ok(protocol.OpSetFilter, 0, &protocol.SetFilterRequest{Group: "t", Topic: "t", Tags: []string{codec.UnsubscribedTag}}, nil)
	for range 30 {
		p.tick()
	}
	if k := p.e.leader().Kept(); k != nil || p.removed() == 0 || p.copied() > 0 {
		t.Errorf("%d segments were deleted, %d jobs were copied, and the log is kept: %+v", p.removed(), p.copied(), k)
	}
	p.wantDrained("other")
}

func TestRefusedSendNamesNothingThatItsUserMayNotSee(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 12*pressureSegment, 0)
	p.dialled().addUser("root")
	p.c = p.as("root")
	p.c.addUser("shop", "send topic:t")
	p.c.createTopic("secret", 1)
	for p.send("secret", 50, pressureJob{body: 4000}) {
	}
	p.tick()
	if why := p.refusalOfSend(p.as("shop")); strings.Contains(why, "secret") || !strings.HasSuffix(why, "leasemq topic list") {
		t.Errorf("the refusal is %q", why)
	}
}

func TestRefusedSendMentionsResultsThatItsUserMayNotSee(t *testing.T) {
	t.Parallel()
	p := newPressureRig(t, 12*pressureSegment, 0)
	p.dialled().addUser("root")
	p.c = p.as("root")
	p.c.addUser("shop", "send topic:t")
	p.addTopic("secret")
	for accepted := true; accepted; accepted = p.send("t", 1, pressureJob{}) {
		for p.send("secret", jobsPerRound, pressureJob{result: earlyJobBytes}) {
			p.wantDrained("secret")
		}
		p.idleFor(10)
	}
	if why := p.refusalOfSend(p.as("shop")); strings.Contains(why, "secret") || !strings.Contains(why, "or results that") {
		t.Errorf("the refusal is %q", why)
	}
}
