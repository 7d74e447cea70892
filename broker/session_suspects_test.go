package broker

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// runWithPoison runs a worker that dies whenever it holds the job "poison", until nothing is left. It returns the jobs
// that were acked.
func (r *rig) runWithPoison(crash func(*rig, *conn)) (done []string) {
	r.t.Helper()
	for range 20 {
		c := r.dial()
		s := c.register("g", "w").Session
		bodies, held := c.take(s, 8)
		switch {
		case len(bodies) == 0:
			slices.Sort(done)
			return done
		case slices.Contains(bodies, "poison"):
			crash(r, c)
		default:
			c.ack(s, held...)
			done = append(done, bodies...)
		}
	}
	r.t.Fatalf("jobs are left after 20 workers; done: %v", done)
	return nil
}

func TestOnlyTheJobThatKillsItsWorkerBecomesADeadLetter(t *testing.T) {
	t.Parallel()
	timeout := func(r *rig, _ *conn) { r.advance(22 * time.Second) }
	for _, x := range []struct {
		name        string
		invisibleMs uint32
		crash       func(*rig, *conn)
	}{
		{"the worker restarts with its consumer id", 60_000, func(*rig, *conn) {}},
		{"the session times out", 60_000, timeout},
		{"the leases expire before the session", 10_000, timeout},
		{"the leases expire before two heartbeats are missed", 1000, func(r *rig, c *conn) {
			r.loop.Close(c)
			r.advance(3 * time.Second)
		}},
		{"the broker restarts from a snapshot", 10_000, func(r *rig, _ *conn) {
			r.advance(12 * time.Second)
			r.commit()
			r.take()
			r.restart()
			r.advance(time.Second)
		}},
	} {
		t.Run(x.name, func(t *testing.T) {
			r := newRig(t, nil)
			c, _ := r.keyed(protocol.GroupRules{
				InvisibleMs: x.invisibleMs, HeartbeatMs: 3000, SessionTimeoutMs: 20_000, BackOff: protocol.BackOffNone,
				MaxExpiries: 5, MaxSessionLosses: 3,
			})
			c.sendBodies("jobs", "1", "2", "3", "poison", "4", "5", "6", "7")
			r.commit()
			r.want(r.runWithPoison(x.crash), "1", "2", "3", "4", "5", "6", "7")
			dead := r.dial().dead(protocol.ListDeadRequest{Group: "g"})
			if len(dead) != 1 {
				t.Fatalf("%d dead letters, want 1", len(dead))
			}
			if d := dead[0]; d.Offset != 3 || d.SessionLosses != 5 || d.Expiries != 0 ||
				d.End != protocol.AttemptLost || !strings.Contains(d.Error, "worker died") {
				t.Errorf("dead letter: %+v", d)
			}
		})
	}
}

// suspectRules has no back-off, and leases and sessions that outlast a test.
func suspectRules() protocol.GroupRules {
	return protocol.GroupRules{
		BackOff: protocol.BackOffNone, MaxSessionLosses: 3, InvisibleMs: 600_000, HeartbeatMs: 5000, SessionTimeoutMs: 60_000,
	}
}

// busyBesideSuspect returns two sessions that each hold a job, while a suspect and the jobs 1 to 3 are ready.
func busyBesideSuspect(t *testing.T) (c *conn, a, b uint64, ofA, ofB [][]byte) {
	r := newRig(t, nil)
	c, a = r.keyed(suspectRules())
	b = c.register("g", "b").Session
	c.sendBodies("jobs", "a", "b", "suspect")
	r.commit()
	ofA, ofB = c.takes(a, 1, "a"), c.takes(b, 1, "b")
	r.makeSuspects("g")
	c.sendBodies("jobs", "1", "2", "3")
	r.commit()
	return c, a, b, ofA, ofB
}

func TestOneBusySessionIsReservedForASuspect(t *testing.T) {
	c, a, b, ofA, _ := busyBesideSuspect(t)
	c.sendBodies("other", "of another topic")
	reserved, other := c.waitingPop(a, "jobs"), c.waitingPop(a, "other")
	c.takes(b, 2, "1", "2")
	c.ack(a, ofA...)
	suspect := c.gets(reserved, "suspect")

	c.takes(a, 10)
	c.takes(b, 10, "3")
	if _, answered := c.peekAnswer(other); answered {
		t.Fatal("the session gets a job of another topic beside the suspect")
	}
	c.ack(a, suspect...)
	c.gets(other, "of another topic")
}

func TestAWaitBlamesNoSuspectWhileAnotherSessionIsMerelyBusy(t *testing.T) {
	c, a, _, ofA, _ := busyBesideSuspect(t)
	ordinary := c.send("jobs", codec.Message{})[0].MessageID
	c.r.commit()
	waiter := c.r.dialWithFeatures()
	wantBusy := func(when string) {
		t.Helper()
		if got := waiter.inspectJob(ordinary); got.Holdup != protocol.WaitBusy || got.HoldupCause != "" {
			t.Errorf("%s: the holdup is %d and the cause %q, want busy handlers", when, got.Holdup, got.HoldupCause)
		}
	}
	reserved := c.waitingPop(a, "jobs")
	wantBusy("one session is reserved")
	c.ack(a, ofA...)
	c.gets(reserved, "suspect")
	wantBusy("one session runs a suspect")
}

func TestAReservationEnds(t *testing.T) {
	t.Run("when an empty session takes the suspect", func(t *testing.T) {
		c, a, b, _, ofB := busyBesideSuspect(t)
		reserved := c.waitingPop(a, "jobs")
		c.ack(b, ofB...)
		c.takes(b, 10, "suspect")
		c.gets(reserved, "1", "2", "3")
	})
	t.Run("when the suspect is passed by a reset", func(t *testing.T) {
		c, a, _, _, _ := busyBesideSuspect(t)
		c.sendBodies("other", "of another topic")
		c.takes(a, 10)
		reserved := c.waitingPop(a, "other")
		c.ok(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToLatest}, nil)
		c.gets(reserved, "of another topic")
	})
	t.Run("when its session stops popping", func(t *testing.T) {
		c, a, b, _, _ := busyBesideSuspect(t)
		c.takes(a, 10)
		for range 13 {
			c.r.beatFor(c, a, 5*time.Second)
			c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: b}, nil)
		}
		c.takes(b, 10)
		c.takes(a, 10, "1", "2", "3")
	})
}

func TestASessionWhoseLostLeaseIsRestoredNoLongerRunsAlone(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(suspectRules())
	c.sendBodies("jobs", "suspect")
	r.makeSuspects("g")
	c.sendBodies("jobs", "new")
	c.sendBodies("other", "first", "lost")
	first := c.pop(popRequest(s, "other", 1)) // it subscribes the group to the topic
	c.ack(s, receipts(&first)...)
	r.commit()
	end := r.e.Log().Appended()
	lost := c.pop(popRequest(s, "other", 1))
	r.commit()
	r.e.Abort()
	r.cut(end)
	r.open()

	c = r.dial()
	c.takes(s, 10, "suspect")
	waiting := c.waitingPop(s, "jobs")
	c.change(s, protocol.ChangeEntry{Receipt: receipts(&lost)[0], Ordinal: 1, Cause: protocol.CauseRenew, InvisibleMs: 1000})
	c.gets(waiting, "new")
}

func TestAConnectionRunsOneSuspectAtATime(t *testing.T) {
	r := newRig(t, nil)
	c, a := r.keyed(suspectRules())
	b := c.limited("h", suspectRules())
	c.sendBodies("jobs", "suspect")
	r.makeSuspects("g")
	r.makeSuspects("h")
	first := c.takes(a, 10, "suspect")
	second := c.waitingPop(b, "jobs")
	c.ack(a, first...)
	r.advance(time.Second)
	c.gets(second, "suspect")
}

func TestASessionGetsOtherJobsWhileItsConnectionRunsASuspect(t *testing.T) {
	for name, reservedBefore := range map[string]bool{"idle session": false, "reserved session": true} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			c, a := r.keyed(suspectRules())
			b := c.limited("h", suspectRules())
			c.sendBodies("jobs", "suspect")
			r.makeSuspects("g")
			r.makeSuspects("h")
			c.sendBodies("jobs", "new")
			r.commit()
			if !reservedBefore {
				c.takes(a, 10, "suspect")
				c.takes(b, 10, "new")
				return
			}
			c.sendBodies("other", "keeps the session busy")
			c.pop(popRequest(b, "other", 1))
			reserved := c.waitingPop(b, "jobs")
			c.takes(a, 10, "suspect")
			c.gets(reserved, "new")
		})
	}
}

func TestNoSessionIsReservedForASuspectWhoseQueueIsFull(t *testing.T) {
	r, rules := newRig(t, nil), suspectRules()
	rules.MaxInFlight = 2
	c, a := r.keyed(rules)
	b := c.register("g", "b").Session
	c.sendBodies("jobs", "first suspect", "second suspect")
	r.makeSuspects("g")
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxInFlight: 1}}, nil)
	first := c.takes(a, 10, "first suspect")

	other := r.dial()
	other.sendBodies("other", "of another topic")
	second := other.waitingPop(b, "jobs")
	p := other.pop(popRequest(b, "other", 1))
	if len(p.Rows) != 1 {
		t.Fatal("an idle session gets nothing, although it cannot start the suspect")
	}
	other.ack(b, receipts(&p)...)
	c.ack(a, first...)
	other.gets(second, "second suspect")
}

// The pop of a frozen worker goes on waiting. A suspect that it got would become a dead letter without having run.
func TestAnAbsentSessionGetsNoSuspect(t *testing.T) {
	r := newRig(t, nil)
	c, frozen := r.keyed(suspectRules())
	c.sendBodies("jobs", "suspect")
	r.commit()
	c.takes(c.register("g", "w").Session, 1, "suspect")
	c.takes(c.register("g", "w").Session, 1, "suspect")
	c.waitingPop(frozen, "jobs")
	r.advance(10 * time.Second)
	other := r.dial()
	other.takes(other.register("g", "w").Session, 1, "suspect")
}

func TestAFailureClearsTheSuspicion(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(suspectRules())
	c.sendBodies("jobs", "suspect")
	r.makeSuspects("g")
	c.sendBodies("jobs", "new")
	r.commit()
	c.failOnce(s, "jobs", "no route")
	if got, _ := c.take(s, 10); len(got) != 2 {
		t.Fatalf("got %v, want both jobs", got)
	}
	c.register("g", "a")
	if dead := c.dead(protocol.ListDeadRequest{Group: "g"}); len(dead) != 0 {
		t.Errorf("a third loss beside another job makes a dead letter: %+v", dead)
	}
}

func TestOnlyLossesOfAttemptsThatRanAloneMakeAJobDead(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(suspectRules())
	c.sendBodies("jobs", "job")
	r.makeSuspects("g")
	crash := func() { s = c.register("g", "a").Session }
	for range 3 { // the failure ends its isolation
		c.failOnce(s, "jobs", "no route")
		c.takes(s, 1, "job")
		crash()
	}
	for aloneBefore := range 3 {
		r.again(func(what string) {
			if dead := r.dial().dead(protocol.ListDeadRequest{Group: "g"}); len(dead) != 0 {
				t.Fatalf("%s: the job is dead after %d losses as a suspect: %+v", what, aloneBefore, dead)
			}
		})
		c = r.dial()
		c.takes(s, 1, "job")
		crash()
	}
	if dead := c.dead(protocol.ListDeadRequest{Group: "g"}); len(dead) != 1 {
		t.Error("the job is not dead after three losses as a suspect")
	}
}

func TestASuspectKeepsItsPlaceUnderLimits(t *testing.T) {
	for name, x := range map[string]struct {
		rules  protocol.GroupRules
		others []string // that pass the suspect a2
	}{
		"ordered":       {protocol.GroupRules{Ordered: true}, []string{"b2"}},
		"max per key":   {protocol.GroupRules{MaxPerKey: 2}, []string{"a0", "b2"}},
		"max in flight": {protocol.GroupRules{MaxInFlight: 4}, []string{"a0"}},
	} {
		t.Run(name, func(t *testing.T) {
			r, rules := newRig(t, nil), suspectRules()
			rules.Ordered, rules.MaxPerKey, rules.MaxInFlight = x.rules.Ordered, x.rules.MaxPerKey, x.rules.MaxInFlight
			c, a := r.keyed(rules)
			b := c.register("g", "b").Session
			c.sendKeys("x", "y", "a")
			ofA := c.takes(a, 1, "x0")
			c.takes(b, 1, "y1")
			r.makeSuspects("g")
			c.sendKeys("a", "a", "b")
			c.takes(a, 10)
			got, _ := c.take(b, 10)
			slices.Sort(got)
			r.want(got, x.others...)
			c.ack(a, ofA...)
			c.takes(a, 10, "a2")
		})
	}
}

func TestASuspectDoesNotOvertakeARetriedDeadLetterOfItsKey(t *testing.T) {
	for _, key := range []string{"a", "b"} { // the key of a retried dead letter is unknown until a pop reads it
		want := []string{key + "0", "a1"}
		r, rules := newRig(t, nil), suspectRules()
		rules.Ordered, rules.MaxFailures = true, 1
		c, s := r.keyed(rules)
		c.sendKeys(key, "a")
		c.change(s, protocol.ChangeEntry{Receipt: c.takes(s, 1, want[0])[0], Ordinal: 1, Cause: protocol.CauseFailed})
		r.makeSuspects("g")
		dead := c.dead(protocol.ListDeadRequest{Group: "g"})[0]
		c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{
			Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{{Queue: dead.Queue, Offset: dead.Offset, Token: dead.Token}},
		}, nil)
		r.want(c.work(s, 2), want...)
	}
}

func TestALateAckOfAnAbsentWorkerIsAccepted(t *testing.T) {
	r := newRig(t, nil)
	rules := suspectRules()
	rules.InvisibleMs, rules.MaxSessionLosses = 15_000, 1
	c, s := r.keyed(rules)
	c.sendBodies("jobs", "slow")
	r.commit()
	held := c.takes(s, 1, "slow")
	r.advance(20 * time.Second)
	r.restart()
	c = r.dial()
	if dead := c.dead(protocol.ListDeadRequest{Group: "g"}); len(dead) != 1 || dead[0].SessionLosses != 1 {
		t.Fatalf("dead letters: %+v", dead)
	}
	if res := c.ack(s, held...)[0]; res.Status != protocol.OK {
		t.Errorf("late ack: %s %s", res.Status, res.Reason)
	}
}

func TestTheListOfLeasesMarksSuspects(t *testing.T) {
	c, a, _, ofA, _ := busyBesideSuspect(t)
	c.ack(a, ofA...)
	c.takes(a, 10, "suspect")
	for features, want := range map[uint64][]uint16{0: nil, protocol.FeatureSuspects: {1}} {
		operator := c.r.dial()
		operator.hello(features)
		for _, brief := range []bool{false, true} {
			var got protocol.ListLeasesAnswer
			operator.ok(protocol.OpListLeases, 0, &protocol.ListLeasesRequest{Group: "g", Max: 10, Brief: brief}, &got)
			if len(got.Rows) != 2 || !slices.Equal(got.Suspects, want) {
				t.Errorf("features %#x, brief %t: %+v", features, brief, got)
			}
		}
	}
}
