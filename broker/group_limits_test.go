package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// twoInFlight is a group of which each queue has two leases at most, a topic with a queue of six messages, and a
// session.
func twoInFlight(t *testing.T) (*rig, *conn, uint64) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxInFlight: 2}}, nil)
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	c.sendBodies("jobs", "0", "1", "2", "3", "4", "5")
	r.commit()
	return r, c, c.register("g", "worker").Session
}

// TestMaxInFlightHoldsWhatCameBack: a message that is granted again is in flight like any other. Whatever ends a lease
// lets the next one be granted, to a pop that waits, too.
func TestMaxInFlightHoldsWhatCameBack(t *testing.T) {
	for name, end := range map[string]func(r *rig, c *conn, session uint64, receipt []byte){
		"ack": func(_ *rig, c *conn, session uint64, receipt []byte) { c.ack(session, receipt) },
		"postpone": func(_ *rig, c *conn, session uint64, receipt []byte) {
			c.change(session, postponed(receipt, time.Hour))
		},
		"fail": func(_ *rig, c *conn, session uint64, receipt []byte) {
			c.change(session, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseFailed})
		},
		"expiry": func(r *rig, c *conn, session uint64, receipt []byte) {
			c.change(session, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, InvisibleMs: 20})
			r.advance(20 * time.Millisecond)
		},
		"end of the session": func(_ *rig, c *conn, session uint64, _ []byte) {
			c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: session}, nil)
		},
		"a greater limit": func(_ *rig, c *conn, _ uint64, _ []byte) {
			c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxInFlight: 3}}, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			r, c, s := twoInFlight(t)
			// Given two messages that have come back, and two others that are leased,
			first := receipts(ptr(c.pop(popRequest(s, "jobs", 10))))
			if len(first) != 2 {
				t.Fatalf("%d leases", len(first))
			}
			c.change(s, postponed(first[0], 500*time.Millisecond), postponed(first[1], 500*time.Millisecond))
			held := receipts(ptr(c.pop(popRequest(s, "jobs", 10))))
			r.advance(700 * time.Millisecond)
			// then a pop gets nothing
			if p := c.pop(popRequest(s, "jobs", 10)); len(held) != 2 || len(p.Rows) != 0 {
				t.Fatalf("%d and %d leases", len(held), len(p.Rows))
			}
			wait := popRequest(c.register("g", "other").Session, "jobs", 1)
			wait.AwaitMs = 60_000
			parked := c.start(protocol.OpPop, 0, wait)
			r.advance(50 * time.Millisecond)
			if a, served := c.peekAnswer(parked); served {
				t.Fatalf("the pop does not wait: %s", a.Status)
			}
			// until a lease ends.
			end(r, c, s, held[0])
			r.commit()
			a, served := c.peekAnswer(parked)
			if !served {
				t.Fatal("the pop still waits")
			}
			if p := c.popped(a); len(p.Rows) != 1 || p.Rows[0].Attempt != 2 {
				t.Errorf("it got %+v", p.Rows)
			}
		})
	}
}

// TestMaxInFlightHoldsNoReclaim: whoever held a message and comes back may go on with it, however many are leased.
func TestMaxInFlightHoldsNoReclaim(t *testing.T) {
	r, c, s := twoInFlight(t)
	request := popRequest(s, "jobs", 2)
	request.InvisibleMs = 100
	held := receipts(ptr(c.pop(request)))
	r.advance(200 * time.Millisecond) // they have expired, and wait for a second
	other := c.register("g", "other").Session
	if p := c.pop(popRequest(other, "jobs", 10)); len(held) != 2 || len(p.Rows) != 2 {
		t.Fatalf("%d and %d leases", len(held), len(p.Rows))
	}
	back := registration("worker", 9, held...)
	back.Previous = s
	a := c.registered(back)
	for i, x := range a.Reclaimed {
		if x.Status != protocol.OK {
			t.Errorf("receipt %d: %s %s", i, x.Status, x.Reason)
		}
	}
	if len(a.Reclaimed) != 2 {
		t.Errorf("%d of 2 leases", len(a.Reclaimed))
	}
	if p := c.pop(popRequest(other, "jobs", 10)); len(p.Rows) != 0 {
		t.Errorf("%d leases more", len(p.Rows))
	}
}

// TestAFullQueueMovesOn: the cap on messages between first grant and settling holds new ones only. What came back is
// granted, or nothing would ever be settled.
func TestAFullQueueMovesOn(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Limits.UnsettledQueue = 2 })
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	c.sendBodies("jobs", "0", "1", "2")
	r.commit()
	s := c.register("g", "worker").Session
	first := receipts(ptr(c.pop(popRequest(s, "jobs", 10))))
	if len(first) != 2 {
		t.Fatalf("%d leases", len(first))
	}
	c.change(s, postponed(first[0], 0), postponed(first[1], 100*time.Millisecond))
	again := c.pop(popRequest(s, "jobs", 10))
	if len(again.Rows) != 1 || c.bodyOf(&again, 0) != "0" {
		t.Fatalf("%d messages came back", len(again.Rows))
	}
	c.ack(s, again.Rows[0].Receipt)
	if p := c.pop(popRequest(s, "jobs", 10)); len(p.Rows) != 1 || c.bodyOf(&p, 0) != "2" {
		t.Errorf("%d new messages", len(p.Rows))
	}
}

// ratedRig returns a session of a group "g" with a rate, and a topic "jobs" with 100 messages.
func ratedRig(t *testing.T, rules protocol.GroupRules) (r *rig, c *conn, session uint64) {
	r = newRig(t, nil)
	rules.SessionTimeoutMs, rules.InvisibleMs = 300_000, 3_600_000
	c, session = r.keyed(rules)
	c.sendKeys(make([]string, 100)...)
	return r, c, session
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
