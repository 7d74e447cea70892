package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// A group that is put back gets its messages again: pops that wait are served, holders are told, and what they hold can't
// be settled any more. The dry run tells the same and does nothing. All of it outlasts restarts.
func TestResetWhileWorkersAreAtWork(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.register("g", "a").Session
	at := c.sendEvery("jobs", 10, time.Second)
	done := c.pop(popRequest(s, "jobs", 6))
	c.ack(s, receipts(&done)...)
	held := c.pop(popRequest(s, "jobs", 4))
	pop := popRequest(s, "jobs", 100)
	pop.AwaitMs = 60_000
	waiting := c.start(protocol.OpPop, 0, pop)

	req := &protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToTime, At: wallMs(at[3]), DryRun: true}
	told := c.reset(req)
	if want := (protocol.ResetQueue{Before: 10, Next: 3, Again: 7, Leased: 4}); len(told.Rows) != 1 || told.Rows[0] != want {
		t.Fatalf("a dry run tells %+v", told)
	}
	if _, answered := c.peekAnswer(waiting); answered || len(c.pushes) != 0 {
		t.Fatal("a dry run did something")
	}
	req.DryRun = false
	if did := c.reset(req); did.Rows[0] != told.Rows[0] {
		t.Errorf("the reset tells %+v, its dry run %+v", did, told)
	}
	again := c.popped(c.wait(waiting))
	if n := len(again.Rows); n != 7 || c.bodyOf(&again, 0) != "3" {
		t.Fatalf("a pop that waited got %d messages", n)
	}
	r.commit()
	c.read()
	if len(c.pushes) != 4 {
		t.Fatalf("%d pushes to the holder", len(c.pushes))
	}
	offsets := map[uint64]bool{} // in no order
	for _, p := range c.pushes {
		var m protocol.LeaseChanged
		if err := m.Decode(p.body); err != nil || p.Opcode != protocol.OpLeaseChanged || m.Session != s || m.Token != held.Rows[0].Token || m.ExtendMs != 0 {
			t.Errorf("%s %+v, %v", p.Opcode, m, err)
		}
		offsets[m.Offset] = true
	}
	if len(offsets) != 4 || !offsets[6] || !offsets[9] {
		t.Errorf("the holder is told of the leases at %v", offsets)
	}
	r.again(func(what string) {
		c = r.greeted()
		for _, receipt := range append(receipts(&done), receipts(&held)...) {
			if got := c.ack(s, receipt)[0]; got.Status != protocol.Stale || got.Reason != protocol.ReasonReset {
				t.Errorf("%s: an ack of before is answered %s %s", what, got.Status, got.Reason)
			}
		}
	})
	for i, got := range c.ack(s, receipts(&again)...) {
		if got.Status != protocol.OK {
			t.Errorf("ack %d of after: %s", i, got.Status)
		}
	}
	if n := len(c.pop(popRequest(s, "jobs", 1)).Rows); n != 0 {
		t.Errorf("%d messages are left", n)
	}
}

// Only the queues that are named are touched, and the figures of the group fit.
func TestResetOfSomeQueues(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 3)
	s := c.register("g", "a").Session
	for q := range uint16(3) {
		for range 5 {
			c.ok(protocol.OpSend, 0, &protocol.SendRequest{Topic: "jobs", Queue: int32(q), Messages: [][]byte{encoded(t, "x")}}, nil)
		}
	}
	r.commit()
	p := c.pop(popRequest(s, "jobs", 100))
	if len(p.Rows) != 15 {
		t.Fatalf("%d messages", len(p.Rows))
	}
	a := c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", Queues: []uint16{0, 2}, To: protocol.ResetToOffset, At: 4})
	want := protocol.ResetQueue{Before: 5, Next: 4, Again: 1, Passed: 4, Leased: 5}
	if len(a.Rows) != 2 || a.Rows[0] != want || a.Rows[1].Queue != 2 {
		t.Fatalf("%+v", a)
	}
	if n := len(c.pop(popRequest(s, "jobs", 100)).Rows); n != 2 {
		t.Errorf("%d messages come again", n)
	}
	good := 0
	for _, got := range c.ack(s, receipts(&p)...) {
		if got.Status == protocol.OK {
			good++
		}
	}
	if good != 5 {
		t.Errorf("%d leases of before were good, those of the queue that was not named are 5", good)
	}
	var g protocol.ShowGroupAnswer
	c.ok(protocol.OpShowGroup, 0, &protocol.NameRequest{Name: "g"}, &g)
	for i, want := range []protocol.CursorInfo{
		{Topic: "jobs", Next: 5, End: 5, Leased: 1, Skipped: 4}, {Topic: "jobs", Queue: 1, Next: 5, End: 5, Settled: 5},
		{Topic: "jobs", Queue: 2, Next: 5, End: 5, Leased: 1, Skipped: 4},
	} {
		if g.Cursors[i] != want {
			t.Errorf("queue %d: %+v", i, g.Cursors[i])
		}
	}
}

// What cannot be done is refused, with the cause.
func TestResetsThatAreRefused(t *testing.T) {
	r := newRig(t, nil)
	c := r.greeted()
	c.createTopic("jobs", 2)
	c.createTopic("other", 1)
	c.pop(popRequest(c.register("g", "a").Session, "jobs", 1))
	c.sendEvery("jobs", 4, time.Second)
	for name, x := range map[string]struct {
		req    protocol.ResetGroupRequest
		status protocol.Status
		detail uint64
		why    string
	}{
		"no group":            {protocol.ResetGroupRequest{Group: "none", Topic: "jobs"}, protocol.GroupNotFound, 0, "no group none"},
		"no topic":            {protocol.ResetGroupRequest{Group: "g", Topic: "none"}, protocol.TopicNotFound, 0, "no topic none"},
		"no queue, not bound": {protocol.ResetGroupRequest{Group: "g", Topic: "other", Queues: []uint16{9}}, protocol.Invalid, 0, node.NoQueue(9, 1)},
		"no queue":            {protocol.ResetGroupRequest{Group: "g", Topic: "jobs", Queues: []uint16{0, 2}}, protocol.Invalid, 1, "the topic has no queue 2, only 0 to 1"},
		"behind the end":      {protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToOffset, At: 3}, protocol.Invalid, 2, "offset 3 is past the end of queue 0, which is 2"},
		"a time to come":      {protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToTime, At: wallMs(r.clock.wall) + 1}, protocol.Invalid, wallMs(r.clock.wall), "the time is in the future: by the broker's clock it is 2026-09-21T14:13:24Z"},
		"queues out of order": {protocol.ResetGroupRequest{Group: "g", Topic: "jobs", Queues: []uint16{1, 0}}, protocol.Invalid, 0, "queue 0 follows queue 1, but the queues must be in ascending order"},
	} {
		status, why := c.refused(protocol.OpResetGroup, 0, &x.req)
		if status != x.status || why.Detail != x.detail || why.Message != x.why {
			t.Errorf("%s: %s, %d, %q", name, status, why.Detail, why.Message)
		}
	}
}

// Below the first message that a queue has a group begins with that one.
func TestResetBelowWhatTheLogHas(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Retention = Retention{Age: time.Hour} })
	c := r.greeted()
	c.createTopic("jobs", 1)
	s := c.register("g", "a").Session
	r.fill(c, "jobs", 3)
	for n := 1; n > 0; {
		p := c.pop(popRequest(s, "jobs", 100))
		if n = len(p.Rows); n > 0 {
			c.ack(s, receipts(&p)...)
		}
	}
	r.cover()
	r.pass(2 * time.Hour)
	begin, next := r.offsets("jobs")
	if begin == 0 || begin == next {
		t.Fatalf("the queue has %d to %d", begin, next)
	}
	for _, req := range []protocol.ResetGroupRequest{{}, {To: protocol.ResetToOffset}, {To: protocol.ResetToTime, At: 1}} {
		req.Group, req.Topic, req.DryRun = "g", "jobs", true
		if a := c.reset(&req); a.Rows[0].Next != begin || a.Rows[0].Again != next-begin {
			t.Errorf("%+v: %+v, the queue has %d to %d", req, a, begin, next)
		}
	}
}

func TestWaitNamesTheLimitThatKeepsTheCursorFromARetriedJob(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Limits.UnsettledQueue = 2 })
	c, s := r.keyed(protocol.GroupRules{Ordered: true})
	c.wantTaken(s) // binds the group
	c.sendKeys("a", "b")
	retried := c.send("jobs", codec.Message{OrderKey: "c", Body: []byte("c2")})[0].MessageID
	r.commit()
	c.ack(s, c.takes(s, 2, "a0", "b1")...)
	c.change(s, protocol.ChangeEntry{Receipt: c.takes(s, 1, "c2")[0], Ordinal: 1, Cause: protocol.CauseReject})
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToOffset, At: 0})
	c.retryOnlyDeadLetter()
	c.takes(s, 1, "a0")
	if got := r.dialWithFeatures().inspectJob(retried); got.HoldupCause != "unsettled" {
		t.Errorf("the holdup is %d and the cause %q", got.Holdup, got.HoldupCause)
	}
}

func TestResetForwardKeepsJobsCancelled(t *testing.T) {
	for name, rules := range map[string]protocol.GroupRules{"not reached": slowRetries, "blocked": {Ordered: true}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			c, s := r.keyed(rules)
			c.wantTaken(s) // binds the group
			c.sendKeys("a", "a", "a", "b", "b", "b", "a")
			if rules.Ordered { // the cursor passes all messages, and b3 is cancelled while it is leased
				c.wantTaken(s, "a0", "b3")
			}
			c.wantChanged(c.open(protocol.ListOpenRequest{OrderKey: "b"}).request(protocol.CancelOpen), protocol.OK)
			resetTo := func(offset uint64) protocol.ResetQueue {
				return c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToOffset, At: offset}).Rows[0]
			}
			wantOpen := func(what string, want ...uint64) {
				t.Helper()
				var got []uint64
				for _, x := range c.open(protocol.ListOpenRequest{}).rows {
					got = append(got, x.Offset)
				}
				if !slices.Equal(got, want) {
					t.Errorf("%s: the open jobs are %v, want %v", what, got, want)
				}
			}
			for _, skipped := range []uint64{2, 0} { // the second reset does not move the group
				if row := resetTo(2); row.Again != 0 || row.Passed != skipped {
					t.Errorf("the reset reports %+v", row)
				}
				r.again(func(what string) {
					c = r.dial()
					wantOpen(what, 2, 6)
				})
			}
			resetTo(1)
			wantOpen("after a reset back", 1, 2, 3, 4, 5, 6)
		})
	}
}

// Delayed messages that become visible late, as they do after a broker was down, lie behind messages that were sent
// after they were due. A search for a time in between must not pass those.
func TestResetToATimeBeforeOverdueMessages(t *testing.T) {
	for name, x := range map[string]struct {
		overdue int
		copied  bool
	}{"a few": {5, false}, "more than a block of the index": {700, false}, "copied out of old log": {5, true}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, func(o *Options) {
				if o.Internal.Verify = false; x.copied {
					shortLog(o)
				}
			})
			c, s := r.keyed(protocol.GroupRules{})
			c.take(s, 1)
			c.sendBodies("jobs", "early")
			for range x.overdue {
				c.send("jobs", codec.Message{Body: []byte("overdue"), Delayed: true, DeliverAt: 1000})
			}
			r.withoutFiring(5 * time.Second)
			at := wallMs(r.clock.wall.Add(-time.Second))
			c.sendBodies("jobs", "wanted")
			c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s}, nil)
			r.advance(time.Second)
			if x.copied {
				r.fill(c, "other", 4)
				r.review(c, s)
				r.want(r.left("jobs"))
			}
			c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToTime, At: at})
			got, _ := c.take(s, 2)
			r.want(got, "wanted", "overdue")
		})
	}
}

// Overdue messages with a delay become visible before those with a date, whichever were due first.
func TestResetToATimeAmongOverdueMessages(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c, s := r.keyed(protocol.GroupRules{})
	c.take(s, 1)
	c.send("jobs", codec.Message{Body: []byte("early"), Delayed: true, DeliverAt: 500})
	r.advance(time.Second)
	r.fill(c, "other", 2)
	began := wallMs(r.clock.wall)
	c.send("jobs", codec.Message{Body: []byte("wanted"), Delayed: true, DeliverAt: 4000})
	for range 5 {
		c.send("jobs", codec.Message{Body: []byte("overdue"), Delayed: true, Calendar: true, DeliverAt: began + 1000})
	}
	r.fill(c, "more", 2)
	r.withoutFiring(5 * time.Second)
	r.advance(time.Second)
	r.fill(c, "still-more", 2)
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToTime, At: began + 3000})
	got, _ := c.take(s, 1)
	r.want(got, "wanted")
}

// A search that the broker's stop has cut short has no result: nothing may be written by it.
func TestAStopDuringASearchForATime(t *testing.T) {
	for _, code := range []protocol.Opcode{protocol.OpResetGroup, protocol.OpJoinTopic} {
		t.Run(code.String(), func(t *testing.T) {
			r := newRig(t, nil)
			c, s := r.keyed(protocol.GroupRules{Assigned: code == protocol.OpJoinTopic})
			at := wallMs(r.clock.wall)
			var request protocol.Body = &protocol.JoinTopicRequest{Session: s, Topic: "jobs", Start: protocol.StartTime, StartTimeMs: at}
			if code == protocol.OpResetGroup {
				c.take(s, 1)
				request = &protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToTime, At: at}
			}
			r.advance(time.Second)
			c.sendBodies("jobs", "wanted")
			r.e.node.FindWorkers.Add(nil, func() { <-r.e.node.Ctx.Done() })
			c.start(code, 0, request)
			before, done := r.e.Log().Appended(), make(chan struct{})
			r.e.node.FindWorkers.Add(nil, func() { close(done) })
			r.e.node.Interrupt()
			<-done
			if n := r.e.Log().Appended() - before; n > 0 {
				t.Errorf("%d bytes were appended", n)
			}
		})
	}
}
