package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Delayed messages that become visible late, as they do after a broker was down, lie behind messages that were sent
// after they were due. A search for a time in between must not pass those.
func TestResetToATimeBeforeOverdueMessages(t *testing.T) {
	for name, x := range map[string]struct {
		overdue int
		copied  bool
	}{"a few": {5, false}, "more than a block of the index": {700, false}, "copied out of old log": {5, true}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, func(o *Options) {
				if o.Verify = false; x.copied {
					shortLog(o)
				}
			})
			c, s := r.keyed(protocol.GroupRules{})
			c.take(s, 1)
			c.sendBodies("jobs", "early")
			for range x.overdue {
				c.send("jobs", codec.Message{Body: []byte("overdue"), Delayed: true, DeliverAt: 1000})
			}
			r.withoutFiring(5 * time.Second)
			at := wallMs(r.clock.wall.Add(-time.Second))
			c.sendBodies("jobs", "wanted")
			c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s}, nil)
			r.advance(time.Second)
			if x.copied {
				r.fill(c, "other", 4)
				r.review(c, s)
				r.want(r.left("jobs"))
			}
			c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToTime, At: at})
			got, _ := c.take(s, 2)
			r.want(got, "wanted", "overdue")
		})
	}
}

// Overdue messages with a delay become visible before those with a date, whichever were due first.
func TestResetToATimeAmongOverdueMessages(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c, s := r.keyed(protocol.GroupRules{})
	c.take(s, 1)
	c.send("jobs", codec.Message{Body: []byte("early"), Delayed: true, DeliverAt: 500})
	r.advance(time.Second)
	r.fill(c, "other", 2)
	began := wallMs(r.clock.wall)
	c.send("jobs", codec.Message{Body: []byte("wanted"), Delayed: true, DeliverAt: 4000})
	for range 5 {
		c.send("jobs", codec.Message{Body: []byte("overdue"), Delayed: true, Calendar: true, DeliverAt: began + 1000})
	}
	r.fill(c, "more", 2)
	r.withoutFiring(5 * time.Second)
	r.advance(time.Second)
	r.fill(c, "still-more", 2)
	c.reset(&protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToTime, At: began + 3000})
	got, _ := c.take(s, 1)
	r.want(got, "wanted")
}

func (r *rig) withoutFiring(d time.Duration) {
	const step = 250 * time.Millisecond
	for range d / step {
		r.clock.add(step)
		r.e.Tick()
	}
}

// A search that the broker's stop has cut short has no result: nothing may be written by it.
func TestAStopDuringASearchForATime(t *testing.T) {
	for _, code := range []protocol.Opcode{protocol.OpResetGroup, protocol.OpJoinTopic} {
		t.Run(code.String(), func(t *testing.T) {
			r := newRig(t, nil)
			c, s := r.keyed(protocol.GroupRules{Assigned: code == protocol.OpJoinTopic})
			at := wallMs(r.clock.wall)
			var request protocol.Body = &protocol.JoinTopicRequest{Session: s, Topic: "jobs", Start: protocol.StartTime, StartTimeMs: at}
			if code == protocol.OpResetGroup {
				c.take(s, 1)
				request = &protocol.ResetGroupRequest{Group: "g", Topic: "jobs", To: protocol.ResetToTime, At: at}
			}
			r.advance(time.Second)
			c.sendBodies("jobs", "wanted")
			r.e.node.FindWorkers.Add(nil, func() { <-r.e.node.Ctx.Done() })
			c.start(code, 0, request)
			before, done := r.e.Log().Appended(), make(chan struct{})
			r.e.node.FindWorkers.Add(nil, func() { close(done) })
			r.e.node.Interrupt()
			<-done
			if n := r.e.Log().Appended() - before; n > 0 {
				t.Errorf("%d bytes were appended", n)
			}
		})
	}
}
