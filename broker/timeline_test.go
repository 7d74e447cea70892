package broker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// timeline returns the points of the last hour for the groups, or for the sum of all.
func (c *conn) timeline(groups ...string) []protocol.TimelinePoint {
	c.r.t.Helper()
	var a protocol.ShowTimelineAnswer
	c.ok(protocol.OpShowTimeline, 0, &protocol.ShowTimelineRequest{SpanMs: 3_600_000, MaxPoints: 720, Groups: groups}, &a)
	return a.Points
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
	r := newRig(t, func(o *Options) { o.Verify = false })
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
