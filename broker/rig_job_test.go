package broker

import (
	"slices"
	"strings"
	"testing"
	"time"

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

// startWaitDuringOutage starts a wait, and lets it repeat its failed read once per second.
func (c *conn) startWaitDuringOutage(r *protocol.WaitRequest, seconds int) (request uint64) {
	request = c.start(protocol.OpWait, 0, r)
	c.wantParked(request)
	for range seconds {
		c.r.advance(time.Second)
		c.wantParked(request)
	}
	return request
}

// wantParked fails if the only wait of the broker is answered instead of being parked.
func (c *conn) wantParked(request uint64) {
	c.r.t.Helper()
	c.r.until("the wait is parked", func() bool {
		if a, answered := c.peekAnswer(request); answered {
			c.r.t.Fatalf("the wait gets %s", a.Status)
		}
		return c.stats()["waits_parked"] == 1
	})
}

func (c *conn) wantWaitFinds(request uint64, id [16]byte) {
	c.r.t.Helper()
	var a protocol.WaitAnswer
	if got := c.wait(request); got.Status != protocol.OK || a.Decode(got.body) != nil || a.MessageID != id {
		c.r.t.Errorf("the wait gets %s, %+v", got.Status, a)
	}
}

func (c *conn) step(session uint64, receipt []byte, entries ...protocol.StepEntry) (a protocol.StepAnswer) {
	c.ok(protocol.OpStep, 0, &protocol.StepRequest{Session: session, Receipt: receipt, Entries: entries}, &a)
	return a
}

// fanOut returns the entries that send and await a child for each key.
func fanOut(t testing.TB, topic string, keys ...string) []protocol.StepEntry {
	entries := []protocol.StepEntry{{Op: protocol.BeginGather, Name: "g"}}
	for _, key := range keys {
		entries = append(entries, protocol.StepEntry{Op: protocol.AddChild, Name: "g", Key: key, Topic: topic, Data: encoded(t, key)})
	}
	return append(entries, protocol.StepEntry{Op: protocol.AwaitChildren, Name: "g"})
}

func save(name, value string) protocol.StepEntry {
	return protocol.StepEntry{Op: protocol.SaveValue, Name: name, Data: []byte(value)}
}

// outcome sends a request, and names its result. isRight tells whether an answer with the status OK has the job.
func (c *conn) outcome(code protocol.Opcode, body protocol.Body, into decoder, isRight func() bool) string {
	a := c.call(code, 0, body)
	var why protocol.ErrorBody
	if a.Status != protocol.OK {
		into = &why
	}
	switch err := into.Decode(a.body); {
	case err != nil:
		return err.Error()
	case a.Status == protocol.OK && isRight():
		return "read"
	case a.Status == protocol.OK:
		return "absent"
	case a.Status != protocol.Unreadable:
		return a.Status.String()
	case why.Reason == protocol.ReasonTemporary:
		return "later"
	}
	return "lost"
}

func (c *conn) stepOutcome() string {
	var a protocol.ListStepsAnswer
	outcome := c.outcome(protocol.OpListSteps, &protocol.ListStepsRequest{Group: "g", Topic: "jobs", MaxValueBytes: 100}, &a, func() bool {
		return len(a.Rows) == 1 && string(a.Rows[0].Value) == secondJob
	})
	if len(a.Rows) == 1 && a.Rows[0].State == protocol.StepLost {
		return "lost"
	}
	return outcome
}

func (c *conn) findOutcome(r *protocol.FindMessageRequest) string {
	var a protocol.FindMessageAnswer
	return c.outcome(protocol.OpFindMessage, r, &a, func() bool { return a.State == protocol.MessageQueued && a.Offset == 1 })
}

func (c *conn) deadOutcome(bodies bool) string {
	var a protocol.ListDeadAnswer
	return c.outcome(protocol.OpListDead, &protocol.ListDeadRequest{Group: "g", Max: 3, Bodies: bodies}, &a, func() bool {
		return len(a.Rows) == 3 && a.Rows[1].Key == "key" && bodies == (len(a.Rows[1].Record) > 0)
	})
}
