package broker

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// finishWith acks a lease with a result.
func (c *conn) finishWith(session uint64, receipt []byte, result string) protocol.SettleResult {
	c.r.t.Helper()
	var a protocol.AckAnswer
	c.ok(protocol.OpFinish, 0, &protocol.FinishRequest{Session: session, Entries: []protocol.FinishEntry{
		{ResultKind: protocol.ResultStored, Receipt: receipt, Result: []byte(result)},
	}}, &a)
	return a.Results[0]
}

func (c *conn) emit(session uint64, receipt []byte, offset int, data string) protocol.OutputResult {
	c.r.t.Helper()
	var a protocol.OutputAnswer
	c.ok(protocol.OpOutput, 0, &protocol.OutputRequest{Session: session, Entries: []protocol.OutputEntry{
		{Offset: uint32(offset), Receipt: receipt, Data: []byte(data)},
	}}, &a)
	return a.Results[0]
}

// inspectJob returns the state, the result and the output of a job of the topic "jobs".
func (c *conn) inspectJob(id [16]byte) (a protocol.WaitAnswer) {
	c.r.t.Helper()
	c.ok(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: id, Topic: "jobs", Follow: true}, &a)
	return a
}

// wantResult checks that a job is done. A stored result must equal text, and the reason for a lost one must contain it.
func (c *conn) wantResult(id [16]byte, kind protocol.ResultKind, text string) {
	c.r.t.Helper()
	a := c.inspectJob(id)
	matches := string(a.Result) == text || kind == protocol.ResultLost && strings.Contains(string(a.Result), text)
	if a.Ending != protocol.EndingDone || a.ResultKind != kind || !matches {
		c.r.t.Fatalf("ending %d with the result %.80q of kind %d, want %.80q of kind %d", a.Ending, a.Result, a.ResultKind, text, kind)
	}
}

// parkWaits sends n WAITs for a job, and returns their request ids when the broker has parked them.
func (c *conn) parkWaits(id [16]byte, n int, observer *conn) (requests []uint64) {
	c.r.t.Helper()
	want := observer.stats()["waits_parked"] + uint64(n)
	for range n {
		requests = append(requests, c.start(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: id, AwaitMs: protocol.MaxWaitMs}))
	}
	c.r.until("parked waits", func() bool { return observer.stats()["waits_parked"] == want })
	return requests
}

// leasedJobs returns a session that holds n jobs of the topic "jobs".
func (r *rig) leasedJobs(n int) (c *conn, session uint64, ids [][16]byte, held [][]byte) {
	c, session = r.keyed(protocol.GroupRules{InvisibleMs: 3_600_000})
	for _, sent := range c.sendBodies("jobs", slices.Repeat([]string{"x"}, n)...) {
		ids = append(ids, sent.MessageID)
	}
	_, held = c.take(session, n)
	return c, session, ids, held
}

// writeResults leaves a stored and a discarded result, for a mixed directory.
func (r *rig) writeResults(name string) {
	c := r.dial()
	c.send(name, keyed("stored", "stored"), keyed("discarded", "discarded"))
	s := c.register(name, "w").Session
	p := c.pop(popRequest(s, name, 2))
	c.finishWith(s, p.Rows[0].Receipt, "the answer")
	c.finishWith(s, p.Rows[1].Receipt, strings.Repeat("x", protocol.MaxResultBytes+1))
}

func TestResultsSurviveRestartsAndResetsButNotAPurge(t *testing.T) {
	r := newRig(t, nil)
	c, s, ids, held := r.leasedJobs(3)
	c.finishWith(s, held[0], "in the snapshot")
	r.commit()
	r.take()
	c.finishWith(s, held[1], "in the log")
	if got := c.finishWith(s, held[2], strings.Repeat("x", protocol.MaxResultBytes+1)); got.Status != protocol.OK || got.Reason != protocol.ReasonResultLost {
		t.Errorf("a result above the limit: %+v", got)
	}
	r.restart()
	c = r.dial()
	c.wantResult(ids[0], protocol.ResultStored, "in the snapshot")
	c.wantResult(ids[1], protocol.ResultStored, "in the log")
	c.wantResult(ids[2], protocol.ResultLost, "the limit is 262144")

	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToEarliest})
	if a := c.inspectJob(ids[0]); a.State != protocol.JobReady || string(a.Result) != "in the snapshot" {
		t.Errorf("after a reset: %+v", a)
	}
	waiting := c.parkWaits(ids[0], 1, c)[0]
	_, held = c.take(s, 1)
	c.finishWith(s, held[0], "of the second run")
	if a := c.wait(waiting); !bytes.HasSuffix(a.body, []byte("of the second run")) {
		t.Errorf("a wait after a reset: %s, %q", a.Status, a.body)
	}
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToLatest})
	c.wantResult(ids[1], protocol.ResultStored, "in the log")

	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	if a := c.inspectJob(ids[0]); a.ResultKind != protocol.ResultNone || c.stats()["results_kept"] != 0 {
		t.Errorf("after a purge: %+v", a)
	}
}

func TestWaitAppliesANewFilterToJobsThatRanBeforeAReset(t *testing.T) {
	r := newRig(t, nil)
	c, s, ids, held := r.leasedJobs(2)
	withResult, withOutput := ids[0], ids[1]
	c.finishWith(s, held[0], "the answer")
	c.emit(s, held[1], 0, "never acked")
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToEarliest})
	want := func(when string, acked, unacked protocol.Ending) {
		t.Helper()
		if a := c.inspectJob(withResult); a.Ending != acked || string(a.Result) != "the answer" {
			t.Errorf("%s: the job with a result has the ending %d and the result %q, want the ending %d", when, a.Ending, a.Result, acked)
		}
		if a := c.inspectJob(withOutput); a.Ending != unacked {
			t.Errorf("%s: the job with output has the ending %d, want %d", when, a.Ending, unacked)
		}
	}
	waiting := c.parkWaits(withResult, 1, c)[0]

	c.setFilter(false, "new")
	want("ahead of the cursor", protocol.EndingDone, protocol.EndingSkipped)
	r.advance(250 * time.Millisecond)
	if a := c.wait(waiting); !bytes.HasSuffix(a.body, []byte("the answer")) {
		t.Errorf("a parked wait: %s, %q", a.Status, a.body)
	}

	c.send("jobs", codec.Message{Tag: "new"})
	c.take(s, 1)
	want("behind the cursor", protocol.EndingDone, protocol.EndingSkipped)
}

func TestWaitReportsADeliveredJobThatTheFilterAccepts(t *testing.T) {
	c, s := newRig(t, nil).keyed(protocol.GroupRules{})
	jobs := c.send("jobs", codec.Message{Tag: "a"}, codec.Message{Tag: "a"})
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToEarliest})
	c.setFilter(false, "a")
	_, held := c.take(s, 2)
	c.finishWith(s, held[0], "the answer")
	c.emit(s, held[1], 0, "output")
	c.ack(s, held[1])
	c.wantResult(jobs[0].MessageID, protocol.ResultStored, "the answer")
	c.wantResult(jobs[1].MessageID, protocol.ResultNone, "")

	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToEarliest})
	for i, job := range jobs {
		if a := c.inspectJob(job.MessageID); a.State != protocol.JobReady {
			t.Errorf("job %d after a reset: %+v", i, a)
		}
	}
}

func TestWaitReportsAJobAsBlockedOnlyIfItsKeyHoldsItBack(t *testing.T) {
	const ready, blocked, leased, ended = protocol.JobReady, protocol.JobBlocked, protocol.JobLeased, protocol.JobEnded
	var c *conn
	var jobs []protocol.SendResult
	start := func(rules protocol.GroupRules) (session uint64) {
		c, session = newRig(t, nil).keyed(rules)
		jobs = c.send("jobs", slices.Repeat([]codec.Message{{OrderKey: "a"}}, 3)...)
		return session
	}
	want := func(when string, states ...protocol.JobState) {
		t.Helper()
		var got []protocol.JobState
		for _, job := range jobs {
			got = append(got, c.inspectJob(job.MessageID).State)
		}
		if !slices.Equal(got, states) {
			t.Errorf("%s: the states are %d, want %d", when, got, states)
		}
	}

	s := start(protocol.GroupRules{Ordered: true})
	_, held := c.take(s, 2)
	want("an ordered key is leased", leased, blocked, blocked)
	c.ack(s, held...)
	want("an ordered key is free", ended, ready, blocked)

	s = start(protocol.GroupRules{Fair: true})
	c.take(s, 1)
	want("a fair key has no limit", leased, ready, ready)
	c.ok(protocol.OpSetKeyLimit, 0, &protocol.SetKeyLimitRequest{PerSecond: protocol.UnlimitedPerKey, Group: "g", Key: "a"}, nil)
	want("a fair key is paused", leased, blocked, blocked)
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s}, nil)
	c.r.advance(time.Second)
	want("a job has returned to its paused key", blocked, blocked, blocked)
}

func TestAResultOutlivesItsMessageUntilItsOwnSegmentGoes(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Age = 64<<10, time.Second })
	c, s, ids, held := r.leasedJobs(1)
	fill := func() {
		for range 6 {
			c.sendBodies("filler", slices.Repeat([]string{strings.Repeat("x", 2000)}, 25)...)
			r.commit()
			c.drainAll(s, "filler")
		}
		r.review(c, s)
	}
	fill()
	c.finishWith(s, held[0], "late")
	c.wantResult(ids[0], protocol.ResultStored, "late")
	fill()
	c.wantResult(ids[0], protocol.ResultLost, "retention has deleted")
}

func TestAFullDiskCostsTheResultButNotTheAck(t *testing.T) {
	const segment = 1 << 20
	r, disk := onHalfFullDisk(t, noReserve{mmaplog.OS}, segment)
	c, s, ids, held := r.leasedJobs(2)
	disk.free.Store(50 * segment) // above the watermark
	r.e.Clean()
	c.finishWith(s, held[0], "the answer")
	c.wantResult(ids[0], protocol.ResultStored, "the answer")

	disk.free.Store(segment) // enough for grants and acks, which even a record of the loss must not use up
	r.e.Clean()
	if got := c.finishWith(s, held[1], "the answer"); got.Status != protocol.OK || got.Reason != protocol.ReasonResultLost {
		t.Fatalf("on a full disk: %+v", got)
	}
	c.wantResult(ids[1], protocol.ResultLost, "no disk space for results")
	if stats := c.stats(); stats["results_discarded"] != 1 || stats["results_kept"] != 1 {
		t.Errorf("%d results were discarded, and %d have a record", stats["results_discarded"], stats["results_kept"])
	}
}

func TestResultsDoNotUseUpAFullDisk(t *testing.T) {
	_, c, s, held := onFullDisk(t, 250, 1)
	for _, receipt := range held {
		if got := c.finishWith(s, receipt, strings.Repeat("x", 10_000)); got.Status != protocol.OK {
			t.Fatalf("ack: %s", got.Status)
		}
	}
}

func TestWaitNeedsTheRightToLookAtTopicAndGroup(t *testing.T) {
	r, root := rigWithWorker(t)
	id := root.sendBodies("jobs", "x")[0].MessageID
	s := root.register("g", "a").Session
	_, held := root.take(s, 1)
	root.addUser("web")
	web := r.as("web")
	for _, rights := range [][]string{{"send topic:jobs"}, {"look topic:jobs"}, {"look group:g"}} {
		root.setRights("web", rights...)
		status, why := web.refusal(protocol.OpWait, &protocol.WaitRequest{MessageID: id})
		if status != protocol.NotAllowed || !strings.Contains(why.Message, `"look"`) || strings.Contains(why.Message, "jobs") {
			t.Errorf("with %q: %s, %s", rights, status, why.Message)
		}
	}

	for _, end := range []func(){
		func() { r.advance(250 * time.Millisecond) },
		func() { root.finishWith(s, held[0], "secret") }, // before the next tick
	} {
		root.setRights("web", "look topic:jobs", "look group:g")
		waiting := web.parkWaits(id, 1, root)[0]
		root.setRights("web", "look topic:jobs")
		end()
		if got := web.wait(waiting).Status; got != protocol.NotAllowed {
			t.Errorf("after the right was revoked: %s", got)
		}
	}
}

func TestWaitsAreBoundedAndEndWithTheirTimeOrConnection(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Verify = false })
	c, _, ids, _ := r.leasedJobs(1)
	web := r.dial()
	web.parkWaits(ids[0], protocol.MaxWaits, c)
	if status, _ := web.refusal(protocol.OpWait, &protocol.WaitRequest{MessageID: ids[0]}); status != protocol.LimitExceeded {
		t.Errorf("one wait too many: %s", status)
	}
	r.loop.Close(web)
	if n := c.stats()["waits_parked"]; n != 0 {
		t.Errorf("a closed connection has %d waits", n)
	}

	waiting := c.parkWaits(ids[0], 1, c)[0]
	r.advance(protocol.MaxWaitMs * time.Millisecond)
	if a := c.wait(waiting); a.Status != protocol.OK || protocol.JobState(a.body[0]) == protocol.JobEnded {
		t.Errorf("after the await time: %s, %q", a.Status, a.body)
	}
	waiting = c.parkWaits(ids[0], 1, c)[0]
	r.loop.Drain()
	if got := c.wait(waiting).Status; got != protocol.Draining {
		t.Errorf("in a shutdown: %s", got)
	}
}

func TestAReaderThatNeverReadsGetsFewResults(t *testing.T) {
	r := newRig(t, nil)
	c, s, ids, held := r.leasedJobs(1)
	silent, result := r.dial(), strings.Repeat("x", protocol.MaxResultBytes)
	waiting := silent.parkWaits(ids[0], 100, c)
	if got := c.finishWith(s, held[0], result); got.Status != protocol.OK {
		t.Fatal(got.Status)
	}
	r.until("the end of the workers' jobs", func() bool { return r.loop.Pending() == 0 })
	if unread := len(silent.out) + silent.kept; unread > 5<<20 {
		t.Errorf("%d bytes wait for a client that does not read", unread)
	}
	c.wantResult(ids[0], protocol.ResultStored, result)
	for _, id := range waiting { // it starts to read
		if a := silent.wait(id); len(a.body) < len(result) {
			t.Fatalf("%s with %d bytes", a.Status, len(a.body))
		}
	}
}

func TestOutputHasNoGapsAndStaysWithinItsLimits(t *testing.T) {
	r := newRig(t, func(o *Options) { o.Limits.OutputBytes = 1 << 20 })
	c, s, ids, held := r.leasedJobs(3)
	for _, x := range []struct {
		offset int
		data   string
		want   protocol.OutputResult
	}{
		{0, "one ", protocol.OutputResult{Length: 4}},
		{0, "one two ", protocol.OutputResult{Length: 8}},
		{4, "two ", protocol.OutputResult{Length: 8}},
		{9, "gap", protocol.OutputResult{Length: 8}},
		{8, strings.Repeat("x", protocol.MaxOutputBytes), protocol.OutputResult{Status: protocol.TooLarge, Length: 8}},
	} {
		if got := c.emit(s, held[0], x.offset, x.data); got != x.want {
			t.Errorf("%.10q at %d: %+v", x.data, x.offset, got)
		}
	}
	if a := c.inspectJob(ids[0]); string(a.Output) != "one two " {
		t.Errorf("the output is %q", a.Output)
	}

	large := strings.Repeat("x", 600<<10)
	c.emit(s, held[1], 0, large)
	if got := c.emit(s, held[2], 0, large); got.Status != protocol.LimitExceeded || c.stats()["output_refused"] != 2 {
		t.Errorf("above the broker's limit: %+v", got)
	}
	c.ack(s, held[1])
	r.advance(3 * time.Second)
	if got := c.emit(s, held[2], 0, large); got.Status != protocol.OK {
		t.Errorf("the output of an ended attempt has not made room: %+v", got)
	}

	r.restart()
	if got := r.dial().emit(s, held[0], 8, "three"); got != (protocol.OutputResult{}) {
		t.Errorf("after a restart: %+v", got)
	}
}
