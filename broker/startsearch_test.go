package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// sendEvery sends messages with their numbers as bodies, one in each step of the clock, and gives the wall time before
// each.
func (c *conn) sendEvery(topic string, n int, step time.Duration) (at []time.Time) {
	c.r.t.Helper()
	for i := range n {
		at = append(at, c.r.clock.wall)
		c.sendBodies(topic, fmt.Sprint(i))
		c.r.advance(step)
	}
	c.r.commit()
	return at
}

// bodiesOf are those of a pop.
func (c *conn) bodiesOf(p protocol.PopAnswer) (list []string) {
	c.r.t.Helper()
	for i := range p.Rows {
		list = append(list, c.bodyOf(&p, i))
	}
	return list
}

func (c *conn) createTopic(name string, queues uint16) {
	c.r.t.Helper()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: name, Queues: queues}, nil)
}

func (c *conn) createGroup(name string, rules protocol.GroupRules) {
	c.r.t.Helper()
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: name, Rules: rules}, nil)
}

func wallMs(t time.Time) uint64 { return uint64(t.UnixMilli()) }

// A group begins where its rule says with every topic that it reads for the first time, however much later that is. What
// a pop names goes before it.
func TestWhereAGroupBegins(t *testing.T) {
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
