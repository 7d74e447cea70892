package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func failRequest(session uint64, receipt []byte, reason, traceback string) *protocol.FailRequest {
	return &protocol.FailRequest{
		ChangeInvisibleRequest: protocol.ChangeInvisibleRequest{Session: session, Entries: []protocol.ChangeEntry{
			{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseFailed, Reason: reason},
		}},
		Tracebacks: []string{traceback},
	}
}

// failTraced pops one message, and fails it with a traceback.
func (c *conn) failTraced(session uint64, topic, reason, traceback string) {
	c.r.t.Helper()
	p := c.pop(popRequest(session, topic, 1))
	var a protocol.ChangeInvisibleAnswer
	c.ok(protocol.OpFail, 0, failRequest(session, p.Rows[0].Receipt, reason, traceback), &a)
	if a.Results[0].Status != protocol.OK {
		c.r.t.Fatalf("FAIL: %+v", a.Results[0])
	}
}

func (r *rig) dialWithFeatures() *conn {
	c := r.dial()
	c.hello(protocol.Features)
	return c
}

// wantCounts checks the attempts and failures of a message in its only group. -1 means that they must be unknown.
func (c *conn) wantCounts(when string, sent protocol.SendResult, attempts, failures int) {
	c.r.t.Helper()
	a := c.find(&protocol.FindMessageRequest{MessageID: sent.MessageID})
	gotAttempts, gotFailures := int(a.Groups[0].Attempt), int(a.Groups[0].Failures)
	if !a.Counted[0] && gotAttempts+gotFailures == 0 {
		gotAttempts, gotFailures = -1, -1
	}
	if gotAttempts != attempts || gotFailures != failures {
		c.r.t.Errorf("%s: %d attempts and %d failures, want %d and %d", when, gotAttempts, gotFailures, attempts, failures)
	}
}

func TestFinishedJobsKeepTheirHistory(t *testing.T) {
	r := newRig(t, nil)
	c := r.dialWithFeatures()
	session := c.limited("g", protocol.GroupRules{})
	ackNext := func() {
		p := c.pop(popRequest(session, "jobs", 1))
		c.ack(session, receipts(&p)...)
	}
	third := c.sendBodies("jobs", "done at its third attempt")[0]
	c.failTraced(session, "jobs", "one", "traceback 1")
	c.failTraced(session, "jobs", "two", "traceback 2")
	ackNext()
	first := c.sendBodies("jobs", "done at its first attempt")[0]
	ackNext()
	stopped := c.sendBodies("jobs", "cancelled after a failure")[0]
	c.failOnce(session, "jobs", "three")
	unstarted := c.sendBodies("jobs", "cancelled before it started")[0]
	for _, sent := range []protocol.SendResult{stopped, unstarted} {
		c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{Group: "g", MessageID: sent.MessageID}, nil)
	}

	check := func(when string) {
		t.Helper()
		c.wantCounts(when, third, 3, 2)
		c.wantCounts(when, first, 1, 0)
		c.wantCounts(when, stopped, 1, 1)
		c.wantCounts(when, unstarted, 0, 0)
		a := c.attempts("g", "jobs", third)
		if len(a.Attempts) != 2 || a.Attempts[0].Error != "two" || a.Traceback != "traceback 2" {
			t.Errorf("%s: the history is %+v", when, a)
		}
	}
	check("at once")
	r.restart()
	c = r.dialWithFeatures()
	check("after a replay")
	r.take()
	r.restart()
	c = r.dialWithFeatures()
	check("after loading a snapshot")

	// The next ack after a day discards the tombstone. The job must not look like one that succeeded at once.
	r.advance(25 * time.Hour)
	session = c.register("g", "later").Session
	fresh := c.sendBodies("jobs", "done a day later")[0]
	ackNext()
	c.wantCounts("a day later", third, -1, -1)
	c.wantCounts("a day later", fresh, 1, 0)
	if a := c.attempts("g", "jobs", third); len(a.Attempts) > 0 {
		t.Errorf("a day later: the history is %+v", a)
	}
}

func TestTracebackIsThatOfTheLastFailure(t *testing.T) {
	r := newRig(t, nil)
	c := r.dialWithFeatures()
	sent := c.sendBodies("jobs", "x")[0]
	session := c.limited("g", protocol.GroupRules{})
	want := func(when, traceback string) {
		t.Helper()
		if got := c.attempts("g", "jobs", sent).Traceback; got != traceback {
			t.Errorf("%s: the traceback is %q, want %q", when, got, traceback)
		}
	}
	c.failTraced(session, "jobs", "error", "line 7")
	want("after a failure", "line 7")
	if got := r.dial().attempts("g", "jobs", sent); got.Traceback != "" || len(got.Attempts) != 1 {
		t.Errorf("a client without the feature gets %+v", got)
	}

	c.pop(popRequest(session, "jobs", 1))
	session = c.register("g", "host-g").Session
	if got := c.attempts("g", "jobs", sent).Attempts; len(got) != 2 || got[0].End != protocol.AttemptLost {
		t.Fatalf("the attempts are %+v", got)
	}
	want("after a lost session", "line 7")

	r.advance(2 * time.Second)
	c.failOnce(session, "jobs", "another error")
	want("after a failure without a traceback", "")
}

func TestEachMessageOfAFailKeepsItsTraceback(t *testing.T) {
	r := newRig(t, nil)
	c := r.dialWithFeatures()
	session := c.limited("g", protocol.GroupRules{})
	request, sent := &protocol.FailRequest{}, []protocol.SendResult{}
	for i := range protocol.MaxFailEntries {
		sent = append(sent, c.sendBodies("jobs", "x")[0])
		traceback := strings.Repeat(string(rune('a'+i/2)), protocol.MaxTracebackBytes)
		one := failRequest(session, c.pop(popRequest(session, "jobs", 1)).Rows[0].Receipt, "error", traceback)
		request.Session, request.Entries = session, append(request.Entries, one.Entries...)
		request.Tracebacks = append(request.Tracebacks, traceback)
	}
	short := &protocol.FailRequest{ChangeInvisibleRequest: request.ChangeInvisibleRequest, Tracebacks: []string{"x"}}
	if status, _ := c.refusal(protocol.OpFail, short); status != protocol.Invalid {
		t.Errorf("too few tracebacks: %s", status)
	}
	for range 2 { // a repetition changes nothing
		c.ok(protocol.OpFail, 0, request, nil)
	}
	for i := range sent {
		if a := c.attempts("g", "jobs", sent[i]); len(a.Attempts) != 1 || a.Traceback != request.Tracebacks[i] {
			t.Errorf("message %d has %d attempts and the traceback %.8q", i, len(a.Attempts), a.Traceback)
		}
	}
}

func TestTracebackOfADeadLetterOutlivesTheLog(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dialWithFeatures()
	sent := c.sendBodies("jobs", "x")[0]
	session := c.limited("g", protocol.GroupRules{MaxFailures: 2, HoldMs: protocol.MinHoldMs})
	traceback := strings.Repeat("x", protocol.MaxTracebackBytes)
	c.failTraced(session, "jobs", "one", "older")
	c.failTraced(session, "jobs", "two", traceback)
	failedBelow := r.e.Log().Appended()
	for range 3 {
		r.fillAndRetire(3)
	}
	if r.e.Log().First() < failedBelow {
		t.Fatal("retention has not deleted the records of the attempts")
	}
	r.restart()
	if a := r.dialWithFeatures().attempts("g", "jobs", sent); len(a.Attempts) != 2 || a.Traceback != traceback {
		t.Errorf("%d attempts, and a traceback of %d bytes", len(a.Attempts), len(a.Traceback))
	}
}

func TestNearlyFullDiskStoresAFailureWithoutItsTraceback(t *testing.T) {
	const segment = 1 << 20
	r, disk := onHalfFullDisk(t, noReserve{mmaplog.OS}, segment)
	c := r.dialWithFeatures()
	sent := c.sendBodies("jobs", "x")[0]
	session := c.limited("g", protocol.GroupRules{})
	disk.free.Store(50 * segment)
	r.e.Clean()
	c.failTraced(session, "jobs", "error", "line 7")
	if a := c.attempts("g", "jobs", sent); len(a.Attempts) != 1 || a.Traceback != "" {
		t.Errorf("the history is %+v", a)
	}
}

// A cluster writes the previous format until all of its nodes are upgraded.
func TestOlderFormatGetsNoTracebacksAndNoFalseCounts(t *testing.T) {
	r, _ := oldLogOnAFullDisk(t, 7)
	c := r.dialWithFeatures()
	sent := c.sendBodies("jobs", "x")[0]
	session := c.limited("g", protocol.GroupRules{})
	c.failTraced(session, "jobs", "error", "line 7")
	p := c.pop(popRequest(session, "jobs", 1))
	c.ack(session, receipts(&p)...)
	if a := c.attempts("g", "jobs", sent); len(a.Attempts) != 1 || a.Traceback != "" {
		t.Errorf("the history is %+v", a)
	}
	c.wantCounts("before a snapshot", sent, 2, 1)
	r.commit()
	r.take()
	checkFormats(t, r.o.Dir)
	r.restart()
	r.dialWithFeatures().wantCounts("after loading the snapshot", sent, -1, -1)
}

func TestErrorsFromDifferentLinesAreDifferentKinds(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	session := c.limited("g", protocol.GroupRules{MaxFailures: 1})
	kinds := map[uint64]int{}
	for _, reason := range []string{
		"KeyError: 'email' [at app.py:12]", "KeyError: 'name' [at app.py:12]", "KeyError: 'amount' [at app.py:15]",
	} {
		c.sendBodies("jobs", "x")
		c.failOnce(session, "jobs", reason)
	}
	for _, d := range c.dead(protocol.ListDeadRequest{Group: "g"}) {
		kinds[d.Print]++
	}
	if len(kinds) != 2 {
		t.Errorf("the dead letters by fingerprint are %v, want two kinds", kinds)
	}
}

func TestLimitsOfTracebacksAgree(t *testing.T) {
	if codec.MaxTracebackBytes != protocol.MaxTracebackBytes {
		t.Errorf("the log stores %d bytes, and the protocol carries %d", codec.MaxTracebackBytes, protocol.MaxTracebackBytes)
	}
}

// writeTracebacks leaves a dead letter with a traceback, and a job that is done after a failure.
func (r *rig) writeTracebacks(prefix string) {
	c, topic := r.dial(), prefix+"traced"
	session := c.limited(topic, protocol.GroupRules{MaxFailures: 2})
	c.sendBodies(topic, "done")
	c.failTraced(session, topic, "once [at app.py:7]", "app.py, line 7")
	p := c.pop(popRequest(session, topic, 1))
	c.ack(session, receipts(&p)...)
	c.sendBodies(topic, "dead")
	for range 2 {
		c.failTraced(session, topic, "always [at app.py:9]", "app.py, line 9")
	}
	r.commit()
}
