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
			for range 20 { // nothing fires
				r.clock.mono += 250 * time.Millisecond
				r.clock.wall = r.clock.wall.Add(250 * time.Millisecond)
				r.e.Tick()
			}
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
