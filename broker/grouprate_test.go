package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// ratedRig returns a session of a group "g" with a rate, and a topic "jobs" with 100 messages.
func ratedRig(t *testing.T, rules protocol.GroupRules) (r *rig, c *conn, session uint64) {
	r = newRig(t, nil)
	rules.SessionTimeoutMs, rules.InvisibleMs = 300_000, 3_600_000
	c, session = r.keyed(rules)
	c.sendKeys(make([]string, 100)...)
	return r, c, session
}

func (c *conn) wantStarts(session uint64, n int) (receipts [][]byte) {
	c.r.t.Helper()
	if _, receipts = c.take(session, 100); len(receipts) != n {
		c.r.t.Fatalf("%d jobs start at %v, want %d", len(receipts), c.r.clock.mono, n)
	}
	return receipts
}

func (c *conn) setRate(starts, perMs uint32) {
	rules := protocol.GroupRules{MaxRate: starts, RatePerMs: perMs}
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: rules}, nil)
}

func TestGroupRateSpacesStarts(t *testing.T) {
	r, c, s := ratedRig(t, protocol.GroupRules{MaxRate: 30, RatePerMs: 60_000, BackOff: protocol.BackOffNone})
	other := c.register("g", "b").Session
	r.advance(10 * time.Second) // idle time saves up nothing
	receipts := c.wantStarts(s, 1)
	c.change(s, protocol.ChangeEntry{Receipt: receipts[0], Ordinal: 1, Cause: protocol.CauseFailed})
	r.advance(1900 * time.Millisecond)
	c.wantStarts(other, 0) // neither another consumer nor a retry starts early
	r.advance(100 * time.Millisecond)
	c.wantStarts(other, 1)
}

func TestRestartAllowsNoExtraStart(t *testing.T) {
	r, c, s := ratedRig(t, protocol.GroupRules{MaxRate: 1, RatePerMs: 4000})
	c.wantStarts(s, 1)
	r.restart()
	c = r.dial()
	id := c.start(protocol.OpPop, 0, &protocol.PopRequest{Session: s, Topic: "jobs", Max: 10, AwaitMs: 60_000})
	r.advance(3900 * time.Millisecond)
	if a, answered := c.peekAnswer(id); answered {
		t.Fatalf("the pop is answered early, with %s", a.Status)
	}
	r.advance(200 * time.Millisecond)
	if got := c.popped(c.wait(id)).Rows; len(got) != 1 {
		t.Fatalf("the waiting pop got %d jobs, want 1", len(got))
	}
}

func TestChangedGroupRateCountsAtOnce(t *testing.T) {
	r, c, s := ratedRig(t, protocol.GroupRules{MaxRate: 1, RatePerMs: 3_600_000})
	c.wantStarts(s, 1)
	r.advance(2 * time.Second)
	c.setRate(1, 1000)
	c.wantStarts(s, 1)
	r.advance(2 * time.Second)
	c.setRate(1, 5000)
	c.wantStarts(s, 0)
	r.advance(3100 * time.Millisecond)
	c.wantStarts(s, 1)
	c.setRate(protocol.UnlimitedRate, 0)
	c.wantStarts(s, 97)
}

func TestUnstartedJobsUseNoGroupRate(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{MaxRate: 1, RatePerMs: 60_000})
	late := codec.Message{Properties: []codec.Property{{Name: codec.PropertyStartWithin, Value: "100"}}}
	c.send("jobs", slices.Repeat([]codec.Message{late}, 5)...)
	r.commit()
	r.advance(time.Second)
	c.sendKeys("", "")
	receipts := c.wantStarts(s, 1)
	c.change(s, protocol.ChangeEntry{Receipt: receipts[0], Ordinal: 1, Cause: protocol.CauseUnseen})
	c.wantStarts(s, 1)
}

// Topic "jobs" is also popped between the ticks, so without turns it would get every start.
func TestTopicsShareGroupRate(t *testing.T) {
	r, c, s := ratedRig(t, protocol.GroupRules{MaxRate: 10})
	topics := []string{"second", "third"}
	waiting, starts := map[string]uint64{}, map[string]int{}
	wait := func(topic string) {
		waiting[topic] = c.start(protocol.OpPop, 0, &protocol.PopRequest{Session: s, Topic: topic, Max: 10, AwaitMs: 60_000})
	}
	for _, topic := range topics {
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: topic, Queues: 1}, nil)
		c.sendBodies(topic, make([]string, 50)...)
		r.commit()
		wait(topic)
	}
	for range 29 {
		r.clock.addMono(102 * time.Millisecond)
		starts["jobs"] += len(c.pop(popRequest(s, "jobs", 10)).Rows)
		r.advance(time.Millisecond)
		r.commit()
		for _, topic := range topics {
			if a, answered := c.peekAnswer(waiting[topic]); answered {
				starts[topic] += len(c.popped(a).Rows)
				wait(topic)
			}
		}
	}
	if starts["jobs"] != 10 || starts["second"] != 10 || starts["third"] != 10 {
		t.Errorf("the starts went to %v, want 10 for each topic", starts)
	}
}

func TestRefusedGroupRates(t *testing.T) {
	c := newRig(t, nil).dial()
	group := func(rules protocol.GroupRules) *protocol.GroupRequest {
		return &protocol.GroupRequest{Name: "g", Rules: rules}
	}
	const assigned = "an assigned group cannot have a max rate"
	c.wantRefusal(protocol.OpCreateGroup, group(protocol.GroupRules{MaxRate: 1, Assigned: true}), protocol.Invalid, assigned)
	c.wantRefusal(protocol.OpCreateGroup, group(protocol.GroupRules{RatePerMs: 999}), protocol.Invalid, "at least 1000")
	c.ok(protocol.OpCreateGroup, 0, group(protocol.GroupRules{MaxRate: 1}), nil)
	c.wantRefusal(protocol.OpUpdateGroup, group(protocol.GroupRules{Assigned: true}), protocol.Invalid, assigned)
}
