package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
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

// The index orders a delayed message by the start of the segment in which it fell due, which precedes the other messages
// of that segment. The search for the segment's first message must not stop at it.
func TestSparseSegmentKeepsTheMessagesBeforeADelayedOne(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c, s := r.keyed(protocol.GroupRules{})
	want := []string{"first"}
	c.sendBodies("jobs", want...)
	c.send("jobs", codec.Message{Body: []byte("delayed"), Delayed: true, DeliverAt: 1000})
	r.fill(c, "big", 1)
	for len(want) < consumequeue.BlockEntries { // the search compares the first entry of each block
		want = append(want, fmt.Sprint(len(want)))
	}
	c.sendBodies("jobs", want[1:]...)
	r.beatFor(c, s, 2*time.Second)
	c.sendBodies("jobs", "last")
	r.fill(c, "big", 10)

	c.ok(protocol.OpDeleteTopic, 0, &protocol.NameRequest{Name: "big"}, nil)
	if r.review(c, s); r.removed() < 3 {
		t.Fatalf("only %d segments were removed", r.removed())
	}
	r.want(r.left("jobs"), append(want, "delayed", "last")...)
}
