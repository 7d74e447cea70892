package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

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
