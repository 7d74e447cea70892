package broker

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// TestMeasureGroup: each figure after a history of which all times are known.
func TestMeasureGroup(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{BackOff: protocol.BackOffNone, MaxFailures: 2}}, nil)
	if a := c.measure("g"); !reflect.DeepEqual(a, protocol.MeasureGroupAnswer{SinceMs: a.SinceMs, Work: a.Work[:0], BeatLate: a.BeatLate[:0]}) {
		t.Errorf("nothing has happened: %+v", a)
	}
	c.sendBodies("jobs", "0", "1", "2", "3", "4", "5")
	s := c.register("g", "a").Session // heartbeats each 3 s, timeout 10 s
	pop := popRequest(s, "jobs", 6)
	pop.InvisibleMs = 20_000
	p := c.pop(pop)
	held := receipts(&p)
	beat := func() {
		t.Helper()
		c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s}, nil)
	}
	renew := func(receipt []byte, ordinal uint32, want protocol.Status) {
		t.Helper()
		if x := c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: ordinal, InvisibleMs: 20_000}); x[0].Status != want {
			t.Errorf("renewal %d: %+v, not %s", ordinal, x[0], want)
		}
	}
	fail := func(receipt []byte) {
		t.Helper()
		if x := c.change(s, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseFailed}); x[0].Status != protocol.OK {
			t.Errorf("%+v", x[0])
		}
	}
	beat()
	r.advance(3 * time.Second) // 3 s
	beat()
	c.ack(s, held[0])
	r.advance(3400 * time.Millisecond) // 6.4 s
	beat()
	renew(held[1], 1, protocol.OK)
	r.advance(8600 * time.Millisecond) // 15 s
	beat()
	fail(held[2])
	r.advance(2 * time.Second) // 17 s of 20 s
	c.ack(s, held[3])
	r.advance(4 * time.Second) // 21 s
	beat()
	c.ack(s, held[4])
	renew(held[4], 1, protocol.AlreadySettled) // it was not needed
	renew(held[5], 1, protocol.Stale)
	renew(held[1], 2, protocol.OK)
	r.advance(time.Second)
	renew(held[1], 3, protocol.OK)
	r.advance(time.Second)
	renew(held[1], 4, protocol.RenewLimit)
	p = c.pop(popRequest(s, "jobs", 6))
	if len(p.Rows) != 2 {
		t.Fatalf("%d messages come again", len(p.Rows))
	}
	for i := range p.Rows {
		if c.bodyOf(&p, i) == "2" {
			fail(p.Rows[i].Receipt)
		}
	}
	r.advance(11 * time.Second) // the session ends
	if a := c.call(protocol.OpChangeInvisible, 0, &protocol.ChangeInvisibleRequest{Session: s, Entries: []protocol.ChangeEntry{
		{Receipt: held[1], Ordinal: 4, InvisibleMs: 1000}, {Receipt: held[2], Ordinal: 2, Cause: protocol.CauseFailed},
	}}); a.Status != protocol.SessionNotFound {
		t.Errorf("the session has ended: %s", a.Status)
	}
	want := protocol.MeasureGroupAnswer{
		SinceMs: 34_000, Acked: 3, WorkMs: 3000 + 17_000 + 21_000, WorkMaxMs: 21_000, AckedLate: 2, Failures: 2, DeadMade: 1, Expired: 2, AliveStill: 2,
		RedeliveredExpired: 1, RedeliveredFailed: 1, Renewals: 3, RenewalsRefused: 3, RenewalsUsedUp: 1, SessionsExpired: 1,
		Heartbeats: 4, BeatLateMs: 400 + 5600 + 3000, BeatLateMaxMs: 5600, BeatsNearEnd: 1,
		Work:     []protocol.TimeClass{{MostMs: 3007, Count: 1}, {MostMs: 17_407, Count: 1}, {MostMs: 21_503, Count: 1}},
		BeatLate: []protocol.TimeClass{{MostMs: 0, Count: 1}, {MostMs: 407, Count: 1}, {MostMs: 3007, Count: 1}, {MostMs: 5631, Count: 1}},
	}
	got := c.measure("g")
	if got.SinceMs < want.SinceMs || got.SinceMs > want.SinceMs+1000 {
		t.Errorf("measured for %d ms", got.SinceMs)
	}
	if got.SinceMs = want.SinceMs; !reflect.DeepEqual(got, want) {
		t.Errorf("%+v\nwant %+v", got, want)
	}
	if s, why := c.refusal(protocol.OpMeasureGroup, &protocol.NameRequest{Name: "h"}); s != protocol.GroupNotFound || why.Message != "no group h" {
		t.Errorf("%s %+v", s, why)
	}
	if a := c.call(protocol.OpMeasureGroup, 0, &protocol.NameRequest{Name: "a b"}); a.Status != protocol.GroupNotFound && a.Status != protocol.Invalid {
		t.Errorf("an illegal name: %s", a.Status)
	}
}

// TestMeasuresOfIdleGroups: a group costs nothing until something happens to its leases, and nothing when it is gone.
func TestMeasuresOfIdleGroups(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	for i := range 100 {
		c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: fmt.Sprint("g", i)}, nil)
	}
	c.sendBodies("jobs", "x")
	s := c.register("g7", "a").Session
	p := c.pop(popRequest(s, "jobs", 1))
	measured := func() int { return len(r.e.node.Measures.Groups) }
	if n := measured(); n != 0 {
		t.Errorf("%d groups are measured, none has finished anything", n)
	}
	c.ack(s, receipts(&p)...)
	if n := measured(); n != 1 {
		t.Errorf("%d groups are measured, one has acked", n)
	}
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s}, nil)
	c.ok(protocol.OpDeleteGroup, 0, &protocol.NameRequest{Name: "g7"}, nil)
	if n := measured(); n != 0 {
		t.Errorf("%d groups are measured, the one is deleted", n)
	}
}

func TestOldestLeases(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "1", "2", "3")
	want := func(when string, want map[string]time.Duration) {
		t.Helper()
		if got := r.e.OldestLeases(); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %v, not %v", when, got, want)
		}
	}
	want("nobody holds anything", map[string]time.Duration{})
	a, b := c.register("g", "a").Session, c.register("g", "b").Session
	p := c.pop(popRequest(a, "jobs", 1))
	r.advance(2 * time.Second)
	c.pop(popRequest(b, "jobs", 1))
	c.pop(popRequest(c.register("h", "c").Session, "jobs", 1))
	r.advance(3 * time.Second)
	want("three are held", map[string]time.Duration{"g": 5 * time.Second, "h": 3 * time.Second})
	c.ack(a, receipts(&p)...)
	want("the oldest is settled", map[string]time.Duration{"g": 3 * time.Second, "h": 3 * time.Second})
}

func TestEveryKindOfFailedAttemptIsCounted(t *testing.T) {
	r := newRig(t, nil)
	check := func(total, lastMinute uint64) {
		t.Helper()
		var a protocol.ListFailuresAnswer
		r.dial().ok(protocol.OpListFailures, 0, nil, &a)
		if want := []protocol.GroupFailures{{Total: total, LastMinute: lastMinute, Name: "g"}}; !slices.Equal(a.Groups, want) {
			t.Errorf("got %+v, want %+v", a.Groups, want)
		}
	}
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.limited("g", protocol.GroupRules{})
	c.sendBodies("jobs", "a")
	c.failOnce(s, "jobs", "no route")
	check(1, 1)

	short := popRequest(s, "jobs", 1)
	short.InvisibleMs = 1000
	c.pop(short)
	r.beatFor(c, s, 5*time.Second)
	check(2, 2)

	long := popRequest(s, "jobs", 1)
	long.InvisibleMs = 120_000
	c.pop(long)
	seconds := func(n int) {
		for range n {
			r.advance(time.Second)
		}
	}
	seconds(40) // the session is lost after 10 s
	check(3, 3)
	seconds(20)
	check(3, 1)
	seconds(20)
	check(3, 0)
}

func TestTimelineFollowsAGroup(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.limited("g", protocol.GroupRules{})
	slow := protocol.GroupRules{BackOff: protocol.BackOffFixed, BackOffMinMs: 3_600_000, BackOffMaxMs: 3_600_000}
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: slow}, nil)
	r.e.Sample()
	c.sendBodies("jobs", "a", "b", "c", "d", "e", "f")
	c.failOnce(s, "jobs", "no route")
	p := c.pop(popRequest(s, "jobs", 3))
	c.ack(s, receipts(&p)[:2]...) // the third stays leased, which is not part of the backlog
	r.beatFor(c, s, 5*time.Second)
	r.e.Sample()
	r.beatFor(c, s, 5*time.Second)
	r.e.Sample()

	want := []protocol.TimelinePoint{
		{AgeMs: 10_000},
		{AgeMs: 5000, IntervalMs: 5000, Backlog: 3, Retrying: 1, WaitMs: 5000, Done: 2, Failed: 1},
		{IntervalMs: 5000, Backlog: 3, Retrying: 1, WaitMs: 10_000},
	}
	for _, groups := range [][]string{{"g"}, nil} {
		if got := c.timeline(groups...); !slices.Equal(got, want) {
			t.Errorf("groups %q: got %+v, want %+v", groups, got, want)
		}
	}
	if got := c.timeline("missing", "g"); len(got) != 3 || got[0].Series != 1 {
		t.Errorf("beside a missing group: %+v", got)
	}

	r.restart()
	r.e.Sample()
	if got := r.greeted().timeline("g"); len(got) != 1 || got[0].Retrying != 1 || got[0].Done != 0 {
		t.Errorf("after a restart: %+v", got)
	}
}

func TestSamplingHoldsTheLockBrieflyAndReadsNothingWhileIdle(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Internal.Verify = false })
	c := r.greeted()
	c.createTopic("jobs", 512)
	for i := range 20 {
		name := fmt.Sprint("g", i)
		c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: name}, nil)
		c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: name, Topic: "jobs"}, &protocol.SubscribeAnswer{})
	}
	s := c.register("g0", "worker").Session
	holdsOfASample := func() uint64 {
		before := r.e.leader().Inspect().Holds
		r.e.Sample()
		return r.e.leader().Inspect().Holds - before - 1 // Inspect takes the lock, too
	}
	if n := holdsOfASample(); n < 20 {
		t.Errorf("10,240 cursors were read in %d holds of the lock", n)
	}
	end := r.e.Log().Appended()
	r.beatFor(c, s, 15*time.Second)
	if r.e.Log().Appended() == end {
		t.Fatal("the idle broker has not recorded its clock, so the test proves nothing")
	}
	if n := holdsOfASample(); n != 1 {
		t.Errorf("a sample of an idle broker took the lock %d times", n)
	}
	c.sendBodies("jobs", "a")
	r.e.Sample()
	if got := c.timeline(); got[len(got)-1].Backlog != 20 {
		t.Errorf("after a send: %+v", got)
	}
}

func TestTimelineCoversOnlyWhatTheUserMaySee(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	for _, name := range []string{"billing", "secret"} {
		c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: name}, nil)
		c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: name, Topic: "jobs"}, &protocol.SubscribeAnswer{})
	}
	c.sendBodies("jobs", "a", "b", "c")
	r.e.Sample()
	c.addUser("root", "manage *")
	root := r.as("root")
	root.addUser("clerk", "look group:billing")
	clerk := r.as("clerk")
	if all, some := root.timeline()[0].Backlog, clerk.timeline()[0].Backlog; all != 6 || some != 3 {
		t.Errorf("the backlog is %d for root and %d for the clerk, want 6 and 3", all, some)
	}
	for _, groups := range [][]string{{"billing", "secret"}, {"secret", "billing"}} {
		request := &protocol.ShowTimelineRequest{MaxPoints: 1, Groups: groups}
		if status, _ := clerk.refusal(protocol.OpShowTimeline, request); status != protocol.NotAllowed {
			t.Errorf("%q: %s", groups, status)
		}
	}
}

func TestTimelineRefusesBadRequests(t *testing.T) {
	c := newRig(t, nil).greeted()
	for _, request := range []*protocol.ShowTimelineRequest{
		{MaxPoints: 0},
		{MaxPoints: 8193, Groups: []string{"a", "b"}},
		{MaxPoints: 1, Groups: []string{"a b"}},
	} {
		if status, _ := c.refusal(protocol.OpShowTimeline, request); status != protocol.Invalid {
			t.Errorf("%+v: %s", request, status)
		}
	}
}

// compareTimeline checks a new sample against sums that agree with the model. It would catch a change of the state that
// the sampler mistakes for idleness.
func (d *lockstep) compareTimeline(sum *GroupFigures) {
	d.e.Sample()
	got := d.e.front.Queries.Sampler.View(0, 1).Sum(func(uint32) bool { return true })[0]
	d.wantEqual("backlog in the timeline", got.Backlog, sum.Ready+sum.ForKeys+sum.BackingOff)
	d.wantEqual("retrying in the timeline", got.Retrying, sum.BackingOff)
}
