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

// TestCallsOfSessionsThatDoNotLive: each operation that names a session refuses one that is unknown, was silent for too long, was
// fenced, or has left, and says which.
func TestCallsOfSessionsThatDoNotLive(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	r.advance(time.Second)
	c.sendBodies("jobs", "a", "b", "c")
	type former struct {
		name    string
		session uint64
		receipt []byte
		status  protocol.Status
		reason  protocol.Reason
	}
	list := []former{{"unknown", 12345, nil, protocol.SessionNotFound, protocol.ReasonNone}}
	take := func(consumer string, status protocol.Status, reason protocol.Reason) uint64 {
		s := c.register("g", consumer)
		p := c.pop(popRequest(s.Session, "jobs", 1))
		list = append(list, former{consumer, s.Session, receipts(&p)[0], status, reason})
		return s.Session
	}
	// Given one session of each kind, which held a message,
	take("silent", protocol.SessionNotFound, protocol.ReasonSessionExpired)
	for range 13 {
		r.advance(time.Second)
	}
	take("fenced", protocol.SessionFenced, protocol.ReasonSessionFenced)
	c.register("g", "fenced")
	left := take("left", protocol.SessionNotFound, protocol.ReasonSessionLeft)
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: left}, nil)
	for _, when := range []string{"in the same run", "after a restart"} {
		r.advance(500 * time.Millisecond)
		for _, x := range list {
			receipt := x.receipt
			if receipt == nil {
				receipt = make([]byte, protocol.ReceiptBytes)
			}
			for code, request := range map[protocol.Opcode]interface{ Append([]byte) []byte }{
				protocol.OpHeartbeat:       &protocol.HeartbeatRequest{Session: x.session},
				protocol.OpPop:             popRequest(x.session, "jobs", 1),
				protocol.OpAck:             &protocol.AckRequest{Session: x.session, Entries: []protocol.AckEntry{{Receipt: receipt}}},
				protocol.OpChangeInvisible: &protocol.ChangeInvisibleRequest{Session: x.session, Entries: []protocol.ChangeEntry{{Receipt: receipt, Ordinal: 1}}},
				protocol.OpUnregister:      &protocol.UnregisterRequest{Session: x.session},
			} {
				// when it calls, then it is told why not,
				status, why := c.refused(code, 0, request)
				if code == protocol.OpUnregister && x.reason == protocol.ReasonSessionLeft {
					if status != protocol.OK { // the repetition of what was done
						t.Errorf("%s, %s, %s: %s", when, x.name, code, status)
					}
					continue
				}
				if status != x.status || why.Reason != x.reason || x.reason != protocol.ReasonNone && why.Detail < 500 {
					t.Errorf("%s, %s, %s: %s %s, %d ms ago (%s)", when, x.name, code, status, why.Reason, why.Detail, why.Message)
				}
			}
		}
		r.restart()
		c = r.dial()
	}
	// and nothing has changed: all that they held is there to be had.
	r.advance(5 * time.Second) // one was lost twice and waits a moment
	s := c.register("g", "another")
	suspect := c.pop(popRequest(s.Session, "jobs", 5)) // and runs alone
	c.ack(s.Session, receipts(&suspect)...)
	if p := c.pop(popRequest(s.Session, "jobs", 5)); len(suspect.Rows)+len(p.Rows) != 3 {
		t.Errorf("%d messages are left", len(suspect.Rows)+len(p.Rows))
	}
}

func TestARefusedRegistrationFencesNoSession(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	old := c.register("g", "a").Session
	c.register("g", "b")
	r.e.Adjust(Adjustable{Limits: Limits{Sessions: 1}})
	status, _ := c.refusal(protocol.OpRegister, &protocol.RegisterRequest{Group: "g", ConsumerID: "a"})
	if status != protocol.LimitExceeded || !r.lives(old) {
		t.Errorf("REGISTER got %s; the previous session lives: %t", status, r.lives(old))
	}

	// At the limit, a consumer can still replace its own session.
	r.e.Adjust(Adjustable{Limits: Limits{Sessions: 2}})
	if c.register("g", "a"); r.lives(old) {
		t.Error("the previous session was not fenced")
	}
}

// TestHeartbeatsThatComeTooOften: they are answered and counted, and the log has one line for their session. A client
// that repeats a heartbeat now and then is none of that kind.
func TestHeartbeatsThatComeTooOften(t *testing.T) {
	var lines logtest.Buffer
	r := newRig(t, func(o *Options) {
		o.Logger = slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: slog.LevelWarn}))
	})
	c := r.dial()
	rules := protocol.GroupRules{HeartbeatMs: 3000, SessionTimeoutMs: 10_000}
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: rules}, nil)
	beat := func(session uint64, after time.Duration) {
		t.Helper()
		r.advance(after)
		c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: session}, nil)
	}
	good, hasty := c.register("g", "good").Session, c.register("g", "hasty").Session
	for range 20 {
		beat(good, 3*time.Second)
		beat(good, 0) // repeated over another connection
		beat(hasty, 0)
	}
	if n := c.stat("heartbeats_too_early"); n != 20 || lines.String() != "" {
		t.Errorf("%d came too early: %s", n, lines.String())
	}
	for range 100 {
		beat(hasty, 300*time.Millisecond)
	}
	if n := c.stat("heartbeats_too_early"); n != 120 {
		t.Errorf("%d came too early, not 120", n)
	}
	if n := strings.Count(lines.String(), "much more often"); n != 1 || !strings.Contains(lines.String(), "consumer=hasty") {
		t.Errorf("%d warnings: %s", n, lines.String())
	}
}

// TestATightSessionTimeoutIsLoggedOnce: the broker takes it, and says once for each pair of values what it may lead to.
func TestATightSessionTimeoutIsLoggedOnce(t *testing.T) {
	var lines logtest.Buffer
	r := newRig(t, func(o *Options) {
		o.Logger = slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: slog.LevelWarn}))
	})
	c := r.dial()
	warned := func(op protocol.Opcode, rules protocol.GroupRules) int {
		t.Helper()
		lines.Take()
		c.ok(op, 0, &protocol.GroupRequest{Name: "g", Rules: rules}, nil)
		return strings.Count(lines.String(), "three heartbeat intervals")
	}
	for i, x := range []struct {
		op    protocol.Opcode
		rules protocol.GroupRules
		want  int
	}{
		{protocol.OpCreateGroup, protocol.GroupRules{HeartbeatMs: 3000, SessionTimeoutMs: 8999}, 1},
		{protocol.OpUpdateGroup, protocol.GroupRules{InvisibleMs: 1000}, 0},
		{protocol.OpUpdateGroup, protocol.GroupRules{SessionTimeoutMs: 9000}, 0},
		{protocol.OpUpdateGroup, protocol.GroupRules{HeartbeatMs: 4000}, 1},
	} {
		if got := warned(x.op, x.rules); got != x.want {
			t.Errorf("step %d: %d warnings, not %d: %s", i, got, x.want, lines.String())
		}
	}
}

// The end of a session is logged with what tells why messages have moved; one that has left in order only for those who
// want every line.
func TestEndsOfSessionsAreLogged(t *testing.T) {
	for _, level := range []slog.Level{slog.LevelInfo, slog.LevelDebug} {
		var lines logtest.Buffer
		r := newRig(t, func(o *Options) {
			o.Logger = slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: level}))
		})
		c := r.dial()
		c.sendBodies("jobs", "a", "b")
		lost := c.register("billing", "worker-1").Session
		c.pop(popRequest(lost, "jobs", 2))
		r.advance(11 * time.Second)
		got := logged(&lines, "a session has ended")
		if len(got) != 1 || !strings.Contains(got[0], fmt.Sprintf("group=billing consumer=worker-1 session=%d generation=%d cause=silent silent_ms=10", lost, lost)) ||
			!strings.HasSuffix(got[0], " leases=2 group_version=2\n") {
			t.Errorf("logged %q", got)
		}
		c.register("billing", "worker-2")
		c.register("billing", "worker-2")
		if got := logged(&lines, "cause=fenced"); len(got) != 1 || !strings.HasSuffix(got[0], " leases=0 group_version=4\n") {
			t.Errorf("logged %q", got)
		}
		c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: c.register("billing", "worker-3").Session}, nil)
		if got := logged(&lines, "cause=left"); (len(got) == 1) != (level == slog.LevelDebug) {
			t.Errorf("%s: logged %q", level, got)
		}
	}
}

// Who had queues of an assigned group held no lease: the line tells how many queues go to others.
func TestEndOfASessionWithQueuesIsLogged(t *testing.T) {
	var lines logtest.Buffer
	r := newRig(t, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(&lines, nil)) })
	c := r.assigned(3, protocol.GroupRules{})
	c.join(c.register("g", "worker-1").Session)
	r.advance(11 * time.Second)
	if got := logged(&lines, "a session has ended"); len(got) != 1 || !strings.Contains(got[0], " leases=0 ") || !strings.HasSuffix(got[0], " queues=3\n") {
		t.Errorf("logged %q", got)
	}
}

// Of many ends within ten seconds the first 20 are logged, and then the number of the others with their groups.
func TestManyEndsOfSessionsTakeFewLines(t *testing.T) {
	var lines logtest.Buffer
	r := newRig(t, func(o *Options) {
		o.Logger = slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: slog.LevelInfo}))
	})
	c := r.dial()
	fence := func(n int, group string) {
		t.Helper()
		for i := range n {
			s := c.register(group, fmt.Sprint(i)).Session
			c.ok(protocol.OpFenceSession, 0, &protocol.FenceSessionRequest{Session: s}, nil)
		}
	}
	fence(15, "a")
	r.advance(9 * time.Second)
	fence(10, "a")
	fence(30, "b")
	for i := range 12 {
		fence(1, fmt.Sprintf("c%02d", i))
	}
	if got := logged(&lines, "ended"); len(got) != 20 {
		t.Errorf("%d lines", len(got))
	}
	r.advance(time.Second)
	want := `msg="more sessions have ended" times=47 groups="b 30, a 5, c00 1, c01 1, c02 1, c03 1, c04 1, c05 1, c06 1, c07 1, and 4 others" leases=0`
	if got := logged(&lines, "ended"); len(got) != 1 || !strings.Contains(got[0], want) {
		t.Errorf("logged %q", got)
	}
	// The next ones are logged again, and what was only counted is told at the latest when the broker stops.
	r.advance(time.Minute)
	fence(21, "a")
	if got := logged(&lines, "a session has ended"); len(got) != 20 {
		t.Errorf("%d lines", len(got))
	}
	e := r.e
	r.e = nil
	if err := e.Close(); err != nil {
		t.Fatal(err)
	}
	if got := logged(&lines, "more sessions have ended"); len(got) != 1 || !strings.Contains(got[0], `times=1 groups="a 1"`) {
		t.Errorf("logged %q", got)
	}
}
