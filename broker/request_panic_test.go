package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/protocol"
)

func TestPanicInTheSectionEndsTheEngine(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	func() {
		sec := r.e.enter()
		defer sec.Unlock()
		panic("a bug")
	}()
	if err := r.e.Err(); err == nil || !strings.Contains(err.Error(), "a bug") {
		t.Fatalf("error %v", err)
	}
	if a := c.call(protocol.OpStats, 0, nil); a.Status != protocol.StoreFailed {
		t.Fatalf("status %s", a.Status)
	}
}

func TestAPanicInABatchCostsTheBatchOnly(t *testing.T) {
	// Given a batch of one connection that was never flushed, because something panicked,
	r := newRig(t, nil)
	c, other := r.dial(), r.dial()
	c.sendBodies("jobs", "x")
	promised := r.e.node.Journal.Promised()
	req := protocol.SendRequest{Topic: "jobs", Queue: 0, Messages: [][]byte{encoded(t, "lost")}}
	body := req.Append(nil)
	r.loop.Frame(c, protocol.Header{Version: protocol.Version, Opcode: protocol.OpSend, RequestID: 77, BodyLen: uint32(len(body))}, body)
	r.loop.Close(c)
	clear(body) // the bytes belong to the next read by now
	// when another connection goes on,
	other.sendBodies("jobs", "y")
	r.commit()
	// then nothing of the batch is in the log, and what it was promised is free again.
	var a protocol.ListTopicsAnswer
	other.ok(protocol.OpListTopics, 0, nil, &a)
	if a.Topics[0].Messages != 2 || r.e.node.Journal.Promised() != promised {
		t.Fatalf("%d messages, %d bytes promised, %d before", a.Topics[0].Messages, r.e.node.Journal.Promised(), promised)
	}
}

func TestAPopParkedBeforeAPanicIsAnsweredOnce(t *testing.T) {
	// Given a pop that is parked in a hold of the section which then panics,
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "a")
	req := popRequest(s.Session, "jobs", 1)
	req.AwaitMs = 60_000
	body := req.Append(nil)
	r.next++
	r.loop.Frame(c, protocol.Header{
		Version: protocol.Version, Opcode: protocol.OpPop, Flags: protocol.FlagCreate, RequestID: r.next, BodyLen: uint32(len(body)),
	}, body)
	h := r.e.leader().Handler(protocol.OpPop)
	decide := h.Decide
	h.Decide = func(o *leader.Request) {
		if decide(o); !o.Pop.IsWaiting() {
			t.Error("the pop does not wait")
		}
		o.Deferred = false // as if the panic had come a moment earlier
		panic("a bug")
	}
	// when the loop goes on, it is answered; conn.read sees to it that no request is answered twice.
	r.loop.Flush(c)
	r.loop.Wake()
	if a := c.wait(r.next); a.Status != protocol.StoreFailed {
		t.Fatalf("status %s", a.Status)
	}
	r.loop.Wake()
	if a, again := c.peekAnswer(r.next); again {
		t.Fatalf("answered again: %s", a.Status)
	}
}

// TestAPanicOnAWorkerClosesOneConnection: a fault is met while a RECALL is worked on, outside the section. Whoever asked is told INTERNAL, and the engine goes on.
func TestAPanicOnAWorkerClosesOneConnection(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	sent := c.send("jobs", after(time.Second, "a"))[0]
	r.commit()
	index := r.e.node.Delays.Index
	r.e.node.Delays.Index = nil
	c.start(protocol.OpRecall, 0, &protocol.RecallRequest{Topic: "jobs", Entries: []protocol.DelayRef{refOf(sent)}})
	r.until("the connection to be closed", func() bool { return c.failed != protocol.OK })
	r.e.node.Delays.Index = index
	if c.failed != protocol.Internal || r.e.Err() != nil {
		t.Fatalf("the connection ends with %s, the engine with %v", c.failed, r.e.Err())
	}
	r.advance(time.Second)
	r.want(r.dial().bodies("jobs"), "a")
}
