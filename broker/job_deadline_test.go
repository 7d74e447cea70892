package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// TestStartWithin: what is not begun in time is a dead letter with that reason, before anybody gets it; a retry gives
// it out all the same.
func TestStartWithin(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	quick := codec.Message{Body: []byte("quick"), Properties: []codec.Property{{Name: codec.PropertyStartWithin, Value: "5000"}}}
	delayed := quick
	delayed.Delayed, delayed.DeliverAt, delayed.Body = true, 10_000, []byte("delayed")
	session := c.register("g", "w").Session
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	c.pop(popRequest(session, "jobs", 1))
	bodies := func(session uint64) (list []string) {
		p := c.pop(popRequest(session, "jobs", 10))
		for i := range p.Rows {
			list = append(list, c.bodyOf(&p, i))
			c.ack(session, p.Rows[i].Receipt)
		}
		return list
	}
	c.send("jobs", quick, codec.Message{Body: []byte("patient")})
	r.commit()
	r.advance(4 * time.Second)
	if got := bodies(session); len(got) != 2 {
		t.Errorf("in time: %v", got)
	}
	c.send("jobs", quick, codec.Message{Body: []byte("patient")}, delayed)
	r.commit()
	r.advance(6 * time.Second)
	session = c.register("g", "w2").Session
	if got := bodies(session); len(got) != 1 || got[0] != "patient" {
		t.Errorf("too late: %v", got)
	}
	list := c.dead(protocol.ListDeadRequest{Group: "g"})
	if len(list) != 1 || list[0].End != protocol.AttemptTooLate || list[0].Attempts != 0 {
		t.Fatalf("%+v", list)
	}
	r.advance(7 * time.Second) // the delayed one is visible for 3 s
	session = c.register("g", "w3").Session
	if got := bodies(session); len(got) != 1 || got[0] != "delayed" {
		t.Errorf("a delayed one, in time: %v", got)
	}
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{{Offset: list[0].Offset, Token: list[0].Token}}}, nil)
	for attempt := range 3 { // it is given out after a failure, too
		p := c.pop(popRequest(session, "jobs", 10))
		if len(p.Rows) != 1 || c.bodyOf(&p, 0) != "quick" || int(p.Rows[0].Attempt) != attempt+1 {
			t.Fatalf("retried, attempt %d: %+v", attempt+1, p.Rows)
		}
		c.change(session, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed})
		r.advance(5 * time.Minute)
		session = c.register("g", "w4").Session
	}
}

// TestStartWithinEndsTheTries: what was begun in time, and failed, is not tried again when it is too late.
func TestStartWithinEndsTheTries(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.send("jobs", codec.Message{Properties: []codec.Property{{Name: codec.PropertyStartWithin, Value: "5000"}}})
	session := c.limited("g", protocol.GroupRules{})
	c.failOnce(session, "jobs", "no route")
	c.failOnce(session, "jobs", "no route")
	r.advance(6 * time.Second)
	if p := c.pop(popRequest(session, "jobs", 1)); len(p.Rows) != 0 {
		t.Errorf("%d messages", len(p.Rows))
	}
	if list := c.dead(protocol.ListDeadRequest{Group: "g"}); len(list) != 1 || list[0].End != protocol.AttemptTooLate || list[0].Failures != 2 {
		t.Errorf("%+v", list)
	}
}

// The test's clock stands still, so only the failure itself can start the leader's loop.
func TestRetryThatWouldBeLateFreesItsKeyAtOnce(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Internal.Manual = false })
	c, s := r.keyed(orderedSlowRetries)
	c.sendPair("jobs", time.Minute)
	c.failOnce(s, "jobs", "no route")
	var dead []protocol.DeadLetter
	testwait.Until(t, "the first job is dead", func() bool {
		dead = c.dead(protocol.ListDeadRequest{Group: "g"})
		return len(dead) > 0
	})
	if x := dead[0]; x.End != protocol.AttemptTooLate || x.Attempts != 1 || x.Failures != 1 {
		t.Errorf("the dead letter is %+v, want one that is too late after one failure", x)
	}
	c.wantTaken(s, "second")
}

func TestWhichRetryingJobsDieEarly(t *testing.T) {
	t.Parallel()
	fail := func(c *conn, s uint64) { c.failOnce(s, "jobs", "no route") }
	change := func(c *conn, s uint64, cause protocol.Cause, by time.Duration) {
		_, receipts := c.take(s, 1)
		c.change(s, protocol.ChangeEntry{Receipt: receipts[0], Ordinal: 1, Cause: cause, InvisibleMs: uint32(by.Milliseconds())})
	}
	dieRetryAndFail := func(c *conn, s uint64) {
		change(c, s, protocol.CauseReject, 0)
		c.retryOnlyDeadLetter()
		fail(c, s)
	}
	limited, holding := slowRetries, orderedSlowRetries
	limited.MaxPerKey, holding.OnDead = 1, protocol.OnDeadHold
	for _, x := range []struct {
		name   string
		rules  protocol.GroupRules
		within time.Duration
		do     func(c *conn, session uint64)
		dead   int
		next   []string
	}{
		{"failed", orderedSlowRetries, time.Minute, fail, 1, []string{"second"}},
		{"failed, with time for a retry", orderedSlowRetries, 2 * time.Hour, fail, 0, nil},
		{"failed, without a deadline", orderedSlowRetries, 0, fail, 0, nil},
		{"failed, in a group that holds dead keys", holding, time.Minute, fail, 1, nil},
		{"failed, in a group without order", limited, time.Minute, fail, 0, []string{"second"}},
		{"failed before its group became ordered", limited, time.Minute, func(c *conn, s uint64) {
			fail(c, s)
			c.r.e.leader().EndLateRetries()
			c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Ordered: true}}, nil)
		}, 1, []string{"second"}},
		{"postponed until the deadline", orderedSlowRetries, time.Minute, func(c *conn, s uint64) {
			change(c, s, protocol.CausePostponed, time.Minute)
		}, 0, nil},
		{"postponed beyond the deadline", orderedSlowRetries, time.Minute, func(c *conn, s uint64) {
			change(c, s, protocol.CausePostponed, time.Minute+time.Millisecond)
		}, 1, []string{"second"}},
		{"retried early by an operator", orderedSlowRetries, time.Minute, func(c *conn, s uint64) {
			fail(c, s)
			c.wantChanged(c.retrying().request(protocol.RetryNow), protocol.OK)
		}, 0, []string{"first"}},
		{"a retried dead letter", orderedSlowRetries, time.Minute, dieRetryAndFail, 0, nil},
	} {
		for _, recovery := range []string{"no restart", "a replay", "a snapshot"} {
			t.Run(x.name+", "+recovery, func(t *testing.T) {
				r := newRig(t, nil)
				r.e.leader().EndLateRetries() // completes the scan of a new leader
				c, s := r.keyed(x.rules)
				c.sendPair("jobs", x.within)
				x.do(c, s)
				for range 2 { // before the check, and after it
					if recovery == "a snapshot" {
						r.take()
					}
					if recovery != "no restart" {
						r.restart()
						c = r.dial()
					}
					r.e.leader().EndLateRetries()
				}
				if dead := c.dead(protocol.ListDeadRequest{Group: "g"}); len(dead) != x.dead {
					t.Errorf("the dead letters are %+v, want %d", dead, x.dead)
				}
				c.wantTaken(s, x.next...)
			})
		}
	}
}

func TestLateRetryDiesWhenThereIsRoomForADeadLetter(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Limits.DeadLetters = 1 })
	c, s := r.keyed(orderedSlowRetries)
	c.sendPair("jobs", time.Minute)
	for range 2 {
		c.failOnce(s, "jobs", "no route")
		r.e.leader().EndLateRetries()
	}
	c.sendKeys("a")
	c.wantTaken(s)
	first := c.dead(protocol.ListDeadRequest{Group: "g"})[0]
	c.ok(protocol.OpDropDead, 0, &protocol.DeadRequest{
		Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{{Offset: first.Offset, Token: first.Token}},
	}, nil)
	r.e.leader().EndLateRetries()
	c.wantTaken(s, "a0")
}

// The answer to the failure may be lost, so the worker must be able to repeat it.
func TestFailureOfALateRetryCanBeRepeated(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(orderedSlowRetries)
	c.sendPair("jobs", time.Minute)
	_, receipts := c.take(s, 1)
	for range 2 {
		res := c.change(s, protocol.ChangeEntry{Receipt: receipts[0], Ordinal: 1, Cause: protocol.CauseFailed})
		if res[0].Status != protocol.OK {
			t.Errorf("the failure is answered with %+v", res[0])
		}
		r.e.leader().EndLateRetries()
	}
	c.retryOnlyDeadLetter()
	c.wantTaken(s, "first")
}
