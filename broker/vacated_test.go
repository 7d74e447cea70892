package broker

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// All topics share the log. A few young messages of one do not keep the space of another that is gone, and stay.
func TestSpaceComesBackBetweenOtherTopics(t *testing.T) {
	for _, code := range []protocol.Opcode{protocol.OpDeleteTopic, protocol.OpPurgeTopic} {
		t.Run(code.String(), func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
			c, s := r.keyed(protocol.GroupRules{InvisibleMs: 3_600_000})
			c.sendBodies("jobs", "held")
			_, held := c.take(s, 1)
			c.sendBodies("tiny", "x")
			r.fill(c, "big", 6)
			c.sendBodies("jobs", "unread")
			r.fill(c, "big", 6)

			c.ok(code, 0, &protocol.NameRequest{Name: "tiny"}, nil)
			r.review(c, s)
			if r.copied() > 0 {
				t.Errorf("%d messages were copied, though that frees nothing", r.copied())
			}
			c.ok(code, 0, &protocol.NameRequest{Name: "big"}, nil)
			r.review(c, s)
			if r.removed() < 10 || r.copied() != 2 {
				t.Errorf("%d of 12 segments were removed, and %d messages copied", r.removed(), r.copied())
			}

			c.acksEach(s, held)
			r.restart()
			c = r.dial()
			r.fill(c, "more", 6)
			c.ok(code, 0, &protocol.NameRequest{Name: "more"}, nil)
			r.review(c, s)
			r.beatFor(c, s, time.Minute)
			got, _ := c.take(s, 10)
			r.want(got, "unread")
			r.want(r.left("jobs"), "held", "unread")
		})
	}
}
