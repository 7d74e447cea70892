package broker

import (
	"errors"
	"testing"
	"time"

	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
)

func TestAStandbyAnswersQueriesAndAppendsNothing(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.createTopic("jobs", 1)
	c.sendBodies("jobs", "leased", "ready")
	c.send("jobs", after(time.Minute, "delayed"))
	session := c.register("g", "w").Session
	held := c.pop(popRequest(session, "jobs", 1))
	r.o.Standby = true
	r.restart()
	end, hash := r.e.Log().Appended(), r.e.Hash()

	c = r.greeted()
	var peeked protocol.PeekAnswer
	if c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: "jobs", Max: 10}, &peeked); len(peeked.Rows) != 2 {
		t.Errorf("PEEK got %d messages, want 2", len(peeked.Rows))
	}
	if n := c.stat("leases"); n != 1 {
		t.Errorf("STATS counts %d leases, want 1", n)
	}
	c.ok(protocol.OpListSessions, 0, &protocol.ListSessionsRequest{Group: "g", Max: 10}, nil)
	c.ok(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{}, nil)
	for _, code := range protocol.Opcodes() {
		if code.Writes() || code.OfSession() {
			if a := c.call(code, 0, nil); a.Status != protocol.Draining {
				t.Errorf("%s got %s, want DRAINING", code, a.Status)
			}
		}
	}
	if _, err := r.e.node.Write(journal.Need{}, nil); !errors.Is(err, journal.ErrNotLeading) {
		t.Errorf("a write got %v", err)
	}
	r.advance(time.Hour)
	r.e.Clean()
	if r.e.Log().Appended() != end || r.e.Hash() != hash {
		t.Fatalf("the log has grown from %d to %d, or the state has changed", end, r.e.Log().Appended())
	}

	// The hour has not counted against the lease or the session.
	if err := r.e.Lead(); err != nil {
		t.Fatal(err)
	}
	r.advance(time.Second)
	if got := c.ack(session, receipts(&held)...); got[0].Status != protocol.OK {
		t.Errorf("the ack got %s", got[0].Status)
	}
	r.commit()
	r.want(c.drainAll(session, "jobs"), "ready", "delayed")
	if r.e.Lead() == nil {
		t.Error("the engine has begun to lead twice")
	}
}

// An engine with its own goroutines appends nothing either, not even when it is closed.
func TestAStandbyLeavesTheLogAsItWas(t *testing.T) {
	r := newRig(t, nil)
	r.dial().sendBodies("jobs", "x")
	r.o.Standby, r.o.Manual = true, false
	r.restart()
	end := r.e.Log().Appended()
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	if r.open(); r.e.Log().Appended() != end {
		t.Errorf("the log has grown from %d to %d", end, r.e.Log().Appended())
	}
}
