package broker

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

func numberedHello(client, connection uint64) *protocol.HelloRequest {
	return &protocol.HelloRequest{
		MinVersion: 1, MaxVersion: 1, Features: protocol.Features, ClientID: client, Connection: connection,
	}
}

func (r *rig) numbered(client, connection uint64) *conn {
	r.t.Helper()
	c := r.greeted()
	c.ok(protocol.OpHello, 0, numberedHello(client, connection), nil)
	return c
}

func TestANewerConnectionSupersedesTheOlderOne(t *testing.T) {
	r := newRig(t, nil)
	old, other := r.numbered(7, 1), r.numbered(8, 1)
	old.createTopic("jobs", 1)
	session := old.register("g", "a").Session
	waiting := popRequest(session, "jobs", 1)
	waiting.AwaitMs = 60_000
	old.start(protocol.OpPop, 0, waiting)

	newer := r.numbered(7, 3)
	if old.failed != protocol.Timeout || other.failed != protocol.OK {
		t.Fatalf("the older connection has ended with %v, and another client's with %v", old.failed, other.failed)
	}
	newer.sendBodies("jobs", "x")
	if got := newer.pop(popRequest(session, "jobs", 1)); len(got.Rows) != 1 {
		t.Error("the pop of the older connection has taken the message")
	}

	for _, number := range []uint64{2, 3} {
		late := r.greeted()
		if late.start(protocol.OpHello, 0, numberedHello(7, number)); late.failed != protocol.Timeout {
			t.Errorf("connection %d was accepted beside connection 3", number)
		}
		late.close()
	}
	if status, _ := newer.refusal(protocol.OpHello, numberedHello(9, 1)); status != protocol.Invalid {
		t.Errorf("a second client id is answered with %v", status)
	}
	if newer.failed != protocol.OK {
		t.Errorf("the newest connection has ended with %v", newer.failed)
	}
	newer.close()
	r.numbered(7, 1) // the broker has forgotten the client
}

// A worker finishes a request of connection 1 while connection 2 has come and gone.
func TestAHelloWaitsForTheWritesOfOlderConnections(t *testing.T) {
	r := newRig(t, nil)
	first := r.numbered(7, 1)
	first.createTopic("jobs", 1)
	first.register("g", "a")
	busy := make(chan struct{})
	r.e.node.FindWorkers.Add(nil, func() { <-busy })
	first.start(protocol.OpResetGroup, 0, &protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToTime, At: 1})

	second, third := r.greeted(), r.greeted()
	second.start(protocol.OpHello, 0, numberedHello(7, 2))
	hello := third.start(protocol.OpHello, 0, numberedHello(7, 3))
	for range 3 {
		r.loop.Wake()
	}
	_, answered := third.peekAnswer(hello)
	close(busy)
	if answered || first.failed != protocol.Timeout || second.failed != protocol.Timeout {
		t.Fatalf("answered early: %v; the older connections have ended with %v and %v", answered, first.failed, second.failed)
	}
	if a := third.wait(hello); a.Status != protocol.OK {
		t.Errorf("HELLO is answered with %v", a.Status)
	}
}
