package broker

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestFinishedJobsKeepTheirHistory(t *testing.T) {
	t.Parallel()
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
	r, disk := onHalfFullDisk(t, noReserve{unsyncedFS{mmaplog.OS}}, segment)
	c := r.dialWithFeatures()
	sent := c.sendBodies("jobs", "x")[0]
	session := c.limited("g", protocol.GroupRules{})
	disk.free.Store(50 * segment)
	r.clean()
	c.failTraced(session, "jobs", "error", "line 7")
	if a := c.attempts("g", "jobs", sent); len(a.Attempts) != 1 || a.Traceback != "" {
		t.Errorf("the history is %+v", a)
	}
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

// TestAttemptsAreToldWhenTheyAreStored: what a worker reads of a message may be newer than the request. The answer
// waits until that is on the disk, too.
func TestAttemptsAreToldWhenTheyAreStored(t *testing.T) {
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.Fsync = disk, mmaplog.SyncAlways })
	c := r.dial()
	sent := c.sendBodies("jobs", "x")[0]
	session := c.limited("g", protocol.GroupRules{})
	p := c.pop(popRequest(session, "jobs", 1))
	r.commit()
	busy := make(chan struct{})
	r.e.node.PeekWorkers.Add(nil, func() { <-busy })
	show := c.start(protocol.OpShowAttempts, 0, &protocol.ShowAttemptsRequest{Group: "g", Topic: "jobs", Queue: sent.Queue, Offset: sent.Offset})
	disk.hold.Lock()
	failed := c.start(protocol.OpChangeInvisible, 0, &protocol.ChangeInvisibleRequest{Session: session, Entries: []protocol.ChangeEntry{
		{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed, Reason: "no money"},
	}})
	close(busy)
	r.until("the end of the worker", func() bool { return r.e.node.PeekWorkers.Pending() == 0 })
	r.loop.Wake()
	if a, ok := c.peekAnswer(show); ok {
		t.Errorf("an attempt is told that is not on the disk: %x", a.body)
	}
	disk.hold.Unlock()
	if a := c.wait(failed); a.Status != protocol.OK {
		t.Error(a.Status)
	}
	var a protocol.ShowAttemptsAnswer
	if err := a.Decode(c.wait(show).body); err != nil || len(a.Attempts) != 1 || a.Attempts[0].Error != "no money" {
		t.Errorf("%+v, %v", a, err)
	}
}

// TestCheckpointOfAChangeSurvivesWithIt: a crash may take the end of what a CHANGE_INVISIBLE has written. Its
// repetition leaves the checkpoint all the same.
func TestCheckpointOfAChangeSurvivesWithIt(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "x")
	session := c.limited("g", protocol.GroupRules{})
	p := c.pop(popRequest(session, "jobs", 1))
	r.commit()
	before := r.e.Log().Appended()
	change := protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed, Checkpoint: []byte("page 7")}
	c.change(session, change)
	r.commit()
	h, err := r.e.Log().ReadHeader(before)
	if err != nil {
		t.Fatal(err)
	}
	r.e.Abort()
	r.cut(before + uint64(codec.Padded(int(h.Length)))) // behind the first record
	r.open()
	c = r.dial()
	if res := c.change(session, change); res[0].Status != protocol.OK {
		t.Fatalf("%+v", res[0])
	}
	if p = c.pop(popRequest(session, "jobs", 1)); len(p.Rows) != 1 || string(p.Rows[0].Checkpoint) != "page 7" {
		t.Errorf("%+v", p.Rows)
	}
}

// TestCheckpoint: what a holder leaves comes with the message to the next one, and changes nothing of the lease.
func TestCheckpoint(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	sent := c.sendBodies("jobs", "x")[0]
	session := c.limited("g", protocol.GroupRules{})
	p := c.pop(popRequest(session, "jobs", 1))
	receipt := bytes.Clone(p.Rows[0].Receipt)
	save := func(data string) protocol.SettleResult {
		var a protocol.AckAnswer
		c.ok(protocol.OpCheckpoint, 0, &protocol.CheckpointRequest{Session: session, Receipt: receipt, Data: []byte(data)}, &a)
		return a.Results[0]
	}
	save("page 1")
	if res := save("page 2"); res.Status != protocol.OK {
		t.Fatalf("%+v", res)
	}
	if a := c.attempts("g", "jobs", sent); string(a.Checkpoint) != "page 2" || len(a.Attempts) != 0 {
		t.Errorf("%+v", a)
	}
	if res := c.change(session, protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, Cause: protocol.CauseFailed}); res[0].Status != protocol.OK {
		t.Fatalf("%+v", res[0])
	}
	if res := save("page 3"); res.Status != protocol.Stale {
		t.Errorf("without a lease: %+v", res)
	}
	r.restart()
	c = r.dial()
	session = c.register("g", "h").Session
	p = c.pop(popRequest(session, "jobs", 1))
	if string(p.Rows[0].Checkpoint) != "page 2" || c.bodyOf(&p, 0) != "x" {
		t.Fatalf("%+v", p.Rows)
	}
	c.change(session, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed, Checkpoint: []byte("page 4")})
	if p = c.pop(popRequest(session, "jobs", 1)); string(p.Rows[0].Checkpoint) != "page 4" {
		t.Errorf("with a failure: %q", p.Rows[0].Checkpoint)
	}
	if c.ack(session, p.Rows[0].Receipt); len(c.attempts("g", "jobs", sent).Checkpoint) != 0 {
		t.Error("a settled message has a checkpoint")
	}
}

func TestACheckpointIsSavedForAGrantLostInACrash(t *testing.T) {
	// begin pops two jobs, crashes the broker without the grant, and saves a checkpoint with the second job.
	begin := func(t *testing.T) (r *rig, session uint64, receipt []byte) {
		r = newRig(t, nil)
		c, session := r.keyed(protocol.GroupRules{})
		c.takes(session, 1)
		c.sendBodies("jobs", "first", "second")
		r.commit()
		beforeGrant := r.e.Log().Appended()
		receipt = c.takes(session, 2, "first", "second")[1]
		r.commit()
		r.e.Abort()
		(&randomHistory{rig: r}).cut(beforeGrant)
		r.open()

		var saved protocol.AckAnswer
		request := protocol.CheckpointRequest{Session: session, Receipt: receipt, Data: []byte("page 7")}
		r.dial().ok(protocol.OpCheckpoint, 0, &request, &saved)
		if res := saved.Results[0]; res.Status != protocol.OK {
			t.Fatalf("checkpoint: %s %s", res.Status, res.Reason)
		}
		r.restart()
		return r, session, receipt
	}
	wantCheckpoint := func(r *rig) {
		r.t.Helper()
		c := r.dial()
		p := c.pop(popRequest(c.register("g", "a").Session, "jobs", 10))
		got := map[string]string{}
		for i := range p.Rows {
			got[c.bodyOf(&p, i)] = string(p.Rows[i].Checkpoint)
		}
		if len(got) != 2 || got["first"] != "" || got["second"] != "page 7" {
			r.t.Errorf("the next worker gets the checkpoints %q", got)
		}
	}

	t.Run("the next worker gets it", func(t *testing.T) {
		r, _, _ := begin(t)
		r.take()
		r.restart()
		wantCheckpoint(r)
	})
	t.Run("the holder can still renew", func(t *testing.T) {
		r, session, receipt := begin(t)
		renewal := protocol.ChangeEntry{Receipt: receipt, Ordinal: 1, InvisibleMs: 60_000}
		if res := r.dial().change(session, renewal)[0]; res.Status != protocol.OK {
			t.Fatalf("renewal: %s %s", res.Status, res.Reason)
		}
		wantCheckpoint(r)
	})
	t.Run("the holder can still ack", func(t *testing.T) {
		r, session, receipt := begin(t)
		c := r.dial()
		if res := c.ack(session, receipt)[0]; res.Status != protocol.OK {
			t.Fatalf("ack: %s %s", res.Status, res.Reason)
		}
		c.takes(session, 10, "first")
	})
}

// TestProgress: whoever looks at a lease sees the newest note of its holder and its age, and of nobody else.
func TestProgress(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.hello(protocol.Features)
	sent := c.sendBodies("jobs", "x")[0]
	r.commit()
	s, other := c.register("g", "s").Session, c.register("g", "other").Session
	token := c.pop(popRequest(s, "jobs", 1)).Rows[0].Token
	shown := func(text string, agoMs uint64) {
		t.Helper()
		row := c.leases(protocol.ListLeasesRequest{Group: "g", Max: 1})[0]
		var found protocol.FindMessageAnswer
		c.ok(protocol.OpFindMessage, 0, &protocol.FindMessageRequest{MessageID: sent.MessageID}, &found)
		if row.Progress != text || row.ProgressMs != agoMs || found.Groups[0].Progress != text || found.Groups[0].ProgressMs != agoMs {
			t.Errorf("%q, %d ms ago; %q, %d ms ago; want %q, %d", row.Progress, row.ProgressMs, found.Groups[0].Progress, found.Groups[0].ProgressMs, text, agoMs)
		}
	}
	at := protocol.ProgressNote{Token: token, Queue: sent.Queue, Offset: sent.Offset}
	with := func(text string, agoMs uint32) protocol.ProgressNote {
		x := at
		x.Text, x.AgoMs = text, agoMs
		return x
	}
	shown("", 0)
	c.note(s, with("page 1", 300))
	r.advance(2 * time.Second)
	shown("page 1", 2300)
	c.note(s, with("page 2", 0))
	shown("page 2", 1)
	c.note(other, with("nonsense", 0))
	shown("page 2", 1)

	r.advance(time.Second)
	c.ok(protocol.OpChangeLease, 0, &protocol.ChangeLeaseRequest{Group: "g", Topic: "jobs", Queue: sent.Queue, Offset: sent.Offset}, nil)
	if got := c.pop(popRequest(other, "jobs", 1)); len(got.Rows) != 1 {
		t.Fatalf("%+v", got)
	}
	shown("", 0) // the next holder has said nothing yet

	for want, request := range map[protocol.Status]*protocol.ProgressRequest{
		protocol.SessionNotFound: {Session: 1, Notes: []protocol.ProgressNote{at}}, protocol.Invalid: {Session: s},
	} {
		if got, _ := c.refusal(protocol.OpProgress, request); got != want {
			t.Errorf("%+v: %s", request, got)
		}
	}
}
