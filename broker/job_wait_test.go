package broker

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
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
	t.Parallel()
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
	r.until("a lookup asks for a scan", func() bool { return r.e.node.ScanWorkers.Pending() > 1 })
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

func TestAJobThatIsTooLateForItsRetryReportsItsFailure(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{})
	id := c.sendToStartWithinASecond()
	c.failOnce(s, "jobs", "the model is offline")
	r.advance(1500 * time.Millisecond)
	a := c.inspectJob(id)
	if a.Ending != protocol.EndingDead || !strings.Contains(a.Error, "could not start again") ||
		!strings.HasSuffix(a.Error, ": the model is offline") {
		t.Errorf("the job has the ending %v and the error %q", a.Ending, a.Error)
	}
}

func TestAWaitLogsAnUnreadableResult(t *testing.T) {
	var lines bytes.Buffer
	r := newRig(t, func(o *Options) {
		o.Logger = slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: slog.LevelError}))
	})
	c, s, ids, held := r.leasedJobs(1)
	c.finishWith(s, held[0], "the answer")
	for range 50 { // the broker reads the end of the log from memory
		c.sendBodies("other", strings.Repeat("x", 100_000))
	}
	segment := filepath.Join(r.o.Dir, "log", "00000000000000000000.log")
	data, err := os.ReadFile(segment)
	if err != nil {
		t.Fatal(err)
	}
	at := int64(bytes.Index(data, []byte("the answer")))
	flip(t, segment, at)
	defer flip(t, segment, at)
	if status, _ := c.refusal(protocol.OpWait, &protocol.WaitRequest{MessageID: ids[0]}); status != protocol.Unreadable {
		t.Errorf("the wait gets %v", status)
	}
	if !strings.Contains(lines.String(), "cannot read the result of a job") {
		t.Errorf("the log is %q", &lines)
	}
}

func TestAJobThatIsCancelledAfterAResetHasNoOutput(t *testing.T) {
	r := newRig(t, nil)
	c, s, ids, held := r.leasedJobs(1)
	c.emit(s, held[0], 0, "output of the first run")
	c.finishWith(s, held[0], "result of the first run")
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToEarliest})
	c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: ids[0]}, nil)
	if a := c.inspectJob(ids[0]); a.Ending != protocol.EndingCancelled || len(a.Result)+len(a.Output) > 0 {
		t.Errorf("the job has the ending %v, the result %q and the output %q", a.Ending, a.Result, a.Output)
	}
}

// jobsOnDisk has a function for each kind of job that a lookup must read from the log. Each returns the job's id.
var jobsOnDisk = map[string]func(r *rig) [16]byte{
	"copied": func(r *rig) [16]byte { return r.copiedJobs()[0] },
	"delayed and copied": func(r *rig) [16]byte {
		id := r.dial().send("jobs", after(1000*time.Hour, "x"))[0].MessageID
		if r.fillAndRetire(4); r.e.Log().First() <= mmaplog.FirstPosition {
			r.t.Fatal("the first record was not deleted")
		}
		return id
	},
	"done": func(r *rig) [16]byte {
		c, s, ids, held := r.leasedJobs(1)
		c.finishWith(s, held[0], "the answer")
		return ids[0]
	},
}

// duringOutage calls test for each of jobsOnDisk, while the log cannot be read.
func duringOutage(t *testing.T, test func(t *testing.T, c *conn, id [16]byte, disk *heldFS)) {
	for name, store := range jobsOnDisk {
		t.Run(name, func(t *testing.T) {
			disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
			r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes = disk, 64<<10 })
			id := store(r)
			r.fill(r.dial(), "old", 2)
			r.restart()
			disk.logFails.Store(true)
			defer disk.logFails.Store(false)
			test(t, r.dial(), id, disk)
		})
	}
}

func TestLookupsDoNotTakeAFailedReadForAMissingMessage(t *testing.T) {
	t.Parallel()
	duringOutage(t, func(t *testing.T, c *conn, id [16]byte, _ *heldFS) {
		for code, body := range map[protocol.Opcode]protocol.Body{
			protocol.OpFindMessage: &protocol.FindMessageRequest{MessageID: id},
			protocol.OpWait:        &protocol.WaitRequest{MessageID: id},
		} {
			if got, why := c.refusal(code, body); got != protocol.Unreadable || why.Reason != protocol.ReasonTemporary {
				t.Errorf("%s gets %s with %+v, want UNREADABLE with TEMPORARY", code, got, why)
			}
		}
	})
}

func TestAWaitOutlastsAShortOutageOfTheDisk(t *testing.T) {
	t.Parallel()
	duringOutage(t, func(t *testing.T, c *conn, id [16]byte, disk *heldFS) {
		request := c.startWaitDuringOutage(&protocol.WaitRequest{MessageID: id, AwaitMs: 100}, 6)
		disk.logFails.Store(false)
		c.r.advance(time.Second)
		c.wantWaitFinds(request, id)
	})
}

func TestAWaitReportsALongOutageOfTheDisk(t *testing.T) {
	t.Parallel()
	duringOutage(t, func(t *testing.T, c *conn, id [16]byte, _ *heldFS) {
		request := c.startWaitDuringOutage(&protocol.WaitRequest{MessageID: id, AwaitMs: 100}, 9)
		c.r.advance(time.Second)
		if got := c.wait(request).Status; got != protocol.Unreadable {
			t.Errorf("the wait gets %s, want UNREADABLE", got)
		}
	})
}

// Clients begin a wait by key with a request that does not wait, because the topic may forget the key at any time.
func TestAWaitByKeyOutlastsAShortOutageOfTheDisk(t *testing.T) {
	disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes = disk, 64<<10 })
	id := r.dial().send("jobs", keyed("key", "x"))[0].MessageID
	r.fill(r.dial(), "old", 2)
	r.restart()
	c := r.dial()
	disk.logFails.Store(true)
	defer disk.logFails.Store(false)
	request := c.startWaitDuringOutage(&protocol.WaitRequest{Topic: "jobs", UniqueKey: []byte("key")}, 6)
	disk.logFails.Store(false)
	r.advance(time.Second)
	c.wantWaitFinds(request, id)
}

func TestALongWaitOutlastsASecondOutageOfTheDisk(t *testing.T) {
	disk := &heldFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes = disk, 64<<10 })
	id := jobsOnDisk["delayed and copied"](r)
	r.fill(r.dial(), "old", 2)
	r.restart()
	defer disk.logFails.Store(false)
	c := r.dial()
	disk.logFails.Store(true)
	request := c.start(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: id, AwaitMs: protocol.MaxWaitMs})
	c.wantParked(request)
	disk.logFails.Store(false)
	for range 12 {
		r.advance(time.Second)
		c.wantParked(request)
	}
	disk.logFails.Store(true)
	c.createTopic("wakes-all-waits", 1)
	r.advance(time.Second)
	c.wantParked(request)
}

func TestAWaitFindsTheResultOfAJobThatEndsAndIsDeletedDuringItsSearch(t *testing.T) {
	t.Parallel()
	for name, topic := range map[string]string{"with a topic": "jobs", "without a topic": ""} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Age = 64<<10, time.Second })
			c, s, ids, held := r.leasedJobs(1)
			r.fill(c, "old", 4)
			r.review(c, s) // only a scan can find the job's copy

			busy := make(chan struct{})
			allowScan := sync.OnceFunc(func() { close(busy) })
			defer allowScan()
			r.e.node.ScanWorkers.Add(nil, func() { <-busy })
			request := c.start(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: ids[0], Topic: topic})
			r.until("the wait needs a scan", func() bool { return r.e.node.ScanWorkers.Pending() == 2 })

			copyEnd := r.e.Log().Appended()
			r.fill(c, "old", 4)
			c.finishWith(s, held[0], "the answer")
			if r.review(c, s); r.e.Log().First() < copyEnd {
				t.Fatal("the job's copy was not deleted")
			}
			allowScan()

			var a protocol.WaitAnswer
			if err := a.Decode(c.wait(request).body); err != nil || a.Ending != protocol.EndingDone || string(a.Result) != "the answer" {
				t.Errorf("the wait gets %+v, want the job's result: %v", a, err)
			}
		})
	}
}

func TestARelayIsRuledOutUnlessItIsConnectedOrMayReturn(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(*Options) {})
	wantRelay := func(want bool, when string) {
		t.Helper()
		var a protocol.ShowOutboxAnswer
		c := r.greeted()
		defer c.close()
		c.ok(protocol.OpShowOutbox, 0, nil, &a)
		if a.MayHaveRelay != want {
			t.Errorf("%s, the answer is %+v", when, a)
		}
	}
	r.dial().createTopic("t", 1)
	wantRelay(false, "in a new installation")

	relay := r.dial()
	for range 2 { // as with the feature SUPERSEDE
		relay.ok(protocol.OpHello, 0, &protocol.HelloRequest{
			MinVersion: 1, MaxVersion: 1, ClientInfo: "leasemq outbox relay by shop at web-1, process 7",
		}, nil)
	}
	r.clock.add(time.Hour)
	wantRelay(true, "with an idle relay")
	relay.close()
	r.clock.add(9 * time.Minute)
	wantRelay(true, "while the relay restarts")
	r.clock.add(time.Minute)
	wantRelay(false, "ten minutes after the relay's end")

	r.restart()
	r.clock.add(14 * time.Second)
	wantRelay(true, "soon after the broker's restart")
	r.clock.add(time.Second)
	wantRelay(false, "after no relay has returned")
}
