package broker

import (
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// longLeases are rules by which no lease ends during a test.
func longLeases(rules protocol.GroupRules) *protocol.GroupRequest {
	rules.InvisibleMs = protocol.MaxInvisibleMs
	return &protocol.GroupRequest{Name: "g", Rules: rules}
}

// A consumer that holds messages and gets nowhere is marked when the time of the rule is over, not before, and no
// longer when it gets on, however the broker learns that.
func TestStalledConsumerIsMarked(t *testing.T) {
	var lines logtest.Buffer
	r := newRig(t, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(&lines, nil)) })
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, longLeases(protocol.GroupRules{StalledMs: 120_000}), nil)
	c.sendBodies("jobs", "a", "b", "c", "d", "e", "f")
	w, idle, mute := r.worker("g", "stuck"), r.worker("g", "idle"), r.worker("g", "mute")
	r.live(time.Minute, w, idle, mute)
	mute.take(1)
	mute.held = 0 // it never says
	got := w.take(3)
	stalls := func(when string, want bool) {
		t.Helper()
		if ids := w.stalled("g"); len(ids) != 0 != want || want && !slices.Equal(ids, []uint64{w.session}) {
			t.Errorf("%s: %d are stalled", when, ids)
		}
	}
	again := func(when string) {
		t.Helper()
		r.live(118*time.Second, w, idle, mute)
		stalls(when+", 118 s later", false)
		r.live(2*time.Second, w, idle, mute)
		stalls(when+", 120 s later", true)
	}
	again("messages were taken")
	if n := strings.Count(lines.String(), "a consumer is stalled"); n != 1 || !strings.Contains(lines.String(), "group=g consumer=stuck session=") {
		t.Errorf("%d lines: %s", n, lines.String())
	}

	w.gotOn = r.clock.mono // a handler has said that it goes on
	r.live(6*time.Second, w, idle, mute)
	stalls("by its heartbeats", false)
	if n := strings.Count(lines.String(), "a stalled consumer is making progress again"); n != 1 {
		t.Errorf("%d lines: %s", n, lines.String())
	}
	r.live(110*time.Second, w, idle, mute)
	stalls("116 s later", false)

	// What the broker sees itself counts, also if the heartbeats know nothing of it.
	w.ack(w.session, got.Rows[0].Receipt)
	again("an ack")
	w.ok(protocol.OpProgress, 0, &protocol.ProgressRequest{Session: w.session, Notes: []protocol.ProgressNote{{Token: got.Rows[1].Token}}}, nil)
	r.advance(250 * time.Millisecond)
	stalls("a note of progress", false)
	again("a note of progress")
	// A renewal does not.
	w.change(w.session, protocol.ChangeEntry{Receipt: got.Rows[1].Receipt, Ordinal: 1, InvisibleMs: protocol.MaxInvisibleMs})
	r.live(6*time.Second, w, idle, mute)
	stalls("a renewal", true)
	w.change(w.session, protocol.ChangeEntry{Receipt: got.Rows[1].Receipt, Ordinal: 2, Cause: protocol.CauseFailed})
	r.advance(250 * time.Millisecond)
	stalls("a failure", false)

	// With its session goes its mark.
	again("a failure")
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: w.session}, nil)
	stalls("it has left", false)
	for _, s := range r.e.Stats() {
		if s.Name == "sessions_stalled" && s.Value != 0 || s.Name == "sessions_found_stalled" && s.Value != 4 {
			t.Errorf("%s is %d", s.Name, s.Value)
		}
	}
}

// The rule of the group counts at once when it changes, for those who are stalled, too.
func TestStalledByNewRules(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, longLeases(protocol.GroupRules{StalledMs: protocol.NeverStalled}), nil)
	c.sendBodies("jobs", "a")
	w := r.worker("g", "w")
	w.take(1)
	for _, step := range []struct {
		rules   protocol.GroupRules
		stalled int
		held    uint32
	}{
		{protocol.GroupRules{}, 0, 1},
		{protocol.GroupRules{StalledMs: 60_000}, 1, 1},
		{protocol.GroupRules{StalledMs: 3_600_000}, 0, 1},
		{protocol.GroupRules{StalledMs: 30_000}, 1, 1},
		{protocol.GroupRules{StalledMs: protocol.NeverStalled}, 0, 1},
		{protocol.GroupRules{StalledMs: 30_000, OnStalled: protocol.OnStalledRelease}, 1, 0},
	} {
		r.live(70*time.Second, w)
		if step.rules != (protocol.GroupRules{}) {
			c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: step.rules}, nil)
		}
		r.advance(250 * time.Millisecond)
		if got, held := w.stalled("g"), r.e.node.State.Leases.Leased(); len(got) != step.stalled || held != int(step.held) {
			t.Errorf("%+v: %d are stalled, %d leases", step.rules, got, held)
		}
	}
}

// The messages of a stalled consumer go to others if the group says so. Its late ack is refused, and a message that
// stalls everybody becomes a dead letter.
func TestStalledConsumerLosesItsMessages(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, longLeases(protocol.GroupRules{StalledMs: 60_000, OnStalled: protocol.OnStalledRelease, MaxExpiries: 2}), nil)
	c.sendBodies("jobs", "a", "b", "c")
	c.sendBodies("other", "d")
	first := r.worker("g", "first")
	got := first.take(3)
	first.pop(popRequest(first.session, "other", 1))
	own := first.start(protocol.OpPop, protocol.FlagCreate, &protocol.PopRequest{Session: first.session, Topic: "jobs", Max: 10, AwaitMs: protocol.MaxAwaitMs, Slot: 1})
	second := r.worker("g", "second")
	waits := second.start(protocol.OpPop, protocol.FlagCreate, &protocol.PopRequest{Session: second.session, Topic: "jobs", Max: 10, AwaitMs: protocol.MaxAwaitMs})
	r.live(58*time.Second, first, second)
	if a, ok := second.peekAnswer(waits); ok && a.Status == protocol.OK {
		t.Fatal("the messages were released too early")
	}
	r.live(2*time.Second, first, second)
	taken := second.popped(second.wait(waits))
	second.held, second.gotOn = 3, r.clock.mono
	if len(taken.Rows) != 3 || taken.Rows[0].Expiries != 1 || taken.Rows[0].Attempt != 2 {
		t.Fatalf("the second has %+v", taken.Rows)
	}
	if a := first.wait(own); a.Status != protocol.Empty {
		t.Errorf("its own pop that waited is answered with %s", a.Status)
	}
	r.commit()
	first.read()
	told := map[string]int{}
	for _, p := range first.pushes {
		var m protocol.LeaseChanged
		if p.Opcode != protocol.OpLeaseChanged || m.Decode(p.body) != nil || m.Session != first.session || m.ExtendMs != 0 {
			t.Errorf("pushed %s: %+v", p.Opcode, m)
		}
		told[m.Topic]++
	}
	if told["jobs"] != 3 || told["other"] != 1 {
		t.Errorf("the first was told of %v", told)
	}
	if res := first.ack(first.session, got.Rows[0].Receipt); res[0].Status != protocol.Stale {
		t.Errorf("a late ack: %+v", res)
	}
	r.live(60*time.Second, first, second)
	var dead protocol.ListDeadAnswer
	c.ok(protocol.OpListDead, 0, &protocol.ListDeadRequest{Group: "g", Topic: "jobs", Max: 10}, &dead)
	if len(dead.Rows) != 3 || dead.Rows[0].Expiries != 2 || dead.Rows[0].End != protocol.AttemptTaken || !strings.Contains(dead.Rows[0].Error, "stalled") {
		t.Errorf("dead letters: %+v", dead.Rows)
	}
	// Nobody knows whether its work goes on until it asks for more.
	second.held = 0
	r.live(30*time.Second, first, second)
	if got := second.stalled("g"); !slices.Equal(got, []uint64{second.session}) {
		t.Errorf("%d are stalled", got)
	}
	second.take(1)
	r.advance(250 * time.Millisecond)
	if got := second.stalled("g"); len(got) != 0 {
		t.Errorf("%d are stalled that ask for more", got)
	}
	checkFormats(t, r.o.Dir)
}

// A job that has only just begun is not charged with an expiry because the other jobs of its consumer hang.
func TestStalledConsumerKeepsAYoungLease(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, longLeases(protocol.GroupRules{StalledMs: 60_000, OnStalled: protocol.OnStalledRelease}), nil)
	c.sendBodies("jobs", "old", "young", "younger")
	w := r.worker("g", "first")
	old := w.take(1)
	r.live(58*time.Second, w)
	young := w.take(2)
	r.live(30*time.Second, w)
	if res := w.ack(w.session, old.Rows[0].Receipt, young.Rows[0].Receipt); res[0].Status != protocol.Stale || res[1].Status != protocol.OK {
		t.Errorf("the acks of the old and the young job: %+v", res)
	}
	r.live(65*time.Second, w)
	if res := w.ack(w.session, young.Rows[1].Receipt); res[0].Status != protocol.Stale {
		t.Errorf("the ack of a young job that has stalled in turn: %+v", res)
	}
}

// Who comes back after an outage, or after a restart of the broker, may have finished its work and first gets the time
// to say so.
func TestStalledOnlyWhenItCouldSpeak(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	rules := longLeases(protocol.GroupRules{StalledMs: 60_000, OnStalled: protocol.OnStalledRelease, SessionTimeoutMs: 300_000})
	c.ok(protocol.OpCreateGroup, 0, rules, nil)
	c.sendBodies("jobs", "a")
	w := r.worker("g", "w")
	held := func() int { return r.e.node.State.Leases.Leased() }
	taken := w.take(1)
	r.live(30*time.Second, w)
	r.advance(4 * time.Minute)
	r.live(290*time.Second, w)
	if held() != 1 {
		t.Error("its messages were released before it could say that they are done")
	}
	r.live(15*time.Second, w)
	if held() != 0 {
		t.Error("it has said nothing, and has its messages still")
	}

	taken = w.take(1)
	r.live(50*time.Second, w)
	r.restart()
	w.conn = r.dial()
	r.live(290*time.Second, w)
	if held() != 1 {
		t.Error("its messages were released too soon after the restart")
	}
	if res := w.ack(w.session, taken.Rows[0].Receipt); res[0].Status != protocol.OK {
		t.Errorf("%+v", res)
	}
}

// A handler that waits for the broker's disk cannot make progress, although its heartbeats are answered.
func TestConsumerThatWaitsForTheDiskIsNotStalled(t *testing.T) {
	for name, x := range map[string]struct {
		policy     mmaplog.Policy
		fullBuffer bool // no timer runs then
	}{
		"always":      {policy: mmaplog.SyncAlways},
		"interval":    {policy: mmaplog.SyncInterval},
		"full buffer": {policy: mmaplog.SyncAlways, fullBuffer: true},
	} {
		t.Run(name, func(t *testing.T) {
			disk := &stallFS{FS: unsyncedFS{mmaplog.OS}}
			r := newRig(t, func(o *Options) { o.Internal.FS, o.Fsync = disk, x.policy })
			c := r.dial()
			rules := protocol.GroupRules{StalledMs: 60_000, OnStalled: protocol.OnStalledRelease, SessionTimeoutMs: 30_000}
			c.ok(protocol.OpCreateGroup, 0, longLeases(rules), nil)
			c.sendBodies("jobs", "a")
			w := r.worker("g", "w")
			w.take(1)
			r.live(30*time.Second, w)

			disk.stall.Lock()
			resume := sync.OnceFunc(disk.stall.Unlock)
			defer resume()
			send := w.start(protocol.OpSend, protocol.FlagCreate,
				&protocol.SendRequest{Topic: "receipts", Queue: protocol.AnyQueue, Messages: [][]byte{encoded(t, "b")}})
			reserved := 0
			if x.fullBuffer {
				reserved = r.e.Log().RingFree()
				r.e.node.Journal.Promise(reserved, math.MaxInt64)
			}
			r.e.node.Options.Manual = false // the lease clock now waits for the disk
			for range 30 {
				r.advance(3 * time.Second)
				w.beat()
			}
			r.e.node.Options.Manual = true
			if early := r.e.node.State.Sessions.EarlyBeats(); early != 0 {
				t.Errorf("%d punctual heartbeats count as early", early)
			}
			resume()
			w.wait(send)
			r.e.node.Journal.Return(reserved)

			r.live(28*time.Second, w)
			if r.e.node.State.Leases.Leased() != 1 || len(c.stalled("g")) != 0 {
				t.Fatal("the time in which the disk was stalled counts against the consumer")
			}
			r.live(2*time.Second, w)
			if r.e.node.State.Leases.Leased() != 0 {
				t.Error("the consumer keeps its lease although it has made no progress since the disk recovered")
			}
		})
	}
}

// The owner of queues has no leases: what his heartbeats say is that a handler hangs, and a commit says that he gets
// on.
func TestStalledOwnerOfQueues(t *testing.T) {
	var lines logtest.Buffer
	r := newRig(t, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(&lines, nil)) })
	c := r.assigned(1, protocol.GroupRules{StalledMs: 60_000, OnStalled: protocol.OnStalledRelease})
	c.sendTo(0, "a", "b")
	w := r.worker("g", "a")
	own := w.join(w.session).Own[0]
	w.held, w.gotOn = 1, r.clock.mono
	r.live(54*time.Second, w)
	if got := c.stalled("g"); len(got) != 0 {
		t.Errorf("%v are stalled before their time", got)
	}
	r.live(12*time.Second, w)
	if got := c.stalled("g"); !slices.Equal(got, []uint64{w.session}) {
		t.Errorf("%v are stalled", got)
	}
	if got := logged(&lines, "a consumer is stalled"); len(got) != 1 || !strings.Contains(got[0], "it owns queues") || strings.Contains(got[0], "its leases are released") {
		t.Errorf("logged %q", got)
	}
	w.commitTo(w.session, protocol.QueueOffset{Claim: own.Claim, Offset: 1})
	w.gotOn = r.clock.mono
	r.live(6*time.Second, w)
	if got := c.stalled("g"); len(got) != 0 {
		t.Errorf("%v are stalled after a commit", got)
	}
}
