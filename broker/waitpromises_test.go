package broker

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func TestAResultBelongsToOneRun(t *testing.T) {
	r := newRig(t, nil)
	c, s, ids, held := r.leasedJobs(1)
	c.emit(s, held[0], 0, "output of the first run")
	c.finishWith(s, held[0], "result of the first run")
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToEarliest})
	_, held = c.take(s, 1)
	if a := c.inspectJob(ids[0]); len(a.Result)+len(a.Output) > 0 {
		t.Errorf("the second run shows the result %q and the output %q", a.Result, a.Output)
	}
	c.ack(s, held[0])
	c.wantResult(ids[0], protocol.ResultNone, "")
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToLatest})
	c.wantResult(ids[0], protocol.ResultNone, "")
}

func TestADeadJobHasAReasonAndAdmitsLostOutput(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{InvisibleMs: 1000, MaxExpiries: 1})
	id := c.sendBodies("jobs", "x")[0].MessageID
	_, held := c.take(s, 1)
	c.emit(s, held[0], 0, "half of it")
	r.advance(2 * time.Second)
	if a := c.inspectJob(id); a.Ending != protocol.EndingDead || !strings.Contains(a.Error, "expired") || a.OutputIncomplete {
		t.Errorf("after its lease expired: %+v", a)
	}
	r.restart()
	if a := r.dial().inspectJob(id); !a.OutputIncomplete {
		t.Errorf("after a restart: %+v", a)
	}
}

func (c *conn) sendToStartWithinASecond() (id [16]byte) {
	deadline := []codec.Property{{Name: codec.PropertyStartWithin, Value: "1000"}}
	long := strings.Repeat("k", 255) // the longest keys put the deadline as far into the record as it can be
	return c.send("jobs", codec.Message{Tag: long, Key: long, OrderKey: long, UniqueKey: long, Properties: deadline, Body: make([]byte, 5000)})[0].MessageID
}

func TestAWaitEndsAtTheStartDeadlineOfItsJob(t *testing.T) {
	r := newRig(t, nil)
	c, s, _, _ := r.leasedJobs(1)
	id := c.sendToStartWithinASecond()
	waiting := c.parkWaits(id, 1, c)[0]
	r.advance(1500 * time.Millisecond)
	var a protocol.WaitAnswer
	if err := a.Decode(c.wait(waiting).body); err != nil || a.Ending != protocol.EndingDead || !strings.Contains(a.Error, "deadline") {
		t.Fatalf("the answer is %+v, %v", a, err)
	}
	if dead := c.stats()["dead_letters"]; dead != 1 {
		t.Errorf("the broker has %d dead letters, want 1", dead)
	}
	c.sendBodies("jobs", "next")
	c.take(s, 1)
	r.restart()
	if a := r.dial().inspectJob(id); a.Ending != protocol.EndingDead {
		t.Errorf("after a restart: %+v", a)
	}
}

func TestAJobThatDiedBeforeItsFirstDeliveryCanBeRetried(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{Ordered: true})
	c.take(s, 1)
	job := func(body string) codec.Message { return codec.Message{OrderKey: "a", Body: []byte(body)} }
	id := c.send("jobs", job("first"), withDeadline(job("late"), time.Second), job("third"))[1].MessageID
	r.advance(1500 * time.Millisecond)
	r.again(func(when string) {
		c = r.dial()
		if a := c.inspectJob(id); a.Ending != protocol.EndingDead || !strings.Contains(a.Error, "deadline") {
			t.Errorf("%s: the job is %+v", when, a)
		}
	})
	c.retryOnlyDeadLetter()
	r.again(func(when string) {
		c = r.dial()
		if a := c.inspectJob(id); a.State == protocol.JobEnded {
			t.Errorf("%s: the retried job is %+v", when, a)
		}
	})
	r.want(c.drainAll(c.register("g", "b").Session, "jobs"), "first", "late", "third")
}

func TestThePurgeOfAnotherTopicKeepsResults(t *testing.T) {
	const segment = 1 << 20
	r := newRig(t, func(o *Options) { o.SegmentBytes = segment })
	c, s, ids, held := r.leasedJobs(12)
	result := func(i int) string { return fmt.Sprint(i, strings.Repeat("r", 20_000)) }
	for i := range held {
		c.finishWith(s, held[i], result(i))
		for range 5 {
			c.sendBodies("other", strings.Repeat("x", 100_000))
		}
	}
	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "other"}, nil)
	r.reviews(8)
	if removed := c.stats()["log_segments_removed"]; removed < 3 {
		t.Fatalf("the purge freed %d segments", removed)
	}
	for range 2 {
		for i, id := range ids {
			c.wantResult(id, protocol.ResultStored, result(i))
		}
		r.restart()
		c = r.dial()
	}
}

func TestAStatusRequestDoesNotCallALateJobReady(t *testing.T) {
	for _, rules := range []protocol.GroupRules{{}, {Ordered: true, OnDead: protocol.OnDeadHold}} {
		r := newRig(t, nil)
		c, s := r.keyed(rules)
		c.take(s, 1)
		id := c.sendToStartWithinASecond()
		r.advance(1500 * time.Millisecond)
		if a := c.find(&protocol.FindMessageRequest{MessageID: id}); a.Groups[0].State != protocol.GroupDead {
			t.Errorf("with the rules %+v, the job is %+v", rules, a.Groups[0])
		}
	}
}

func TestAWaitLearnsAtOnceThatALimitHasDroppedItsJob(t *testing.T) {
	r := newRig(t, nil)
	c, _, _, _ := r.leasedJobs(1)
	id := c.send("jobs", keyed("key", "x"))[0].MessageID
	waiting := c.parkWaits(id, 1, c)[0]
	for range 30 {
		c.sendBodies("jobs", strings.Repeat("x", 100_000))
	}
	c.limit("jobs", 0, 1<<20)
	r.pass(5 * time.Second)
	var a protocol.WaitAnswer
	if err := a.Decode(c.wait(waiting).body); err != nil || a.Ending != protocol.EndingDropped || a.Error == "" {
		t.Errorf("a parked wait gets %+v, %v", a, err)
	}
	if a := c.inspectJob(id); a.Ending != protocol.EndingDropped {
		t.Errorf("a new wait gets %+v", a)
	}
	if c.ok(protocol.OpWait, 0, &protocol.WaitRequest{Topic: "jobs", UniqueKey: []byte("key")}, &a); a.Ending != protocol.EndingDropped {
		t.Errorf("a wait by the unique key gets %+v", a)
	}
}

func TestLookupsThatScanDelayNoOtherRequest(t *testing.T) {
	r := newRig(t, nil)
	c, _, ids, _ := r.leasedJobs(1)
	delivered := c.send("jobs", after(time.Second, "x"))[0]
	delayed := c.send("jobs", slices.Repeat([]codec.Message{after(time.Hour, "x")}, 22)...)
	pending, moved, recalled := delayed[0], delayed[1], delayed[2:]
	r.commit()
	r.advance(2 * time.Second)
	c.reschedule("jobs", refOf(moved), time.Minute)
	want := map[uint64]protocol.JobState{}

	busy := make(chan struct{})
	endScan := sync.OnceFunc(func() { close(busy) })
	defer endScan()
	r.e.node.ScanWorkers.Add(nil, func() { <-busy })
	want[c.start(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: moved.MessageID})] = protocol.JobDelayed
	for _, sent := range recalled {
		c.recall("jobs", refOf(sent))
		want[c.start(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: sent.MessageID})] = protocol.JobEnded
	}
	finding := c.start(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: recalled[0].MessageID})

	for id, state := range map[[16]byte]protocol.JobState{
		ids[0]: protocol.JobLeased, pending.MessageID: protocol.JobDelayed, delivered.MessageID: protocol.JobReady,
	} {
		if a := c.inspectJob(id); a.State != state {
			t.Errorf("during a scan, a job is %+v, want the state %d", a, state)
		}
	}
	c.ok(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{}, nil)
	if n := r.e.node.ScanWorkers.Pending() - 1; n != 1 {
		t.Errorf("the lookups wait for %d scans, want one for all", n)
	}

	endScan()
	for request, state := range want {
		var a protocol.WaitAnswer
		if err := a.Decode(c.wait(request).body); err != nil || a.State != state {
			t.Errorf("after the scan, a job is %+v, want the state %d: %v", a, state, err)
		}
	}
	if a := c.wait(finding); a.Status != protocol.OK || protocol.MessageState(a.body[0]) != protocol.MessageTakenBack {
		t.Errorf("FIND_MESSAGE got %s, %q", a.Status, a.body)
	}
}

func TestOnlyTheContinuationOfAStreamIsExemptFromTheRate(t *testing.T) {
	r, root, shop := limited(t, nil)
	root.createTopic("jobs", 1)
	id, s := root.sendBodies("jobs", "x")[0].MessageID, root.register("g", "a").Session
	_, held := root.take(s, 1)
	root.emit(s, held[0], 0, "one ")
	root.limitUser("shop", protocol.UserLimit{Number: protocol.LimitRequests, Value: 5})
	r.advance(time.Second)
	a := shop.inspectJob(id)
	next := &protocol.WaitRequest{MessageID: id, Follow: true, Token: a.Token, Offset: uint32(len(a.Output))}
	if n, _ := shop.passes(protocol.OpWait, next); n != 5 {
		t.Errorf("%d more requests have passed, want the continuation and the 4 that the rate allows", n)
	}
}

func TestAWaitSaysWhatKeepsItsJobFromStarting(t *testing.T) {
	c := newRig(t, nil).dial()
	c.hello(protocol.FeatureWaitDetails)
	id := c.sendBodies("jobs", "x")[0].MessageID
	want := func(when, group string, holdup protocol.WaitHoldup) {
		t.Helper()
		var a protocol.WaitAnswer
		if c.ok(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: id, Group: group}, &a); a.Holdup != holdup {
			t.Errorf("%s: the holdup is %d, want %d", when, a.Holdup, holdup)
		}
	}
	want("no group exists", "", protocol.WaitNoGroup)
	s := c.register("g", "a").Session
	want("the group does not read the topic", "g", protocol.WaitNotSubscribed)
	_, held := c.take(s, 1)
	want("the job runs", "g", protocol.WaitNoHoldup)
	c.change(s, protocol.ChangeEntry{Receipt: held[0], Ordinal: 1})
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s}, nil)
	want("the worker has left", "g", protocol.WaitNoWorkers)
	c.pause("g", 60_000)
	want("the group is paused", "g", protocol.WaitPaused)
}

func TestAFinishedJobHasItsTimeDurationAndWorker(t *testing.T) {
	r := newRig(t, nil)
	c, s, ids, held := r.leasedJobs(1)
	r.advance(1500 * time.Millisecond)
	c.finishWith(s, held[0], "the answer")
	endedMs := uint64(r.clock.wall.UnixMilli())
	r.advance(time.Second)
	r.restart()
	c = r.dial()
	c.hello(protocol.FeatureWaitDetails)
	if a := c.inspectJob(ids[0]); a.EndedMs != endedMs || a.RanMs != 1500 || a.Consumer != "a" {
		t.Errorf("the job is %+v, want it to have ended at %d", a, endedMs)
	}
}

func TestAJobDoesNotEndBeforeItWasSent(t *testing.T) {
	r := newRig(t, nil)
	r.advance(time.Second)
	r.clock.add(200 * time.Millisecond) // the clock moves without a tick
	c, _, ids, _ := r.leasedJobs(1)
	c.hello(protocol.Features)
	c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: ids[0]}, nil)
	if a, sentMs := c.inspectJob(ids[0]), uint64(r.clock.wall.UnixMilli()); a.EndedMs != sentMs {
		t.Errorf("the job was sent and cancelled at %d, but is said to have ended at %d", sentMs, a.EndedMs)
	}
}
