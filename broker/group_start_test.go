package broker

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/protocol"
)

// A group begins where its rule says with every topic that it reads for the first time, however much later that is. What
// a pop names goes before it.
func TestWhereAGroupBegins(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	at := c.sendEvery("jobs", 20, time.Second)
	phases := []string{"at once", "from the log", "from a snapshot"}
	all := func(from uint64, name string) {
		for i := range phases {
			c.createGroup(fmt.Sprint(name, i), protocol.GroupRules{From: from})
		}
	}
	all(protocol.FromLatest, "latest")
	c.sendBodies("jobs", "no time has passed")
	all(wallMs(at[15]), "time")
	all(1, "first")
	all(0, "default")
	r.advance(time.Hour)
	c.sendBodies("jobs", "late")
	r.commit()
	phase := 0
	r.again(func(what string) {
		c = r.greeted()
		for i, x := range []struct {
			group string
			start uint8
			at    time.Time
			want  int
		}{
			{"latest", 0, time.Time{}, 2}, {"time", 0, time.Time{}, 7}, {"first", 0, time.Time{}, 22}, {"default", 0, time.Time{}, 22},
			{"time", protocol.StartTime, at[10], 12}, {"time", protocol.StartTime, at[10].Add(time.Millisecond), 11},
			{"latest", protocol.StartTime, at[0].Add(-time.Hour), 22}, {"default", protocol.StartLatest, time.Time{}, 0},
			{"default", protocol.StartTime, r.clock.wall.Add(time.Hour), 0}, {"default", protocol.StartTime, at[19], 3},
		} {
			group := fmt.Sprint(x.group, phase)
			if x.start != 0 { // another group with the same rules
				var a protocol.ShowGroupAnswer
				c.ok(protocol.OpShowGroup, 0, &protocol.NameRequest{Name: group}, &a)
				group = fmt.Sprintf("other-%d-%d", phase, i)
				c.createGroup(group, a.Rules)
			}
			pop := popRequest(c.register(group, "a").Session, "jobs", 100)
			if pop.Start = x.start; x.start == protocol.StartTime {
				pop.StartTimeMs = wallMs(x.at)
			}
			if got := c.bodiesOf(c.pop(pop)); len(got) != x.want {
				t.Errorf("%s: %+v gets %q", what, x, got)
			}
		}
		phase++
	})
}

// A start that has not come is refused, and earliest takes one away.
func TestStartsThatAreRefused(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createGroup("g", protocol.GroupRules{From: protocol.FromLatest})
	shown := func() uint64 {
		t.Helper()
		var a protocol.ShowGroupAnswer
		c.ok(protocol.OpShowGroup, 0, &protocol.NameRequest{Name: "g"}, &a)
		return a.Rules.From
	}
	if got, want := shown(), wallMs(r.clock.wall); got < want || got > want+1 {
		t.Errorf("the start is %d, it was made at %d", got, want)
	}
	future := protocol.GroupRules{From: wallMs(r.clock.wall.Add(time.Hour))}
	for code, name := range map[protocol.Opcode]string{protocol.OpCreateGroup: "other", protocol.OpUpdateGroup: "g"} {
		a := c.call(code, 0, &protocol.GroupRequest{Name: name, Rules: future})
		var why protocol.ErrorBody
		if err := why.Decode(a.body); err != nil || a.Status != protocol.Invalid || why.Detail != wallMs(r.clock.wall) {
			t.Errorf("%s: %s, %+v", code, a.Status, why)
		}
	}
	before := shown()
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{InvisibleMs: 1000}}, nil)
	if got := shown(); got != before {
		t.Errorf("another rule was changed, and the start is %d, not %d", got, before)
	}
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{From: protocol.FromEarliest}}, nil)
	if got := shown(); got != 0 {
		t.Errorf("the start is %d", got)
	}
}

// Many workers begin at the same time: there is one search, and one subscription, and each pop has its answer.
func TestWorkersThatBeginAtTheSameTime(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 4)
	at := c.sendEvery("jobs", 40, time.Second)
	c.createGroup("g", protocol.GroupRules{From: wallMs(at[20])})
	var pops []uint64
	for i := range 10 {
		pop := popRequest(c.register("g", fmt.Sprint(i)).Session, "jobs", 3)
		pop.AwaitMs = 60_000
		pops = append(pops, c.start(protocol.OpPop, 0, pop))
	}
	again := popRequest(c.register("g", "again").Session, "jobs", 1)
	again.Sequence = 1
	first := c.start(protocol.OpPop, 0, again)
	again.AwaitMs = 60_000
	pops = append(pops, c.start(protocol.OpPop, 0, again)) // on another connection, as it were
	got := map[string]bool{}
	for _, id := range pops {
		if p, answered := c.peekAnswer(id); answered {
			for _, body := range c.bodiesOf(c.popped(p)) {
				got[body] = true
			}
			continue
		}
		if len(got) == 20 {
			continue // the others wait for more
		}
		for _, body := range c.bodiesOf(c.popped(c.wait(id))) {
			got[body] = true
		}
	}
	if len(got) != 20 || got["19"] || !got["20"] || r.e.leader().Inspect().Searches != 0 {
		t.Errorf("%d messages came: %v", len(got), got)
	}
	if a := c.wait(first); a.Status != protocol.Superseded && a.Status != protocol.OK && a.Status != protocol.Empty {
		t.Errorf("a pop that was repeated: %s", a.Status)
	}
}

// Messages that were delayed count by when they were due, also when old log with their records is gone.
func TestSearchAmongDelayedMessages(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.register("g", "a").Session
	c.pop(popRequest(s, "jobs", 1))
	var visible []time.Time // by offset
	begin := r.clock.wall
	for i := range 10 {
		c.send("jobs", after(time.Duration(10*i+5)*time.Second, "delayed"))
	}
	for i := range 10 {
		visible = append(visible, begin.Add(time.Duration(10*i)*time.Second), begin.Add(time.Duration(10*i+5)*time.Second))
		c.sendBodies("jobs", "sent")
		r.advance(10 * time.Second)
	}
	r.commit()
	for ms := -1000; ms < 100_000; ms += 500 {
		at, want := begin.Add(time.Duration(ms)*time.Millisecond), uint64(0)
		for want < uint64(len(visible)) && visible[want].Before(at) {
			want++
		}
		got := c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToTime, At: wallMs(at), DryRun: true})
		if got.Rows[0].Next != want {
			t.Errorf("%d ms after the beginning: offset %d, want %d", ms, got.Rows[0].Next, want)
		}
	}
}

func TestBoundGroupKeepsItsMessagesAfterBeingIdle(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Age = 64<<10, time.Second })
	c := r.greeted()
	c.createTopic("jobs", 1)
	c.createTopic("busy", 1)
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g"}, nil)
	r.pass(30 * 24 * time.Hour) // longer than the group's hold
	r.calm()
	c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: "g", Topic: "jobs"}, nil)
	c.sendBodies("jobs", "a", "b")
	r.restart()
	c = r.greeted()
	for range 130 { // longer than the grace that follows the warning about an idle group
		r.pass(30 * time.Second)
	}
	r.fill(c, "busy", 8)
	r.review(c, c.register("others", "a").Session)
	if r.removed() == 0 {
		t.Fatal("no segment was deleted")
	}
	r.want(c.drainAll(c.register("g", "a").Session, "jobs"), "a", "b")
}

func TestMessagesDeletedUnreadAreCountedAndLogged(t *testing.T) {
	var log logtest.Buffer
	r := newRig(t, func(o *Options) {
		o.SegmentBytes, o.Logger = 64<<10, slog.New(slog.NewTextHandler(&log, nil))
	})
	c := r.greeted()
	c.createTopic("invoices", 2)
	c.createTopic("busy", 1)
	s := c.register("g", "a").Session
	c.drainAll(s, "busy")
	c.sendBodies("invoices", "a", "b", "c")
	r.fill(c, "busy", 4)
	if n := r.e.AllGroups().Unread; n != 3 {
		t.Errorf("%d messages are unread, want 3", n)
	}
	c.drainAll(s, "busy")
	rules := []protocol.TopicRuleValue{{Number: 1, Value: 1000}}
	c.ok(protocol.OpPutTopic, 0, &protocol.PutTopicRequest{Name: "invoices", Rules: rules}, nil)
	r.review(c, s)
	if deleted, left := c.stat("messages_deleted_unread"), r.e.AllGroups().Unread; deleted != 3 || left != 0 {
		t.Errorf("%d messages were deleted unread and %d are left, want 3 and 0", deleted, left)
	}
	if got := log.String(); !strings.Contains(got, `no group reads" topic=invoices messages=3`) {
		t.Errorf("the log does not report the loss:\n%s", got)
	}
}

func TestBindingNeedsTheRightToConsumeTheTopic(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.createTopic("orders", 1)
	root.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "billing"}, nil)
	root.addUser("one")
	one := r.as("one")
	allow := func(rights ...string) {
		root.ok(protocol.OpPutUser, 0, &protocol.PutUserRequest{SetRights: true, Name: "one", Rights: rightsOf(t, rights...)}, nil)
	}
	allow("manage group:billing")
	subscribe := &protocol.SubscribeRequest{Group: "billing", Topic: "orders"}
	for code, body := range map[protocol.Opcode]protocol.Body{
		protocol.OpSubscribe: subscribe, protocol.OpResetGroup: &protocol.ResetGroupRequest{Group: "billing", Topic: "orders"},
	} {
		if status, why := one.refusal(code, body); status != protocol.NotAllowed || !strings.Contains(why.Message, "consume topic:orders") {
			t.Errorf("%s: %s, %q", code, status, why.Message)
		}
	}
	allow("manage group:billing", "consume topic:orders")
	one.ok(protocol.OpSubscribe, 0, subscribe, nil)
}
