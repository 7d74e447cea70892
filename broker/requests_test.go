package broker

import (
	"testing"

	"github.com/leasemq/leasemq/protocol"
)

// Every request of the protocol has a row in the table, but for those that the document says are not served yet.
func TestEveryRequestHasARow(t *testing.T) {
	unserved := map[protocol.Opcode]bool{protocol.OpReject: true}
	e := newRig(t, nil).e
	for _, code := range protocol.Opcodes() {
		if want := code < 0x80 && code != protocol.OpHello && code != protocol.OpLogin && !unserved[code]; e.served(code) != want {
			t.Errorf("%s is served: %t; it has a handler: %t", code, want, e.served(code))
		}
	}
}

// A request that appends more than it was promised is found by any test that makes it.
func TestAppendingWithoutAPromise(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	r.e.leader().Handler(protocol.OpCreateTopic).LogBytes = nil
	id := c.start(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1})
	if a := c.wait(id); a.Status != protocol.StoreFailed || r.e.Err() == nil {
		t.Errorf("%s, %v", a.Status, r.e.Err())
	}
}

// Requests that each speak of a thousand dead letters do not share a hold of the section.
func TestRetriesOfDeadLettersHaveAHoldEach(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "x")
	c.pop(popRequest(c.register("g", "w").Session, "jobs", 1))
	many := protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: make([]protocol.DeadRef, protocol.MaxDeadEntries)}
	for code, body := range map[protocol.Opcode][]byte{
		protocol.OpRetryDead:  many.Append(nil),
		protocol.OpDropDead:   many.Append(nil),
		protocol.OpChangeOpen: (&protocol.ChangeOpenRequest{Change: protocol.RetryNow, Messages: many}).Append(nil),
	} {
		before := r.e.leader().Inspect().Holds
		for i := range 3 {
			h := protocol.Header{Version: protocol.Version, Opcode: code, RequestID: uint64(code)<<8 | uint64(i) | 1<<20, BodyLen: uint32(len(body))}
			if !r.loop.Frame(c, h, body) {
				t.Fatal("the engine has no room")
			}
		}
		r.loop.Flush(c)
		if n := r.e.leader().Inspect().Holds - before - 1; n < 3 {
			t.Errorf("3 %s took %d holds of the section", code, n)
		}
	}
}
