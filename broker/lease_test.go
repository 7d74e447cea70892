package broker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// TestListLeases: every lease of the group stands in the list once, with its holder and what went wrong before,
// whatever the length of a page.
func TestListLeases(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	var all []codec.Message
	for i := range 25 {
		all = append(all, codec.Message{Key: fmt.Sprint("k", i), Body: []byte("x")})
	}
	sent := c.send("jobs", all...)
	c.sendBodies("other", "y")
	r.commit()
	c.failOnce(c.register("g", "first").Session, "jobs", "no route to host")
	r.advance(time.Minute)
	a, b := c.register("g", "a").Session, c.register("g", "b").Session
	held := c.pop(popRequest(a, "jobs", 10))
	r.advance(2 * time.Second)
	rest := c.pop(popRequest(b, "jobs", 100))
	c.pop(popRequest(b, "other", 1))
	c.ack(a, held.Rows[3].Receipt)
	c.register("g", "idle")

	whole := c.leases(protocol.ListLeasesRequest{Group: "g", Max: 1000})
	if len(whole) != 25 || len(held.Rows)+len(rest.Rows) != 25 {
		t.Fatalf("%d rows of %d and %d leases", len(whole), len(held.Rows), len(rest.Rows))
	}
	var failed, ofA int
	for _, x := range whole {
		if x.Topic == "other" {
			continue
		}
		i := slices.IndexFunc(sent, func(s protocol.SendResult) bool { return s.Queue == x.Queue && s.Offset == x.Offset })
		if x.MessageID != sent[i].MessageID || x.Key != fmt.Sprint("k", i) || x.Token == 0 {
			t.Errorf("message %d: %+v", i, x)
		}
		if x.Error != "" {
			failed++
			if x.Error != "no route to host" || x.End != protocol.AttemptFailed || x.Attempt != 2 || x.Failures != 1 {
				t.Errorf("%+v", x)
			}
		}
		if x.Session == a {
			ofA++
			if x.ConsumerID != "a" || x.HeldMs != 2000 || x.LeftMs != 28_000 {
				t.Errorf("%+v", x)
			}
		}
	}
	if failed != 1 || ofA != 9 {
		t.Errorf("%d have failed before, %d are a's", failed, ofA)
	}
	for _, max := range []uint16{1, 3, 7} {
		if got := c.leases(protocol.ListLeasesRequest{Group: "g", Max: max}); !slices.Equal(got, whole) {
			t.Errorf("in pages of %d: %d rows", max, len(got))
		}
	}
	for name, x := range map[string]struct {
		r    protocol.ListLeasesRequest
		rows int
	}{
		"a topic":                 {protocol.ListLeasesRequest{Topic: "other"}, 1},
		"a consumer":              {protocol.ListLeasesRequest{ConsumerID: "a"}, 9},
		"one without leases":      {protocol.ListLeasesRequest{ConsumerID: "idle"}, 0},
		"one that is not there":   {protocol.ListLeasesRequest{ConsumerID: "nobody"}, 0},
		"held for long":           {protocol.ListLeasesRequest{HeldMs: 2000}, 9},
		"held for longer":         {protocol.ListLeasesRequest{HeldMs: 2001}, 0},
		"held for any time":       {protocol.ListLeasesRequest{HeldMs: 1<<64 - 1}, 0},
		"numbers only, in pieces": {protocol.ListLeasesRequest{Brief: true, ConsumerID: "b"}, 16},
	} {
		x.r.Group, x.r.Max = "g", 4
		if got := c.leases(x.r); len(got) != x.rows {
			t.Errorf("%s: %d rows, want %d", name, len(got), x.rows)
		}
	}
	for request, want := range map[protocol.ListLeasesRequest]protocol.Status{
		{Group: "h", Max: 1}: protocol.GroupNotFound, {Group: "g", Topic: "t", Max: 1}: protocol.TopicNotFound,
		{Group: "g"}: protocol.Invalid, {Group: "g", Max: 1001}: protocol.Invalid, {Max: 1}: protocol.Invalid,
	} {
		if got, _ := c.refusal(protocol.OpListLeases, &request); got != want {
			t.Errorf("%+v: %s", request, got)
		}
	}
}

func TestTheDurationOfAnAttemptDoesNotDependOnTicks(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.hello(protocol.Features)
	sent := c.sendBodies("jobs", "x")[0]
	r.commit()
	s := c.register("g", "w").Session
	r.clock.add(200 * time.Millisecond) // the clock moves without a tick
	p := c.pop(popRequest(s, "jobs", 1))
	r.clock.add(30 * time.Millisecond)
	if rows := c.leases(protocol.ListLeasesRequest{Group: "g", Max: 1}); rows[0].HeldMs != 30 {
		t.Errorf("the list says that the lease has lasted %d ms, want 30", rows[0].HeldMs)
	}
	if g := c.find(&protocol.FindMessageRequest{MessageID: sent.MessageID}).Groups[0]; g.SinceMs != 30 {
		t.Errorf("the message was leased %d ms ago, want 30", g.SinceMs)
	}
	var sessions protocol.ListSessionsAnswer
	c.ok(protocol.OpListSessions, 0, &protocol.ListSessionsRequest{Group: "g", Max: 1}, &sessions)
	if listed, gauge := sessions.Rows[0].OldestMs, r.e.OldestLeases()["g"]; listed != 30 || gauge != 30*time.Millisecond {
		t.Errorf("the oldest lease has lasted %d ms in the list of sessions and %v in the metric, want 30 ms", listed, gauge)
	}
	extend := &protocol.ChangeLeaseRequest{Group: "g", Topic: "jobs", Queue: sent.Queue, Offset: sent.Offset, ExtendMs: 1000}
	var extended protocol.ChangeLeaseAnswer
	if c.ok(protocol.OpChangeLease, 0, extend, &extended); extended.HeldMs != 30 {
		t.Errorf("the extended lease has lasted %d ms, want 30", extended.HeldMs)
	}
	c.change(s, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed})
	if h := c.attempts("g", "jobs", sent); len(h.Attempts) != 1 || h.Attempts[0].RanMs != 30 {
		t.Errorf("the attempts are %+v, want one of 30 ms", h.Attempts)
	}
}

// TestReleasedLease: others get the message at once, its holder is told, and his late ack is refused. The history
// says so.
func TestReleasedLease(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.hello(protocol.Features)
	sent := c.sendBodies("jobs", "x")[0]
	r.commit()
	stuck, other := c.register("g", "stuck").Session, c.register("g", "other").Session
	p := c.pop(popRequest(stuck, "jobs", 1))
	next := popRequest(other, "jobs", 1)
	next.AwaitMs = 60_000
	waits := c.start(protocol.OpPop, 0, next)
	r.advance(5 * time.Second)

	request := &protocol.ChangeLeaseRequest{Group: "g", Topic: "jobs", Queue: sent.Queue, Offset: sent.Offset}
	var a protocol.ChangeLeaseAnswer
	c.ok(protocol.OpChangeLease, 0, request, &a)
	if a != (protocol.ChangeLeaseAnswer{Token: p.Rows[0].Token, Session: stuck, HeldMs: 5000, ConsumerID: "stuck"}) {
		t.Errorf("%+v", a)
	}
	q := c.popped(c.wait(waits))
	if len(q.Rows) != 1 || q.Rows[0].Attempt != 2 || q.Rows[0].Failures != 0 {
		t.Fatalf("the other one gets %+v", q.Rows)
	}
	var push protocol.LeaseChanged
	if len(c.pushes) != 1 || c.pushes[0].Opcode != protocol.OpLeaseChanged || push.Decode(c.pushes[0].body) != nil ||
		push != (protocol.LeaseChanged{Session: stuck, Token: a.Token, Queue: sent.Queue, Offset: sent.Offset, Topic: "jobs"}) {
		t.Errorf("%+v: %+v", c.pushes, push)
	}
	if res := c.ack(stuck, p.Rows[0].Receipt)[0]; res.Status != protocol.Stale || res.Reason != protocol.ReasonRegranted {
		t.Errorf("a late ack: %+v", res)
	}
	h := c.attempts("g", "jobs", sent)
	if len(h.Attempts) != 1 || h.Attempts[0].End != protocol.AttemptTaken || h.Attempts[0].ConsumerID != "stuck" || h.Attempts[0].RanMs != 5000 {
		t.Errorf("%+v", h.Attempts)
	}
	if request.Token = a.Token; true {
		if got, why := c.refusal(protocol.OpChangeLease, request); got != protocol.NotLeased || why.Reason != protocol.ReasonRegranted {
			t.Errorf("the lease that is over: %s, %+v", got, why)
		}
	}
	r.restart()
	c = r.dial()
	if res := c.ack(other, q.Rows[0].Receipt)[0]; res.Status != protocol.OK {
		t.Errorf("the ack of the new holder after a restart: %+v", res)
	}
}

// TestChangeOfALeaseThatIsNot: the answer says what became of the message.
func TestChangeOfALeaseThatIsNot(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	c.sendBodies("jobs", "settled", "given back", "expired", "lost", "new")
	r.commit()
	s, lost := c.register("g", "s").Session, c.register("g", "lost").Session
	p := c.pop(popRequest(s, "jobs", 3))
	c.pop(popRequest(lost, "jobs", 1))
	c.ack(s, p.Rows[0].Receipt)
	c.change(s, protocol.ChangeEntry{Receipt: p.Rows[1].Receipt, Ordinal: 1, InvisibleMs: 3_600_000})
	c.change(s, protocol.ChangeEntry{Receipt: p.Rows[1].Receipt, Ordinal: 2, Cause: protocol.CausePostponed, InvisibleMs: 3_600_000})
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: lost}, nil)
	for range 40 {
		c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s}, nil)
		r.advance(time.Second)
	}
	for offset, want := range []protocol.Reason{
		protocol.ReasonSettled, protocol.ReasonReleased, protocol.ReasonExpired, protocol.ReasonSessionExpired, protocol.ReasonNone,
	} {
		for _, extendMs := range []uint32{0, 1000} {
			got, why := c.refusal(protocol.OpChangeLease, &protocol.ChangeLeaseRequest{Group: "g", Topic: "jobs", Offset: uint64(offset), ExtendMs: extendMs})
			if got != protocol.NotLeased || why.Reason != want || why.Message == "" {
				t.Errorf("offset %d: %s, %+v, want %s", offset, got, why, want)
			}
		}
	}
	for request, want := range map[protocol.ChangeLeaseRequest]protocol.Status{
		{Group: "h", Topic: "jobs"}:                                               protocol.GroupNotFound,
		{Group: "g", Topic: "t"}:                                                  protocol.TopicNotFound,
		{Group: "g", Topic: "jobs", Queue: 9}:                                     protocol.Invalid,
		{Group: "g", Topic: "jobs", ExtendMs: protocol.MaxInvisibleMs + 1}:        protocol.Invalid,
		{Group: "g", Topic: "jobs", Offset: 1<<64 - 1, ExtendMs: 1, Beyond: true}: protocol.NotLeased,
	} {
		if got, _ := c.refusal(protocol.OpChangeLease, &request); got != want {
			t.Errorf("%+v: %s, want %s", request, got, want)
		}
	}
}

// TestExtendedLease: it ends later, its holder is told and keeps his renewals, and the rules of the group count unless
// the request goes beyond them.
func TestExtendedLease(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.hello(protocol.Features)
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{InvisibleMs: 10_000, MaxInvisibleMs: 60_000, MaxTotalMs: 90_000, MaxRenewals: 1}}, nil)
	sent := c.sendBodies("jobs", "x")[0]
	r.commit()
	s := c.register("g", "s").Session
	p := c.pop(popRequest(s, "jobs", 1))
	request := &protocol.ChangeLeaseRequest{Group: "g", Topic: "jobs", Queue: sent.Queue, Offset: sent.Offset, ExtendMs: 50_001}
	if got, why := c.refusal(protocol.OpChangeLease, request); got != protocol.RenewLimit || why.Detail != 50_000 {
		t.Errorf("%s, %+v", got, why)
	}
	request.ExtendMs = 50_000
	var a protocol.ChangeLeaseAnswer
	c.ok(protocol.OpChangeLease, 0, request, &a)
	if a.LeftMs != 60_000 || a.Token != p.Rows[0].Token {
		t.Errorf("%+v", a)
	}
	r.commit()
	c.read()
	var push protocol.LeaseChanged
	if len(c.pushes) != 1 || push.Decode(c.pushes[0].body) != nil || push.ExtendMs != 50_000 || push.LeftMs != 60_000 {
		t.Errorf("%+v: %+v", c.pushes, push)
	}
	wait := func(d time.Duration) {
		for ; d > 0; d -= time.Second {
			c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s}, nil)
			r.advance(time.Second)
		}
	}
	wait(40 * time.Second)
	if got, why := c.refusal(protocol.OpChangeLease, request); got != protocol.RenewLimit || why.Detail != 30_000 { // 90 s in all
		t.Errorf("%s, %+v", got, why)
	}
	request.Beyond = true
	c.ok(protocol.OpChangeLease, 0, request, &a)
	if a.LeftMs != 70_000 || a.HeldMs != 40_000 {
		t.Errorf("%+v", a)
	}
	r.restart()
	c = r.dial()
	wait(60 * time.Second)
	if rows := c.leases(protocol.ListLeasesRequest{Group: "g", Max: 1}); len(rows) != 1 || rows[0].Renewals != 0 {
		t.Errorf("after a restart and a minute: %+v", rows)
	}
	// The holder's own ordinals are what they were.
	if res := c.change(s, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed, Reason: "late"})[0]; res.Status != protocol.OK {
		t.Errorf("%+v", res)
	}
}

// TestSessionsListedAndFenced: what a fenced session holds is with others at once, it is told, and stays out.
func TestSessionsListedAndFenced(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "x")
	r.commit()
	ids := []uint64{c.register("g", "a").Session}
	c.pop(popRequest(ids[0], "jobs", 1))
	c.sendBodies("done", "y")
	r.commit()
	done := receipts(ptr(c.pop(popRequest(ids[0], "done", 1))))[0]
	for range 2 { // the second one settles nothing
		c.ack(ids[0], done)
	}
	r.advance(3 * time.Second)
	for _, name := range []string{"b", "c", "d"} {
		ids = append(ids, c.register("g", name).Session)
	}
	c.register("h", "of another group")
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: ids[2]}, nil)
	list := func(max uint16) (rows []protocol.SessionStatus) {
		for from := uint64(0); ; {
			var a protocol.ListSessionsAnswer
			c.ok(protocol.OpListSessions, 0, &protocol.ListSessionsRequest{Group: "g", From: from, Max: max}, &a)
			if rows = append(rows, a.Rows...); a.Next == 0 {
				return rows
			}
			from = a.Next
		}
	}
	for _, max := range []uint16{1, 2, 1000} {
		rows := list(max)
		if len(rows) != 3 || rows[0] != (protocol.SessionStatus{Session: ids[0], AgeMs: 3000, SilentMs: 3000, OldestMs: 3000, Acked: 1, Leases: 1, ConsumerID: "a"}) ||
			rows[1].ConsumerID != "b" || rows[2].ConsumerID != "d" || rows[2].OldestMs != 0 {
			t.Errorf("%+v", rows)
		}
	}
	if got, why := c.refusal(protocol.OpFenceSession, &protocol.FenceSessionRequest{Group: "h", Session: ids[0]}); got != protocol.SessionNotFound {
		t.Errorf("with another group: %s, %+v", got, why)
	}
	var a protocol.FenceSessionAnswer
	c.ok(protocol.OpFenceSession, 0, &protocol.FenceSessionRequest{Session: ids[0]}, &a)
	if a != (protocol.FenceSessionAnswer{Leases: 1, Group: "g", ConsumerID: "a"}) {
		t.Errorf("%+v", a)
	}
	r.commit()
	c.read()
	var push protocol.SessionEnded
	if len(c.pushes) == 0 || push.Decode(c.pushes[len(c.pushes)-1].body) != nil || push != (protocol.SessionEnded{Session: ids[0], Reason: protocol.ReasonSessionFenced}) {
		t.Errorf("%+v", c.pushes)
	}
	if p := c.pop(popRequest(ids[1], "jobs", 1)); len(p.Rows) != 1 {
		t.Error("the others do not get its message")
	}
	for id, want := range map[uint64]protocol.Status{ids[0]: protocol.SessionFenced, ids[2]: protocol.SessionNotFound, 12: protocol.SessionNotFound} {
		if got, why := c.refusal(protocol.OpFenceSession, &protocol.FenceSessionRequest{Session: id}); got != want || why.Message == "" {
			t.Errorf("session %d: %s, %+v", id, got, why)
		}
	}
}
