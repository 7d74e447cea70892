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

func (c *conn) setMaxRunning(limit uint32) {
	c.r.t.Helper()
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxRunning: limit}}, nil)
}

// addTopic creates a topic with that many jobs, whose bodies are its name.
func (c *conn) addTopic(name string, queues uint16, jobs int) {
	c.r.t.Helper()
	c.createTopic(name, queues)
	c.sendBodies(name, slices.Repeat([]string{name}, jobs)...)
	c.r.commit()
}

func TestMaxRunningHoldsAcrossQueuesTopicsConsumersAndRestarts(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.createGroup("g", protocol.GroupRules{MaxRunning: 3})
	c.addTopic("jobs", 8, 20)
	c.addTopic("other", 8, 20)
	first, second := c.register("g", "first").Session, c.register("g", "second").Session
	held := receipts(ptr(c.pop(popRequest(first, "other", 2))))
	c.wantStarts(second, 1)
	r.again(func(string) {
		c = r.dial()
		c.wantStarts(second, 0)
	})
	waiting := c.waitingPop(second, "jobs")
	c.acksEach(first, held[:1])
	c.gets(waiting, "jobs")
}

func TestMaxRunningCanBeAddedLoweredRaisedAndRemoved(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{})
	c.sendBodies("jobs", "0", "1", "2", "3", "4", "5", "6", "7")
	r.commit()
	held := c.takes(s, 3, "0", "1", "2")
	c.setMaxRunning(2)
	c.acksEach(s, held[:1])
	waiting := c.waitingPop(s, "jobs")
	c.acksEach(s, held[1:2])
	c.gets(waiting, "3")

	waiting = c.waitingPop(s, "jobs")
	c.setMaxRunning(4)
	c.gets(waiting, "4", "5")

	waiting = c.waitingPop(s, "jobs")
	c.setMaxRunning(protocol.UnlimitedRunning)
	c.gets(waiting, "6", "7")
}

func TestMaxRunningAllowsNoPrefetch(t *testing.T) {
	r := newRig(t, nil)
	r.dial().createGroup("g", protocol.GroupRules{MaxRunning: 4})
	c := r.greeted()
	c.addTopic("jobs", 1, 10)
	worker := c.register("g", "worker")
	if worker.ByKey != protocol.KeysUsed {
		t.Errorf("the consumer is told %v, so it would prefetch without saying so", worker.ByKey)
	}
	if p := c.pop(prefetchRequest(worker.Session, 1, 100)); len(p.Rows) != 1 {
		t.Errorf("one free handler gets %d jobs", len(p.Rows))
	}
	c.wantStarts(c.register("g", "idle").Session, 3)
}

func TestTopicsTakeTurnsUnderMaxRunning(t *testing.T) {
	r := newRig(t, nil)
	c, topics := r.dial(), []string{"a", "b", "c"}
	c.createGroup("g", protocol.GroupRules{MaxRunning: 1})
	s, waiting := c.register("g", "worker").Session, map[string]uint64{}
	for _, topic := range topics {
		c.addTopic(topic, 1, 10)
	}
	held := receipts(ptr(c.pop(popRequest(s, "a", 10))))
	for _, topic := range topics {
		waiting[topic] = c.waitingPop(s, topic)
	}
	for _, topic := range []string{"b", "c", "a", "b", "c", "a"} {
		c.acksEach(s, held)
		held = c.gets(waiting[topic], topic)
		waiting[topic] = c.waitingPop(s, topic)
	}
}

// startKeylessJob is startJob for a job without a key, in a group that runs one job at a time.
func startKeylessJob(r *rig) *runningJob {
	c, s := r.keyed(protocol.GroupRules{MaxRunning: 1, InvisibleMs: 5000, SessionTimeoutMs: 20_000})
	sent := c.sendBodies("jobs", "first")
	c.addTopic("other", 1, 5)
	req := popRequest(s, "jobs", 1)
	req.InvisibleMs = 60_000
	row := c.pop(req).Rows[0]
	return &runningJob{c, s, c.register("g", "other").Session, slices.Clone(row.Receipt), row.Token, sent[0].MessageID}
}

func TestRevokedJobKeepsItsPlaceUnderMaxRunningUntilItsHolderAnswers(t *testing.T) {
	ways := map[string]func(*runningJob){
		"cancel": func(j *runningJob) { j.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: j.id}, nil) },
	}
	for name, x := range revocations {
		ways[name] = x.revoke
	}
	for name, revoke := range ways {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			j := startKeylessJob(r)
			revoke(j)
			r.again(func(what string) {
				j.conn = r.dial()
				if p := j.pop(popRequest(j.other, "other", 10)); len(p.Rows) != 0 {
					t.Fatalf("%s: %d jobs start beside the revoked one", what, len(p.Rows))
				}
			})
			waiting := j.waitingPop(j.other, "other")
			j.call(protocol.OpAck, 0, &protocol.AckRequest{Session: j.holder, Entries: []protocol.AckEntry{{Receipt: j.receipt}}})
			j.gets(waiting, "other")
		})
	}
}

func TestSilentHolderLosesItsPlaceUnderMaxRunning(t *testing.T) {
	j, release := startKeylessJob(newRig(t, nil)), revocations["lease release"]
	release.revoke(j)
	j.wait(release.holds - time.Second)
	waiting := j.waitingPop(j.other, "other")
	j.wait(2 * time.Second)
	j.gets(waiting, "other")
}

func TestReclaimStaysWithinMaxRunning(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{MaxRunning: 2})
	c.sendBodies("jobs", "0", "1")
	c.addTopic("other", 1, 1)
	request := popRequest(s, "jobs", 2)
	request.InvisibleMs = 100
	held := receipts(ptr(c.pop(request)))
	r.advance(200 * time.Millisecond)
	if p := c.pop(popRequest(c.register("g", "other").Session, "other", 10)); len(held) != 2 || len(p.Rows) != 1 {
		t.Fatalf("%d expired leases and %d new ones", len(held), len(p.Rows))
	}
	back := registration("a", 9, held...)
	back.Previous = s
	if got := c.registered(back).Reclaimed; got[0].Status != protocol.OK || got[1].Status != protocol.Stale {
		t.Errorf("with one free place, the reclaims get %s and %s", got[0].Status, got[1].Status)
	}
}

func TestSuspendedParentLeavesItsPlaceToItsChildren(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.limited("jobs", protocol.GroupRules{MaxRunning: 1})
	c.createTopic("jobs", 1)
	c.sendBodies("jobs", "parent")
	r.commit()
	parent := c.wantTaken(s, "parent")[0]
	c.step(s, parent, fanOut(t, "jobs", "x", "y")...)
	waiting := c.waitingPop(s, "jobs")
	c.change(s, protocol.ChangeEntry{Receipt: parent, Ordinal: 1, Cause: protocol.CauseSuspended})
	c.finishWith(s, c.gets(waiting, "x")[0], "done")
	c.finishWith(s, c.wantTaken(s, "y")[0], "done")
	r.tickFor(time.Second)
	c.wantTaken(s, "parent")
}

func TestMaxRunningBoundsTheDemandAndIsNamedAsAReason(t *testing.T) {
	d := newDemandRig(t, protocol.GroupRules{MaxRunning: 5})
	d.c = d.greeted()
	sent := d.c.send("jobs", make([]codec.Message, 20)...)
	d.commit()
	d.wantDemand("before the first pop", 5)
	d.c.wantStarts(d.session, 5)
	d.wantDemand("at the limit", 5)
	var backlog protocol.ListBacklogAnswer
	d.c.ok(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{Group: "g"}, &backlog)
	if len(backlog.Reasons) != 1 || backlog.Reasons[0].Cause != "max_running" {
		t.Errorf("the backlog is held up by %+v", backlog.Reasons)
	}
	if cause := d.c.inspectJob(sent[19].MessageID).HoldupCause; cause != "max_running" {
		t.Errorf("the last job is held up by %q", cause)
	}
}

func TestAssignedGroupRefusesMaxRunning(t *testing.T) {
	request := &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{Assigned: true, MaxRunning: 3}}
	newRig(t, nil).dial().wantRefusal(protocol.OpCreateGroup, request, protocol.Invalid, "--max-running")
}

// Each topic always has a backlog of every tenant and a waiting pop, so exactly as many jobs must run as the limits allow.
func TestMaxRunningIsUsedUpAndNeverExceededBesideKeysAndFairness(t *testing.T) {
	const tenants, perKey, rounds = 4, 2, 150
	type job struct {
		receipt []byte
		tenant  string
	}
	for _, fair := range []bool{false, true} {
		t.Run(fmt.Sprint("fair=", fair), func(t *testing.T) {
			r, rnd, limit := newRig(t, nil), testsize.Rand(t), 3
			c, topics := r.dial(), []string{"a", "b", "c"}
			c.createGroup("g", protocol.GroupRules{
				MaxRunning: uint32(limit), MaxPerKey: perKey, Fair: fair, BackOff: protocol.BackOffNone,
			})
			s := c.register("g", "worker").Session
			send := func(topic, tenant string) { c.send(topic, codec.Message{OrderKey: tenant, Body: []byte(tenant)}) }
			for _, topic := range topics {
				c.createTopic(topic, 2)
				for i := range tenants * (perKey + 1) {
					send(topic, fmt.Sprint("tenant-", i%tenants))
				}
			}
			var running []job
			waiting, starts := map[string]uint64{}, map[string]int{}
			// collect takes the answers to the pops, and pops again until every topic has a pop that waits.
			collect := func() {
				for again := true; again; {
					again = false
					for _, topic := range topics {
						if waiting[topic] == 0 {
							pop := popRequest(s, topic, 1+rnd.IntN(3))
							pop.AwaitMs = 30_000
							waiting[topic] = c.start(protocol.OpPop, 0, pop)
						}
						r.commit()
						if _, answered := c.peekAnswer(waiting[topic]); !answered {
							continue
						}
						p := c.popped(c.wait(waiting[topic]))
						waiting[topic], again = 0, true
						for i, tenant := range c.bodiesOf(p) {
							running = append(running, job{slices.Clone(p.Rows[i].Receipt), tenant})
							starts[topic]++
							send(topic, tenant)
						}
					}
				}
			}
			for round := range rounds {
				want := max(len(running), min(limit, tenants*perKey))
				if collect(); len(running) != want {
					t.Fatalf("round %d: %d jobs run under a limit of %d, want %d", round, len(running), limit, want)
				}
				ofTenant := map[string]int{}
				for _, j := range running {
					if ofTenant[j.tenant]++; ofTenant[j.tenant] > perKey {
						t.Fatalf("round %d: %s exceeds its limit", round, j.tenant)
					}
				}
				i := rnd.IntN(len(running))
				switch rnd.IntN(6) {
				case 0:
					limit = 1 + rnd.IntN(tenants*perKey+2)
					c.setMaxRunning(uint32(limit))
					continue
				case 1:
					c.change(s, postponed(running[i].receipt, 0))
				default:
					c.acksEach(s, [][]byte{running[i].receipt})
				}
				running = slices.Delete(running, i, i+1)
			}
			for _, topic := range topics {
				if starts[topic] < rounds/10 {
					t.Errorf("the topic %s is starved: the starts are %v", topic, starts)
				}
			}
		})
	}
}
