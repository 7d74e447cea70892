package broker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// sharedGroup returns a connection, and a session of a group whose filter has the tags a and b.
func (r *rig) sharedGroup(rules protocol.GroupRules) (c *conn, session uint64) {
	c, session = r.keyed(rules)
	c.pop(popWithTags(session, 1, "a", "b"))
	return c, session
}

func popWithTags(session uint64, most int, tags ...string) *protocol.PopRequest {
	p := popRequest(session, "jobs", most)
	p.FilterTags = tags
	return p
}

func (c *conn) awaitTag(session uint64, tag string) (request uint64) {
	p := popWithTags(session, 1, tag)
	p.AwaitMs = 60_000
	return c.start(protocol.OpPop, 0, p)
}

// wantFirstAttempts pops the jobs with a tag, and expects them to have these bodies and no earlier attempt.
func (c *conn) wantFirstAttempts(session uint64, tag string, most int, want ...string) [][]byte {
	c.r.t.Helper()
	c.r.commit()
	p := c.pop(popWithTags(session, most, tag))
	c.r.want(c.bodiesOf(p), want...)
	for _, row := range p.Rows {
		if row.Attempt != 1 || row.Failures != 0 {
			c.r.t.Errorf("a job has the attempt %d and %d failures", row.Attempt, row.Failures)
		}
	}
	return receipts(&p)
}

func (r *rig) wantUnwantedTags(want ...string) {
	r.t.Helper()
	var got []string
	for _, x := range r.e.UnwantedTags(func(string) bool { return true }) {
		got = append(got, x.Tag)
	}
	r.want(got, want...)
}

func keyedJob(key, tag, body string) codec.Message {
	return codec.Message{OrderKey: key, Tag: tag, Body: []byte(body)}
}

func TestAPopWithFewerTagsGetsItsJobsFromBehindOthersAndLeavesThoseReady(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c, s := r.sharedGroup(protocol.GroupRules{})
	c.send("jobs", append(slices.Repeat([]codec.Message{tagged("b")}, 200), tagged("a"))...)
	c.ack(s, c.wantFirstAttempts(s, "a", 1, "a")...)
	r.again(func(when string) {
		c = r.dial()
		c.wantFirstAttempts(s, "a", 10)
		if rows, _ := c.listBacklog("jobs", "g"); rows[[2]string{"jobs", "g"}].Ready != 200 {
			t.Errorf("%s, the backlog is %+v", when, rows)
		}
	})
	c.wantFirstAttempts(s, "b", 256, slices.Repeat([]string{"b"}, 200)...)
}

func TestAJobWhoseTagNoWorkerHasWaitsForDaysAndIsNamed(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c, s := r.sharedGroup(protocol.GroupRules{Ordered: true, MaxFailures: 1})
	c.send("jobs", keyedJob("k", "b", "first"), keyedJob("k", "a", "second"), keyedJob("l", "a", "other key"))
	c.ack(s, c.wantFirstAttempts(s, "a", 10, "other key")...)
	for range 3 {
		r.advance(24 * time.Hour)
		s = c.register("g", "a").Session
		r.commit()
		before := r.e.node.Log.Appended()
		c.wantFirstAttempts(s, "a", 10)
		if after := r.e.node.Log.Appended(); after != before {
			t.Errorf("a pop beside the waiting job appends %d bytes", after-before)
		}
	}
	r.wantUnwantedTags("b")
	if rows, _ := c.tasks(); rows["b"].Flags&protocol.TaskUnknown == 0 || rows["b"].Ready != 1 || rows["a"].Flags&protocol.TaskUnknown != 0 {
		t.Errorf("the tasks are %+v", rows)
	}

	idle, back := c.awaitTag(s, "a"), c.register("g", "b").Session
	first := c.wantFirstAttempts(back, "b", 10, "first")
	r.wantUnwantedTags()
	c.ack(back, first...)
	c.gets(idle, "second")
}

func TestAJobWhoseTagNoWorkerHasFreesItsOrderedKeyAtItsStartDeadline(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c, s := r.sharedGroup(protocol.GroupRules{Ordered: true})
	first := keyedJob("k", "b", "first")
	first.Properties = []codec.Property{{Name: codec.PropertyStartWithin, Value: "3000"}}
	c.send("jobs", first, keyedJob("k", "a", "second"))
	for range 2 { // before the deadline
		c.wantFirstAttempts(s, "a", 10)
		r.e.leader().EndLateRetries()
		c.keepAlive(2*time.Second, s)
	}
	r.e.leader().EndLateRetries()
	c.wantFirstAttempts(s, "a", 10, "second")
	if dead := c.dead(protocol.ListDeadRequest{Group: "g"}); len(dead) != 1 {
		t.Errorf("the dead letters are %+v", dead)
	}
}

func TestJobsWhoseTagNoWorkerHasAskForOneHandler(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c, s := r.sharedGroup(protocol.GroupRules{})
	wantDemand := func(want uint64) {
		t.Helper()
		var a protocol.ShowDemandAnswer
		if c.ok(protocol.OpShowDemand, 0, &protocol.NameRequest{Name: "g"}, &a); a.Handlers != want {
			t.Errorf("the demand is %d, want %d", a.Handlers, want)
		}
	}
	c.send("jobs", slices.Repeat([]codec.Message{tagged("b")}, 50)...)
	c.wantFirstAttempts(s, "a", 10)
	wantDemand(1)
	c.wantFirstAttempts(c.register("g", "b").Session, "b", 1, "b")
	wantDemand(50)
}

func TestAWaitingPopGetsItsJobBehindAnOlderPopWithOtherTags(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c, s := r.sharedGroup(protocol.GroupRules{})
	other := c.register("g", "b").Session
	c.awaitTag(s, "a")
	own := c.awaitTag(other, "b")
	c.send("jobs", tagged("b"), tagged("b"))
	c.gets(own, "b")
	r.wantUnwantedTags() // the second job waits for a busy worker
}

func TestAnOlderPopWithOtherTagsDoesNotHoldUpAWorkerForAWholeBurst(t *testing.T) {
	t.Parallel()
	const burst = 1000
	r := newRig(t, nil)
	c, s := r.sharedGroup(protocol.GroupRules{})
	c.awaitTag(s, "a")
	other := c.register("g", "b").Session
	c.awaitTag(other, "b")
	c.send("jobs", slices.Repeat([]codec.Message{tagged("b")}, burst)...)
	r.commit()
	e := r.e.enter()
	defer e.Unlock()
	session, _ := e.State.Sessions.Session(other)
	var grants []uint32 // the low half of a token counts the grants
	e.State.Leases.HeldBy(session.Slot, func(_ uint32, _ uint16, _, token uint64, _, _ uint8) { grants = append(grants, uint32(token)) })
	if len(grants) != 1 || grants[0] > burst/10 {
		t.Errorf("the worker has got its jobs with the grants %v", grants)
	}
}

func TestAJobIsFoundBehindMoreBusyKeysThanOnePopPasses(t *testing.T) {
	t.Parallel()
	const busyKeys = 1100
	r := newRig(t, unverified)
	c, s := r.sharedGroup(protocol.GroupRules{MaxPerKey: 1})
	other := c.register("g", "b").Session
	var jobs []codec.Message
	for key := range busyKeys {
		jobs = append(jobs, keyedJob(fmt.Sprint(key), "b", "waits"), keyedJob(fmt.Sprint(key), "a", "runs"))
	}
	jobs = append(jobs, keyedJob("free", "b", "last"))
	for part := range slices.Chunk(jobs, 500) {
		c.send("jobs", part...)
	}
	numLeased := 0
	for range 20 {
		numLeased += len(c.pop(popWithTags(s, 256, "a")).Rows)
	}
	if numLeased != busyKeys {
		t.Fatalf("%d keys are busy", numLeased)
	}
	c.wantFirstAttempts(other, "b", 1)
	c.wantFirstAttempts(other, "b", 1, "last")
}

func TestJobsWithOtherTagsUseUpNoRate(t *testing.T) {
	t.Parallel()
	for _, rules := range []protocol.GroupRules{{MaxRate: 1, RatePerMs: 60_000}, {MaxKeyRate: 1, KeyRatePerMs: 60_000}} {
		r := newRig(t, nil)
		c, s := r.sharedGroup(rules)
		c.send("jobs", keyedJob("k", "b", "b1"), keyedJob("k", "b", "b2"), keyedJob("k", "a", "a"))
		c.ack(s, c.wantFirstAttempts(s, "a", 10, "a")...)
		c.keepAlive(30*time.Second, s)
		c.wantFirstAttempts(s, "b", 10)
		waiting := c.awaitTag(s, "b")
		c.keepAlive(32*time.Second, s)
		c.gets(waiting, "b1")
	}
}

func TestASuspectWithAnotherTagStaysOneAndHoldsUpNoWorker(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c, s := r.sharedGroup(suspectRules())
	c.send("jobs", tagged("b"))
	r.makeSuspects("g")
	c.send("jobs", tagged("a"), tagged("a"), tagged("b"))
	c.wantFirstAttempts(s, "a", 1, "a")
	c.wantFirstAttempts(s, "a", 10, "a")
	p := c.pop(popWithTags(c.register("g", "b").Session, 10, "b"))
	if len(p.Rows) != 1 || p.Rows[0].Attempt != 3 {
		t.Errorf("the suspect does not run alone: %+v", p.Rows)
	}
}

func TestANarrowedFilterSkipsTheJobsThatWereSetAside(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c, s := r.sharedGroup(protocol.GroupRules{Ordered: true})
	c.send("jobs", keyedJob("k", "b", "first"), keyedJob("k", "a", "second"))
	c.wantFirstAttempts(s, "a", 10)
	c.setFilter(false, "a")
	c.wantFirstAttempts(s, "a", 10, "second")
	r.wantUnwantedTags()
}

func TestARepeatedPopGetsNoOtherTagIfACrashHasKeptOnlyItsGrant(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c, s := r.sharedGroup(protocol.GroupRules{})
	c.send("jobs", tagged("b"), tagged("a"))
	r.commit()
	pop := popWithTags(s, 10, "a")
	pop.Sequence = 1
	from := r.e.node.Log.Appended()
	c.pop(pop)
	r.commit()
	records := r.recordsFrom(from)
	r.e.Abort()
	r.cut(records[1])
	r.open()
	c = r.dial()
	r.want(c.bodiesOf(c.pop(pop)), "a")
	c.wantFirstAttempts(s, "b", 10, "b")
}

func TestAnAssignedGroupRefusesFewerTags(t *testing.T) {
	t.Parallel()
	c := newRig(t, nil).assigned(1, protocol.GroupRules{})
	join := &protocol.JoinTopicRequest{Session: c.register("g", "a").Session, Topic: "jobs", FilterTags: []string{"a", "b"}}
	c.ok(protocol.OpJoinTopic, 0, join, nil)
	join.FilterTags = []string{"a"}
	if status, _ := c.refused(protocol.OpJoinTopic, 0, join); status != protocol.FilterConflict {
		t.Errorf("fewer tags get %s", status)
	}
}

func TestAPostponedJobOfAnUndeclaredTaskWaitsForAnotherWorkerAndCountsNoAttempt(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{})
	c.declare(s, "a")
	c.send("jobs", tagged("b"), tagged("a"))
	r.commit()
	for _, receipt := range c.takes(s, 10, "b", "a") {
		c.change(s, postponed(receipt, time.Second))
	}
	c.keepAlive(2*time.Second, s)
	c.send("jobs", tagged("b"))
	r.commit()
	p := c.pop(popRequest(s, "jobs", 10))
	if r.want(c.bodiesOf(p), "a"); p.Rows[0].Attempt != 2 {
		t.Errorf("a declared task has the attempt %d after its postponement", p.Rows[0].Attempt)
	}
	r.wantUnwantedTags("") // a sender has chosen the name

	newer := c.register("g", "newer").Session
	c.declare(newer, "a", "b")
	c.r.want(c.drainAll(newer, "jobs"), "b", "b")
}

// Meanwhile the rig audits the state and compares it with a replay.
func TestPopsWithRandomTagsGetEachJobOnceAndKeepTheOrderOfKeys(t *testing.T) {
	t.Parallel()
	rng, tags := testsize.Rand(t), []string{"a", "b", "c"}
	for _, rules := range []protocol.GroupRules{{}, {Ordered: true}, {Fair: true}, {MaxPerKey: 2}} {
		r := newRig(t, nil)
		c := r.dial()
		c.createTopic("jobs", 3)
		c.createGroup("g", rules)
		s := c.register("g", "w").Session
		c.pop(popWithTags(s, 1, tags...))
		open, sent := map[string][]string{}, 0 // by key: the bodies, which begin with the key and the tag
		work := func(named ...string) (n int) {
			p := c.pop(popWithTags(s, 1+rng.IntN(4), named...))
			for i, body := range c.bodiesOf(p) {
				key := body[:1]
				at := slices.Index(open[key], body)
				if at < 0 || rules.Ordered && at > 0 || !slices.Contains(named, body[1:2]) || p.Rows[i].Attempt != 1 {
					t.Fatalf("%s: %q gets %s in attempt %d; open are %q", rules.Flags(), named, body, p.Rows[i].Attempt, open[key])
				}
				open[key] = slices.Delete(open[key], at, at+1)
				c.ack(s, p.Rows[i].Receipt)
			}
			for key, bodies := range open {
				for i, body := range bodies {
					if len(p.Rows) == 0 && slices.Contains(named, body[1:2]) && (i == 0 || !rules.Ordered) {
						t.Fatalf("%s: %q gets nothing beside %q", rules.Flags(), named, open[key])
					}
				}
			}
			return len(p.Rows)
		}
		for step := range 300 {
			switch {
			case step%100 == 99:
				if _, err := r.e.Snapshot(); err != nil {
					t.Fatal(err)
				}
				r.restart()
				c = r.dial()
			case rng.IntN(2) == 0:
				for range 2 {
					key, tag := fmt.Sprint(rng.IntN(6)), tags[rng.IntN(3)]
					body := fmt.Sprint(key, tag, sent)
					c.send("jobs", keyedJob(key, tag, body))
					open[key], sent = append(open[key], body), sent+1
				}
				r.commit()
			default:
				from := rng.IntN(3)
				work(tags[from : from+1+rng.IntN(3-from)]...)
			}
		}
		for work("a")+work("b")+work("c") > 0 {
		}
		if rows, _ := c.listBacklog("jobs", "g"); rows[[2]string{"jobs", "g"}].Open != 0 {
			t.Errorf("%s: the backlog ends as %+v", rules.Flags(), rows)
		}
	}
}

func TestJobsThatWereSetAsideSurviveChangesOfTheirGroup(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*conn){
		"order": func(c *conn) {
			c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Ordered: true}}, nil)
		},
		"wider filter": func(c *conn) { c.setFilter(false, "a", "b", "c") },
	} {
		r := newRig(t, nil)
		c, s := r.sharedGroup(protocol.GroupRules{MaxPerKey: 5})
		c.send("jobs", keyedJob("k", "b", "first"), keyedJob("k", "b", "second"))
		c.wantFirstAttempts(s, "a", 10)
		change(c)
		t.Log(name)
		c.ack(s, c.wantFirstAttempts(s, "b", 1, "first")...)
		c.wantFirstAttempts(s, "b", 1, "second")
	}
}

func TestAnOrderedKeyGoesOnWhenAnUrgentJobWithAnotherTagOvertakesOneThatWasSetAside(t *testing.T) {
	t.Parallel()
	_, c, s := prioritiesRig(t, protocol.GroupRules{Ordered: true})
	c.pop(popWithTags(s, 1, "a", "b"))
	c.send("jobs", keyedJob("k", "b", "normal"))
	c.wantFirstAttempts(s, "a", 10)
	urgent := prioritized("high", "urgent")
	urgent.OrderKey, urgent.Tag = "k", "a"
	c.send("jobs", urgent)
	c.wantFirstAttempts(s, "b", 10)
	c.ack(s, c.wantFirstAttempts(s, "a", 10, "urgent")...)
	c.wantFirstAttempts(s, "b", 10, "normal")
}

func TestAnOrderedKeyGoesOnWhenADeadJobIsRetriedBeforeOneThatWasSetAside(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	c, s := r.sharedGroup(protocol.GroupRules{Ordered: true, MaxFailures: 1})
	c.send("jobs", keyedJob("k", "a", "first"), keyedJob("k", "b", "second"))
	c.ok(protocol.OpFail, 0, failRequest(s, c.wantFirstAttempts(s, "a", 10, "first")[0], "declined", ""), nil)
	c.wantFirstAttempts(s, "a", 10)
	c.retryOnlyDeadLetter()
	c.wantFirstAttempts(s, "b", 10)
	p := c.pop(popWithTags(s, 10, "a"))
	r.want(c.bodiesOf(p), "first")
	c.ack(s, receipts(&p)...)
	c.wantFirstAttempts(s, "b", 10, "second")
}
