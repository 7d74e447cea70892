package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

func (c *conn) hello(features uint64) {
	c.r.t.Helper()
	c.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: protocol.Version, MaxVersion: protocol.Version, Features: features}, nil)
}

// TestCancel: what waits never runs, who holds it is told, and the answer tells the truth about each group.
func TestCancel(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.hello(protocol.Features)
	sent := c.sendBodies("jobs", "x")[0]
	r.commit()
	runs, waits, done := c.register("runs", "w").Session, c.register("waits", "w").Session, c.register("done", "w").Session
	p := c.pop(popRequest(runs, "jobs", 1))
	receipt := p.Rows[0].Receipt
	c.failOnce(waits, "jobs", "")
	acked := c.pop(popRequest(done, "jobs", 1))
	c.ack(done, acked.Rows[0].Receipt)
	cancel := func(group string) (a protocol.CancelAnswer) {
		t.Helper()
		c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{Group: group, MessageID: sent.MessageID}, &a)
		return a
	}
	if a := cancel("runs"); a.Topic != "jobs" || len(a.Groups) != 1 || a.Groups[0] != (protocol.CancelledIn{Group: "runs", Was: protocol.GroupRunning, Cancelled: true}) {
		t.Errorf("%+v", a)
	}
	r.commit()
	c.read()
	var push protocol.Cancelled
	if len(c.pushes) != 1 || c.pushes[0].Opcode != protocol.OpCancelled || push.Decode(c.pushes[0].body) != nil ||
		push != (protocol.Cancelled{Session: runs, Token: p.Rows[0].Token, Queue: sent.Queue, Offset: sent.Offset, Topic: "jobs"}) {
		t.Errorf("%+v: %+v", c.pushes, push)
	}
	if res := c.ack(runs, receipt); res[0].Status != protocol.AlreadySettled {
		t.Errorf("an ack of what was cancelled: %+v", res[0])
	}
	want := map[string]protocol.CancelledIn{
		"runs":  {Group: "runs", Was: protocol.GroupDropped},
		"waits": {Group: "waits", Was: protocol.GroupWaiting, Cancelled: true},
		"done":  {Group: "done", Was: protocol.GroupSettled},
	}
	for _, g := range cancel("").Groups {
		if g != want[g.Group] {
			t.Errorf("%+v, want %+v", g, want[g.Group])
		}
		delete(want, g.Group)
	}
	if len(want) > 0 {
		t.Errorf("missing: %v", want)
	}
	r.restart()
	c = r.dial()
	r.advance(time.Minute)
	for _, group := range []string{"runs", "waits", "done"} {
		if p := c.pop(popRequest(c.register(group, "later").Session, "jobs", 1)); len(p.Rows) != 0 {
			t.Errorf("%s gets it", group)
		}
	}
}

// TestCancelBeforeAnyPopComesToIt: the message is ahead of the group's position, and those around it come.
func TestCancelBeforeAnyPopComesToIt(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	session := c.register("g", "w").Session
	c.pop(popRequest(session, "jobs", 1))
	sent := c.sendBodies("jobs", "a", "b", "c")
	r.commit()
	var a protocol.CancelAnswer
	for range 2 {
		c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: sent[1].MessageID}, &a)
	}
	if len(a.Groups) != 1 || a.Groups[0].Cancelled {
		t.Errorf("the second time: %+v", a)
	}
	p := c.pop(popRequest(session, "jobs", 10))
	if len(p.Rows) != 2 || c.bodyOf(&p, 0) != "a" || c.bodyOf(&p, 1) != "c" {
		t.Errorf("%d messages", len(p.Rows))
	}
}
