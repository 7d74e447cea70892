package broker

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// demandRig is a group "g" with one session, which reads a topic "jobs" with one queue.
type demandRig struct{ fairRig }

func newDemandRig(t *testing.T, rules protocol.GroupRules) *demandRig {
	d := &demandRig{fairRig{rig: newRig(t, large)}}
	rules.SessionTimeoutMs, rules.InvisibleMs = 300_000, 300_000
	d.c, d.session = d.keyed(rules)
	d.c.take(d.session, 1) // binds the group
	return d
}

// demand returns the group's demand, on which SHOW_DEMAND and the metric must agree.
func (d *demandRig) demand() int {
	d.t.Helper()
	var a protocol.ShowDemandAnswer
	d.c.ok(protocol.OpShowDemand, 0, &protocol.NameRequest{Name: "g"}, &a)
	d.e.EachGroup([]string{"g"}, func(f *GroupFigures) bool {
		if f.Demand != a.Handlers {
			d.t.Errorf("the metric is %d, but SHOW_DEMAND says %d", f.Demand, a.Handlers)
		}
		return true
	})
	return int(a.Handlers)
}

func (d *demandRig) wantDemand(when string, want int) {
	d.t.Helper()
	if got := d.demand(); got != want {
		d.t.Errorf("the demand %s is %d, want %d", when, got, want)
	}
}

func TestJobsAreReadyAsFarAsTheirKeyHasRoom(t *testing.T) {
	d := newDemandRig(t, protocol.GroupRules{MaxPerKey: 50})
	sent := d.c.send("jobs", slices.Repeat([]codec.Message{{OrderKey: "a"}}, 200)...)
	d.commit()
	d.wantDemand("before the first pop", 50)
	_, receipts := d.c.take(d.session, 200)
	d.wantDemand("at the limit", 50)
	d.c.ack(d.session, receipts...)
	d.wantDemand("without workers", 50)
	d.wantBacklog(50, 100)
	for i, want := range map[int]protocol.JobState{50: protocol.JobReady, 99: protocol.JobReady, 100: protocol.JobBlocked} {
		var a protocol.WaitAnswer
		if d.c.ok(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: sent[i].MessageID}, &a); a.State != want {
			t.Errorf("job %d has the state %v, want %v", i, a.State, want)
		}
	}
}

func TestDemandCountsTheRoomOfAKeyOnceForAllItsTopics(t *testing.T) {
	d := newDemandRig(t, protocol.GroupRules{MaxPerKey: 5})
	d.c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "more", Queues: 1}, nil)
	d.sendKey("a", 8)
	d.c.send("more", slices.Repeat([]codec.Message{{OrderKey: "a"}}, 4)...)
	d.commit()
	_, receipts := d.c.take(d.session, 8)
	d.c.pop(popRequest(d.session, "more", 4))
	d.c.ack(d.session, receipts...)
	d.wantDemand("with 3 and 4 jobs", 5)
}

func TestDemandOfManyKeysIsEstimated(t *testing.T) {
	const keys = 4500
	d := newDemandRig(t, protocol.GroupRules{Fair: true, MaxPerKey: 2, MaxInFlight: 10_000})
	d.sendOf(4*keys, func(i int) string { return fmt.Sprint(i % keys) })
	_, receipts := d.c.take(d.session, 1) // a fair group sorts all its jobs
	d.c.ack(d.session, receipts...)
	d.wantDemand("with at least three jobs per key", 2*keys)
}

func TestDemandOfARateIsWhatItKeepsBusy(t *testing.T) {
	d := newDemandRig(t, protocol.GroupRules{MaxRate: 1, RatePerMs: 1000})
	d.sendKey("", 1000)
	d.wantDemand("without workers", 1)
	for range 12 {
		d.c.take(d.session, 1)
		d.advance(1010 * time.Millisecond)
	}
	d.wantDemand("when a start is due", 15)
	d.advance(101 * time.Second)
	d.wantDemand("when the first job has run for 113 s", 112)
}

func TestPausedKeyHasNoDemand(t *testing.T) {
	d := newDemandRig(t, protocol.GroupRules{MaxKeyRate: 5})
	d.c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{Group: "g", Key: "a", PerSecond: 5}, nil)
	d.sendKey("a", 10)
	d.c.take(d.session, 1)
	d.wantDemand("after a pop", 0)
}

func TestGroupWithoutATopicAsksForAWorker(t *testing.T) {
	d := newDemandRig(t, protocol.GroupRules{})
	d.wantDemand("without jobs", 0)
	d.c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	d.c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	d.sendKey("", 10)
	d.wantDemand("after the topic was created again", 1)
	d.c.take(d.session, 1)
	d.wantDemand("after a pop", 10)
}

func TestGroupAsksForAWorkerWhenOneOfItsTopicsIsCreatedAgain(t *testing.T) {
	d := newDemandRig(t, protocol.GroupRules{})
	create := func() { d.c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "more", Queues: 1}, nil) }
	remove := func() { d.c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "more"}, nil) }
	send := func() {
		d.c.send("more", make([]codec.Message, 10)...)
		d.commit()
	}
	runWorker := func(work func(session uint64)) {
		session := d.c.register("g", "b").Session
		work(session)
		d.c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: session}, nil)
	}
	create()
	d.c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: d.session}, nil)
	d.wantDemand("with a topic that the group has never read", 0)

	runWorker(func(session uint64) { d.c.pop(popRequest(session, "more", 1)) })
	remove()
	d.wantDemand("while the topic is missing", 0)
	runWorker(func(uint64) {})
	d.take()
	d.restart()
	d.c = d.dial()
	create()
	d.wantDemand("while the new topic is empty", 0)
	send()
	d.wantDemand("after the topic was created again", 1)
	runWorker(func(uint64) { d.wantDemand("with a worker for another topic", 1) })
	d.wantDemand("after that worker", 1)
	runWorker(func(session uint64) { d.c.pop(popRequest(session, "more", 1)) })
	d.wantDemand("after a pop", 10)

	remove()
	create()
	send()
	d.c.pop(popRequest(d.c.register("other", "c").Session, "more", 1))
	d.wantDemand("after the topic was created a third time, and another group has read it", 1)
	runWorker(func(uint64) {})
	d.wantDemand("after a worker that no longer reads the topic", 0)
}

// A pop can give the room of a key to any of its queues, so a queue that is full must not use it up.
func TestDemandGivesTheRoomOfAKeyToQueuesThatHaveRoom(t *testing.T) {
	d := newDemandRig(t, protocol.GroupRules{Ordered: true, MaxInFlight: 1})
	d.c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "more", Queues: 1}, nil)
	d.c.pop(popRequest(d.session, "more", 1))
	for _, topic := range []string{"jobs", "more"} {
		d.c.send(topic, codec.Message{OrderKey: "a"}, codec.Message{OrderKey: "b"})
	}
	d.commit()
	d.wantDemand("with two keys in each of two queues", 2)
}

func TestDemandOfALargeBacklogFollowsItsKeys(t *testing.T) {
	const queues, jobs = 8, 3 * 4096
	for _, c := range []struct{ keys, least, most int }{{16, 16, 16 + queues}, {jobs, jobs, jobs}} {
		d := newDemandRig(t, protocol.GroupRules{Ordered: true, MaxInFlight: 10_000})
		d.c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "more", Queues: queues}, nil)
		d.c.pop(popRequest(d.session, "more", 1))
		messages := make([]codec.Message, jobs)
		for i := range messages {
			messages[i].OrderKey = fmt.Sprint(i % c.keys)
		}
		for batch := range slices.Chunk(messages, 512) {
			d.c.send("more", batch...)
			d.commit()
		}
		if got := d.demand(); got < c.least || got > c.most {
			t.Errorf("the demand of %d keys is %d, want %d to %d", c.keys, got, c.least, c.most)
		}
	}
}

// autoscaler follows Kubernetes' horizontal pod autoscaler with its default settings. Like KEDA, it starts the first
// worker when there is any demand, and stops the last one after five minutes without.
type autoscaler struct {
	workers, maxWorkers int
	recommended         []int // by the last five minutes of samples
}

const (
	handlersPerWorker = 2
	sampleEvery       = 15 * time.Second
)

func (a *autoscaler) sample(demand int) {
	want := (demand + handlersPerWorker - 1) / handlersPerWorker
	if ratio := float64(demand) / float64(a.workers*handlersPerWorker); math.Abs(ratio-1) <= 0.1 {
		want = a.workers
	}
	a.recommended = append(a.recommended, want)
	a.recommended = a.recommended[max(len(a.recommended)-int(5*time.Minute/sampleEvery), 0):]
	switch {
	case a.workers == 0:
		a.workers = min(want, 1)
	case want > a.workers:
		a.workers = min(want, max(2*a.workers, a.workers+4), a.maxWorkers)
	default:
		a.workers = min(a.workers, slices.Max(a.recommended))
	}
}

// scaledGroup runs the jobs of a group on the workers of an autoscaler, in steps of simulated time.
type scaledGroup struct {
	*demandRig
	autoscaler
	step, jobTime time.Duration
	keys          int

	now, sampledAt time.Duration
	running        []timedJob // by their end
	sent, started  int
}

type timedJob struct {
	receipt []byte
	end     time.Duration
}

// run lets d pass, and keeps the number of waiting jobs at backlog. It returns the most workers of that time.
func (g *scaledGroup) run(d time.Duration, backlog int) (mostWorkers int) {
	for end := g.now + d; g.now < end; g.now += g.step {
		var done [][]byte
		for ; len(g.running) > 0 && g.running[0].end <= g.now; g.running = g.running[1:] {
			done = append(done, g.running[0].receipt)
		}
		if len(done) > 0 {
			g.c.ack(g.session, done...)
		}
		if idle := g.workers*handlersPerWorker - len(g.running); idle > 0 && g.started < g.sent {
			for _, row := range g.c.pop(popRequest(g.session, "jobs", min(idle, protocol.MaxPopMessages))).Rows {
				g.running, g.started = append(g.running, timedJob{slices.Clone(row.Receipt), g.now + g.jobTime}), g.started+1
			}
		}
		if g.now-g.sampledAt >= sampleEvery {
			g.sampledAt += sampleEvery
			g.sample(g.demand())
			g.c.beat(g.session, 0)
			missing := max(backlog-(g.sent-g.started), 0)
			g.sendOf(missing, func(i int) string { return fmt.Sprint((g.sent + i) % g.keys) })
			g.sent += missing
		}
		mostWorkers = max(mostWorkers, g.workers)
		g.advance(g.step)
	}
	return mostWorkers
}

func TestAutoscalerReachesWhatTheRulesAllowAndReturnsToZero(t *testing.T) {
	const short, long = time.Second, 2 * time.Minute
	type rules = protocol.GroupRules
	for name, x := range map[string]struct {
		rules    rules
		keys     int
		jobTime  time.Duration
		handlers int // how many the rules keep busy, or 0 for any number
	}{
		"no rule, short":       {rules{}, 1, short, 0},
		"no rule, long":        {rules{}, 1, long, 0},
		"fair, short":          {rules{Fair: true, MaxPerKey: 4}, 3, short, 12},
		"fair, long":           {rules{Fair: true, MaxPerKey: 4}, 3, long, 12},
		"ordered, short":       {rules{Ordered: true}, 10, short, 10},
		"ordered, long":        {rules{Ordered: true}, 10, long, 10},
		"max in flight, short": {rules{MaxInFlight: 4}, 1, short, 4},
		"max in flight, long":  {rules{MaxInFlight: 4}, 1, long, 4},
		"max per key, short":   {rules{MaxPerKey: 20}, 1, short, 20},
		"max per key, long":    {rules{MaxPerKey: 50}, 1, long, 50},
		"rate, short":          {rules{MaxRate: 5, RatePerMs: 1000}, 1, short, 5},
		"rate, long":           {rules{MaxRate: 1, RatePerMs: 1000}, 1, long, 120},
		"key rate, short":      {rules{MaxKeyRate: 5}, 1, short, 5},
		"key rate, long":       {rules{MaxKeyRate: 1}, 2, long, 240},
		"rates of many keys":   {rules{MaxKeyRate: 1}, 20, short, 20},
		"limit below the rate": {rules{MaxKeyRate: 1, MaxPerKey: 10}, 1, long, 10},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			// The steps match the spacing of starts, so that no start is missed between two steps.
			g := &scaledGroup{demandRig: newDemandRig(t, x.rules), step: 1010 * time.Millisecond, jobTime: x.jobTime, keys: x.keys}
			if x.rules.MaxRate == 5 || x.rules.MaxKeyRate == 5 {
				g.step /= 5
			}
			if g.maxWorkers = 500; x.handlers == 0 {
				g.maxWorkers, x.handlers = 10, 10*handlersPerWorker
			}
			const backlog = 1000
			measured := 3 * max(x.jobTime, 20*time.Second)
			g.run(7*time.Minute+3*x.jobTime, backlog)
			before := g.started
			mostWorkers := g.run(measured, backlog)
			if got, allowed := g.started-before, x.handlers*int(measured/x.jobTime); got < allowed*8/10 {
				t.Errorf("%d workers started %d jobs, and the rules allow %d", mostWorkers, got, allowed)
			}
			if needed := (x.handlers + handlersPerWorker - 1) / handlersPerWorker; mostWorkers > needed*3/2 {
				t.Errorf("there are %d workers, and %d suffice", mostWorkers, needed)
			}

			for g.jobTime = short; g.started < g.sent || len(g.running) > 0; g.run(sampleEvery, 0) {
				if g.workers == 0 {
					t.Fatalf("no worker is left for %d jobs", g.sent-g.started)
				}
			}
			g.step = sampleEvery
			if g.run(6*time.Minute, 0); g.workers != 0 {
				t.Errorf("%d workers remain without jobs", g.workers)
			}
		})
	}
}
