package broker

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/protocol"
)

// Messages that were copied out of old log keep their times and their order, and outlast a reset.

// Going back takes nothing from a group that it has still to do, be it held, failed, parked or unread.
func TestResetOverCopiedMessages(t *testing.T) {
	t.Parallel()
	all := []string{"held", "failed", "parked", "unread"}
	for name, x := range map[string]struct {
		request protocol.ResetGroupRequest
		passed  int
	}{
		"earliest": {protocol.ResetGroupRequest{To: protocol.ResetToEarliest}, 0},
		"offset":   {protocol.ResetGroupRequest{To: protocol.ResetToOffset, At: 1, Queues: []uint16{0}}, 1},
		"time":     {protocol.ResetGroupRequest{To: protocol.ResetToTime}, 2},
		"latest":   {protocol.ResetGroupRequest{To: protocol.ResetToLatest}, 4},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, shortLog)
			c, s := r.keyed(protocol.GroupRules{Ordered: true, InvisibleMs: 3_600_000})
			send := func(body, key string) { c.send("jobs", codec.Message{OrderKey: key, Body: []byte(body)}) }
			send("held", "a")
			send("failed", "b")
			r.beatFor(c, s, 10*time.Second)
			if x.request.To == protocol.ResetToTime {
				x.request.At = wallMs(r.clock.wall)
			}
			send("parked", "a")
			_, held := c.take(s, 10)
			c.change(s, protocol.ChangeEntry{Receipt: held[1], Ordinal: 1, Cause: protocol.CauseFailed, InvisibleMs: 3_600_000})
			send("unread", "a")
			r.fill(c, "other", 4)
			r.review(c, s)
			r.want(r.left("jobs"))

			x.request.Group, x.request.Topic = "g", "jobs"
			want := protocol.ResetQueue{Before: 4, Next: 4, Leased: 1, Passed: uint64(x.passed), Again: uint64(max(1-x.passed, 0))}
			if got := c.reset(&x.request).Rows[0]; got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}
			if res := c.ack(s, held[0]); res[0].Status != protocol.Stale {
				t.Errorf("an ack of before: %s", res[0].Status)
			}
			r.restart() // by the record
			c = r.dial()
			r.fill(c, "other", 4)
			r.review(c, s)
			r.restart() // by a snapshot
			c = r.dial()
			var got []string
			for range all {
				if bodies, held := c.take(s, 10); len(held) > 0 {
					got = append(got, bodies...)
					c.ack(s, held...)
				}
			}
			r.want(got, all[x.passed:]...)
		})
	}
}

func TestResetToATimeOverACopiedDelayedMessage(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c, s := r.keyed(protocol.GroupRules{})
	c.take(s, 1)
	c.send("jobs", codec.Message{Body: []byte("late"), Delayed: true, DeliverAt: 30_000})
	r.beatFor(c, s, 10*time.Second)
	req := &protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToTime, At: wallMs(r.clock.wall), DryRun: true}
	r.beatFor(c, s, 10*time.Second)
	c.sendBodies("jobs", "0", "1", "2")
	r.beatFor(c, s, 20*time.Second)
	c.sendBodies("jobs", "4", "5", "6")
	before := c.reset(req).Rows[0]
	r.fill(c, "big", 8)
	c.limit("big", 0, 64<<10)
	for range 8 {
		r.beatFor(c, s, 10*time.Second)
	}
	if after := c.reset(req).Rows[0]; after != before {
		t.Errorf("%+v, before the messages were copied %+v", after, before)
	}
}

// The time to start counts from when a message was due, also when that was changed.
func TestStartWithinOfCopiedDelayedMessages(t *testing.T) {
	r := newRig(t, shortLog)
	c, s := r.keyed(protocol.GroupRules{})
	c.take(s, 1)
	send := func(body string, delay time.Duration) protocol.DelayRef {
		return refOf(c.send("jobs", codec.Message{
			Body: []byte(body), Delayed: true, DeliverAt: uint64(delay.Milliseconds()),
			Properties: []codec.Property{{Name: codec.PropertyStartWithin, Value: "180000"}},
		})[0])
	}
	send("as sent", 4*time.Minute)
	c.reschedule("jobs", send("later", time.Second), 4*time.Minute+time.Second)
	c.reschedule("jobs", send("earlier, and too late", time.Hour), time.Second)
	r.beatFor(c, s, 4*time.Minute+10*time.Second)
	r.fill(c, "other", 4)
	r.review(c, s)
	r.want(r.left("jobs"))
	got, _ := c.take(s, 10)
	r.want(got, "as sent", "later")
}

func TestOrderOfAKeyOverAFilterAndKeptMessages(t *testing.T) {
	r := newRig(t, shortLog)
	c, s := r.keyed(protocol.GroupRules{Ordered: true, InvisibleMs: 3_600_000})
	send := func(body, tag string) { c.send("jobs", codec.Message{OrderKey: "a", Tag: tag, Body: []byte(body)}) }
	send("0", "old")
	send("1", "new")
	_, held := c.take(s, 10)
	send("2", "new")
	r.fill(c, "other", 4)
	r.review(c, s)
	c.take(s, 10)
	c.change(s, protocol.ChangeEntry{Receipt: held[0], Ordinal: 1})
	c.ok(protocol.OpSetFilter, 0, &protocol.SetFilterRequest{Group: "g", Topic: "jobs", Tags: []string{"new"}}, nil)
	r.advance(2 * time.Second)
	got, _ := c.take(s, 10)
	r.want(got, "1")
}

func TestAckOfAKeptCopyIsRepeated(t *testing.T) {
	r := newRig(t, shortLog)
	c, s := r.keyed(protocol.GroupRules{})
	c.take(s, 1)
	c.sendBodies("jobs", "x")
	r.fill(c, "other", 4)
	r.review(c, s)
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToEarliest})
	r.take()
	r.restart()
	c = r.dial()
	_, held := c.take(s, 1)
	for i := range 2 {
		if res := c.ack(s, held...); res[0].Status != protocol.OK {
			t.Errorf("ack %d: %+v", i, res[0])
		}
	}
}

func TestResetThatDropsACopiedDeadLetter(t *testing.T) {
	t.Parallel()
	for name, segments := range map[string]int{"in place": 0, "copied": 4} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, shortLog)
			c, s := r.keyed(protocol.GroupRules{})
			c.sendBodies("jobs", "dead")
			_, held := c.take(s, 1)
			c.change(s, protocol.ChangeEntry{Receipt: held[0], Ordinal: 1, Cause: protocol.CauseReject})
			r.fill(c, "other", segments)
			r.review(c, s)
			if x := c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToEarliest, DropDead: true}).Rows[0]; x.Again != 1 {
				t.Errorf("%+v", x)
			}
			r.again(func(string) {})
			got, _ := r.dial().take(s, 1)
			r.want(got, "dead")
		})
	}
}

func TestResetOfParkedCopiesLeavesRoomForOthers(t *testing.T) {
	r := newRig(t, func(o *Options) { shortLog(o); o.Limits.Unsettled = 64 })
	c, s := r.keyed(protocol.GroupRules{})
	c.pauseKey("a", true)
	c.sendKeys(slices.Repeat([]string{"a"}, 70)...)
	c.take(s, 10)
	r.fill(c, "other", 4)
	r.review(c, s)
	r.want(r.left("jobs"))
	c.sendBodies("work", "1", "2")
	h := c.register("h", "a").Session
	c.ack(h, c.pop(popRequest(h, "work", 1)).Rows[0].Receipt)
	if a := c.call(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "g", Topic: "jobs"}); a.Status != protocol.LimitExceeded {
		t.Errorf("the reset: %s", a.Status)
	}
	if a := c.call(protocol.OpPop, 0, popRequest(h, "work", 1)); a.Status != protocol.OK {
		t.Errorf("another group, on another topic: %s", a.Status)
	}
}

func TestListTopicsCountsCopiedMessages(t *testing.T) {
	t.Parallel()
	r := newRig(t, shortLog)
	c, s := r.keyed(protocol.GroupRules{})
	wantStored := func(when string, want uint64) {
		t.Helper()
		var a protocol.ListTopicsAnswer
		c.ok(protocol.OpListTopics, 0, nil, &a)
		if x := a.Topics[0]; x.Name != "jobs" || x.Messages != want {
			t.Errorf("%s: topic %s stores %d messages, want %d", when, x.Name, x.Messages, want)
		}
	}
	c.sendBodies("jobs", "done")
	_, held := c.take(s, 1)
	c.ack(s, held...)
	c.sendBodies("jobs", "a", "b", "c")
	for _, when := range []string{"copied once", "copied twice"} {
		r.fill(c, "other", 4)
		r.review(c, s)
		if begin, next := r.offsets("jobs"); begin != next {
			t.Fatalf("%s: the queue still has offsets %d to %d", when, begin, next)
		}
		wantStored(when, 3)
	}
	c.sendBodies("jobs", "d")
	wantStored("after another send", 4)
	r.cover()
	r.restart()
	c = r.dial()
	wantStored("after a restart", 4)
	_, held = c.take(s, 4)
	c.ack(s, held...)
	wantStored("when all are done", 1) // nothing can read the copies any more
}

func TestPeekOfOneMessageFindsAKeptCopy(t *testing.T) {
	r := newRig(t, shortLog)
	c, s := r.keyed(protocol.GroupRules{})
	c.sendBodies("jobs", "done")
	_, held := c.take(s, 1)
	c.ack(s, held...)
	c.sendBodies("jobs", "kept")
	r.fill(c, "other", 4)
	r.review(c, s)
	for offset, want := range []int{0, 1} {
		var a protocol.PeekAnswer
		c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Offset: uint64(offset), Max: 1}, &a)
		if a.Begin != 2 || len(a.Rows) != want || want == 1 && !bytes.HasSuffix(a.Record(0), []byte("kept")) {
			t.Errorf("offset %d: got %+v", offset, a)
		}
	}
}

// TestDroppedCopiesAreCounted: a copy that the hard limit takes, of a queue that has nothing else in the segment.
func TestDroppedCopiesAreCounted(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) {
		o.SegmentBytes = 64 << 10
		o.Retention.HardBytes = 3 * 64 << 10
	})
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxInFlight: 1, InvisibleMs: 600_000}}, nil)
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g2", Rules: protocol.GroupRules{InvisibleMs: 600_000}}, nil)
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "big", Queues: 1}, nil)
	s := c.register("g", "a")
	c.sendBodies("jobs", "held")
	if p := c.pop(popRequest(s.Session, "jobs", 1)); len(p.Rows) != 1 {
		t.Fatal("nothing")
	}
	r.fill(c, "fill", 8)
	r.cover()
	r.pass(retention.ReviewEveryMs * time.Millisecond)
	// the copy lies in the running segment; put large unsettled messages beside it, by a group of its own
	s2 := c.register("g2", "b")
	body := strings.Repeat("y", 40_000) // more than the hard limit leaves room for
	for range 3 {
		c.sendBodies("big", body)
	}
	c.pop(popRequest(s2.Session, "big", 3))
	wait := popRequest(s.Session, "jobs", 1)
	wait.AwaitMs = 250_000
	parked := c.start(protocol.OpPop, 0, wait)
	r.commit()
	r.fill(c, "fill", 6)
	c.sendBodies("jobs", "next") // of the newest segment; held back by the cap
	r.commit()
	for range 3 {
		r.cover()
		r.pass(retention.ReviewEveryMs * time.Millisecond)
	}
	dropped := uint64(0)
	for _, slot := range r.e.node.State.Leases.Subs.All() {
		for q := range r.e.node.State.Leases.Queues(slot) {
			dropped += r.e.node.State.Leases.Position(slot, uint16(q)).Dropped
		}
	}
	_, served := c.peekAnswer(parked)
	if dropped == 0 || dropped != r.e.node.Stats.Dropped.Load() || !served {
		t.Errorf("%d messages were dropped, %d are counted; the pop that waited was served: %t", dropped, r.e.node.Stats.Dropped.Load(), served)
	}
}

// TestACopyIsCopiedAgain: a message is held so long that its copy has to be moved, too, on a queue that others are sent to.
func TestACopyIsCopiedAgain(t *testing.T) {
	r := newRig(t, func(o *Options) {
		o.SegmentBytes = 64 << 10
		o.Retention.Bytes = 4 * 64 << 10
	})
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{InvisibleMs: 3_600_000}}, nil)
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	s := c.register("g", "a")
	c.sendBodies("jobs", "held")
	if p := c.pop(popRequest(s.Session, "jobs", 1)); len(p.Rows) != 1 {
		t.Fatal("nothing")
	}
	last := uint64(0)
	for round := range 4 {
		for range 4 { // everything else is consumed as it comes
			r.fill(c, "jobs", 1)
			for range 100 {
				p := c.pop(popRequest(s.Session, "jobs", 100))
				if len(p.Rows) > 0 {
					c.ack(s.Session, receipts(&p)...)
				}
			}
		}
		r.cover()
		for range 3 {
			r.pass(retention.ReviewEveryMs * time.Millisecond)
			c.call(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s.Session})
		}
		first := r.e.Log().First()
		if round > 0 && first == last {
			t.Errorf("round %d: nothing goes any more", round)
		}
		last = first
	}
}
