package broker

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/protocol"
)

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

func TestARefusedCancelCancelsInNoGroup(t *testing.T) {
	const groups = 100
	r := newRig(t, nil)
	c := r.dial()
	c.createTopic("jobs", 1)
	for i := range groups {
		c.pop(popRequest(c.register(fmt.Sprint("g", i), "w").Session, "jobs", 1))
	}
	cancel := &protocol.CancelRequest{MessageID: c.sendBodies("jobs", "x")[0].MessageID}
	r.commit()

	// The buffer has room for the record of one group, but not for those of all groups.
	taken := r.e.Log().RingFree() - node.SmallRecordBytes
	r.e.node.Journal.Promise(taken, math.MaxInt64)
	status, why := c.refusal(protocol.OpCancel, cancel)
	r.e.node.Journal.Return(taken)
	if n := c.stat("messages_cancelled"); status != protocol.LimitExceeded || n != 0 {
		t.Fatalf("CANCEL got %s %q, and cancelled the message in %d groups", status, why.Message, n)
	}

	var a protocol.CancelAnswer
	c.ok(protocol.OpCancel, 0, cancel, &a)
	for _, g := range a.Groups {
		if !g.Cancelled {
			t.Errorf("the second try got %+v", g)
		}
	}
	if n := c.stat("messages_cancelled"); n != groups || len(a.Groups) != groups {
		t.Errorf("the second try names %d groups and cancelled in %d, want %d", len(a.Groups), n, groups)
	}
}

func TestRightToCancelCoversOnlyItsTopicOrGroup(t *testing.T) {
	r := newRig(t, nil)
	r.dialled().addUser("root")
	root := r.as("root")
	root.addUser("shop")
	shop := r.as("shop")
	for _, topic := range []string{"orders", "bank"} {
		root.sendBodies(topic, "binds the group")
		r.commit()
		root.pop(popRequest(root.register("billing", topic).Session, topic, 1))
	}
	const unknown = "unknown"
	for _, x := range []struct {
		rights      []string
		sentTo      string
		group, only string // of the request
		want        string // a missing right, unknown, or "" if the job is cancelled
	}{
		{rights: []string{"cancel topic:orders"}, sentTo: "orders"},
		{rights: []string{"manage topic:orders"}, sentTo: "orders"},
		{rights: []string{"cancel topic:*"}, sentTo: "orders", only: "orders"},
		{rights: []string{"cancel topic:*"}, sentTo: "bank", only: "orders", want: unknown},
		{rights: []string{"cancel topic:orders"}, sentTo: "bank", want: unknown},
		{rights: []string{"cancel topic:orders", "look *"}, sentTo: "bank", want: "cancel topic:bank"},
		{rights: []string{"cancel topic:orders", "look *"}, sentTo: "bank", group: "billing", want: "cancel topic:bank"},
		{rights: []string{"cancel topic:orders", "look group:billing"}, sentTo: "bank", group: "billing", want: unknown},
		{rights: []string{"cancel topic:orders", "look group:billing"}, sentTo: "orders", group: "billing"},
		{rights: []string{"cancel topic:orders"}, sentTo: "orders", group: "billing", want: "cancel group:billing"},
		{rights: []string{"cancel group:billing"}, sentTo: "orders", group: "billing"},
		{rights: []string{"cancel group:billing"}, sentTo: "orders", group: "billing", only: "orders"},
		{rights: []string{"cancel group:billing"}, sentTo: "orders", want: "cancel topic:*"},
		{rights: []string{"send,consume *"}, sentTo: "orders", want: "cancel topic:*"},
	} {
		root.setRights("shop", x.rights...)
		id := root.sendBodies(x.sentTo, "job")[0].MessageID
		r.commit()
		request := &protocol.CancelRequest{Group: x.group, Topic: x.only, MessageID: id}
		var a protocol.CancelAnswer
		if x.want == "" || x.want == unknown {
			if shop.ok(protocol.OpCancel, 0, request, &a); (a.State == protocol.MessageUnknown) != (x.want == unknown) {
				t.Errorf("%+v: the answer is %+v", x, a)
			}
		} else if status, why := shop.refusal(protocol.OpCancel, request); status != protocol.NotAllowed || !strings.Contains(why.Message, x.want) {
			t.Errorf("%+v: %s, %s", x, status, why.Message)
		}
		root.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: id}, &a)
		if wasOpen := a.Groups[0].Cancelled; wasOpen == (x.want == "") {
			t.Errorf("%+v: the job was still open: %t", x, wasOpen)
		}
	}

	root.setRights("shop", "cancel *")
	delayed := root.send("orders", after(time.Hour, "delayed"))[0]
	shop.recall("orders", refOf(delayed))
	for code, body := range map[protocol.Opcode]protocol.Body{
		protocol.OpDeleteGroup: &protocol.NameRequest{Name: "billing"},
		protocol.OpPurgeTopic:  &protocol.NameRequest{Name: "orders"},
		protocol.OpPeek:        &protocol.PeekRequest{Topic: "orders", Max: 1},
	} {
		if status, _ := shop.refusal(code, body); status != protocol.NotAllowed {
			t.Errorf("%s with the right to cancel: %s", code, status)
		}
	}
}
