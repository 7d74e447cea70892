package broker

import (
	"fmt"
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
