package broker

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// TestTopicMaxAge: messages that are older than their topic allows go, also those that no group has had yet or that
// wait for another attempt. What a consumer holds it may still ack.
func TestTopicMaxAge(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "other", Queues: 1}, nil)
	s := c.register("g", "a")
	c.sendBodies("jobs", "held", "failed", "dead", "not read")
	c.sendBodies("other", "kept")
	p := c.pop(popRequest(s.Session, "jobs", 3))
	held := receipts(&p)
	if got := c.change(s.Session, protocol.ChangeEntry{Receipt: held[0], Ordinal: 1, InvisibleMs: 3_600_000},
		protocol.ChangeEntry{Receipt: held[1], Ordinal: 1, Cause: protocol.CauseFailed, InvisibleMs: 3_600_000},
		protocol.ChangeEntry{Receipt: held[2], Ordinal: 1, Cause: protocol.CauseReject}); got[0].Status != protocol.OK || got[1].Status != protocol.OK || got[2].Status != protocol.OK {
		t.Fatalf("%+v", got)
	}
	c.limit("jobs", 60_000, 0)
	r.beatFor(c, s.Session, 40*time.Second)
	c.sendBodies("jobs", "young")
	r.clean()
	if got := c.removals(); got.Removed != 0 {
		t.Fatalf("removed too early: %+v", got)
	}
	r.beatFor(c, s.Session, 30*time.Second)
	r.clean()
	if got := c.removals(); got.Removed != 4 || got.Dropped != 2 {
		t.Fatalf("%+v, want 4 removed, of which 2 that the group had not settled", got)
	}
	if left := r.left("jobs"); fmt.Sprint(left) != "[young]" {
		t.Fatalf("left: %v", left)
	}
	if left := r.left("other"); fmt.Sprint(left) != "[kept]" {
		t.Fatalf("left of the other topic: %v", left)
	}
	var g protocol.ShowGroupAnswer
	c.ok(protocol.OpShowGroup, 0, &protocol.NameRequest{Name: "g"}, &g)
	if x := g.Cursors[0]; x.Dropped != 2 || x.Leased != 1 || x.Waiting != 0 {
		t.Fatalf("the group: %+v", x)
	}
	// After a restart, too, the lease is the holder's, and the dead letter can be tried again.
	r.restart()
	c = r.dial()
	if got := c.ack(s.Session, held[0]); got[0].Status != protocol.OK {
		t.Fatalf("ack of what is held: %+v", got)
	}
	var dead protocol.ListDeadAnswer
	c.ok(protocol.OpListDead, 0, &protocol.ListDeadRequest{Group: "g", Max: 10}, &dead)
	if len(dead.Rows) != 1 {
		t.Fatalf("%d dead letters", len(dead.Rows))
	}
	// Without a limit all stays.
	c.limit("jobs", 0, 0)
	r.beatFor(c, s.Session, 2*time.Minute)
	r.clean()
	if left := r.left("jobs"); fmt.Sprint(left) != "[young]" {
		t.Fatalf("left without a limit: %v", left)
	}
}

// TestTopicMaxSize: the oldest messages beyond the size go, in whichever queue they are, and the space comes free
// although a group has read nothing.
func TestTopicMaxSize(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "big", Queues: 3}, nil)
	s := c.register("g", "a")
	if p := c.pop(popRequest(s.Session, "big", 1)); len(p.Rows) != 0 {
		t.Fatal("a message")
	}
	const sent = 400
	for i := range sent {
		c.sendBodies("big", fmt.Sprintf("%d-%s", i, strings.Repeat("x", 1000)))
	}
	before := r.e.Log().Stats().Segments
	c.limit("big", 0, 70<<10)
	for range 4 {
		r.beatFor(c, s.Session, 10*time.Second)
		r.clean()
	}
	got := c.removals()
	if got.Removed != got.Dropped || got.Removed < sent-70 || got.Removed > sent-60 {
		t.Fatalf("%+v", got)
	}
	if after := r.e.Log().Stats().Segments; before < 7 || after > 4 {
		t.Errorf("%d segments, there were %d", after, before)
	}
	for _, body := range r.left("big") {
		var i int
		if fmt.Sscanf(body, "%d-", &i); i < int(got.Removed) {
			t.Errorf("message %d is there, %d were removed", i, got.Removed)
		}
	}
}

// TestTopicAgeOfDelayed: a delayed message counts from when it is due.
func TestTopicAgeOfDelayed(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.ok(protocol.OpPutTopic, 0, &protocol.PutTopicRequest{Create: true, Name: "jobs", Queues: 1, Rules: []protocol.TopicRuleValue{{Number: 1, Value: 60_000}}}, nil)
	c.send("jobs", codec.Message{Body: []byte("late"), Delayed: true, DeliverAt: 90_000})
	c.sendBodies("jobs", "at once")
	r.pass(65 * time.Second)
	if got := c.removals(); got.Removed != 1 {
		t.Fatalf("%+v", got)
	}
	r.pass(50 * time.Second)
	if left := r.left("jobs"); fmt.Sprint(left) != "[late]" {
		t.Fatalf("left: %v", left)
	}
	r.pass(50 * time.Second)
	if left := r.left("jobs"); len(left) != 0 {
		t.Fatalf("left: %v", left)
	}
}

// TestSpaceOfALimitedTopic: the space of a topic that is most of the log comes free, and nothing is lost of the other
// topics in it: neither what their groups have still to read, nor what these have settled, nor what nobody has read.
func TestSpaceOfALimitedTopic(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	for _, topic := range []string{"big", "read", "unread", "nobody"} {
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: topic, Queues: 1}, nil)
	}
	s := c.register("g", "a")
	for _, topic := range []string{"big", "read", "unread"} {
		c.pop(popRequest(s.Session, topic, 1))
	}
	want := map[string][]string{}
	send := func(n int) {
		for range n {
			c.sendBodies("big", strings.Repeat("x", 3000))
			for _, topic := range []string{"read", "unread", "nobody"} {
				body := fmt.Sprint(topic, len(want[topic]))
				c.sendBodies(topic, body)
				want[topic] = append(want[topic], body)
			}
			if p := c.pop(popRequest(s.Session, "read", 10)); len(p.Rows) > 0 {
				c.ack(s.Session, receipts(&p)...)
			}
		}
	}
	check := func(when string) {
		t.Helper()
		for topic, bodies := range want {
			if got := r.left(topic); fmt.Sprint(got) != fmt.Sprint(bodies) {
				t.Fatalf("%s: %s has\n%v, not\n%v", when, topic, got, bodies)
			}
			var p protocol.PeekAnswer
			c.ok(protocol.OpPeek, 0, &protocol.PeekRequest{Topic: topic, Max: 5}, &p)
			if p.Begin != 0 || len(p.Rows) != 5 {
				t.Fatalf("%s: peek at %s: begins at %d, %d rows", when, topic, p.Begin, len(p.Rows))
			}
		}
	}
	send(200)
	before := r.e.Log().Stats().Segments
	c.limit("big", 0, 64<<10)
	shrink := func() int {
		for range 12 {
			r.beatFor(c, s.Session, 10*time.Second)
		}
		return r.e.Log().Stats().Segments
	}
	if after := shrink(); before < 10 || after > 5 {
		t.Fatalf("%d segments, there were %d; %s", after, before, r.e.leader().Retention.Held())
	}
	check("after the limit")
	// Again, when copies lie in what goes, and after restarts, also without the files of the index.
	send(200)
	if after := shrink(); after > 6 {
		t.Fatalf("%d segments after more; %s", after, r.e.leader().Retention.Held())
	}
	check("after more")
	r.restart()
	c = r.dial()
	check("after a restart")
	if err := r.e.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(filepath.Join(r.o.Dir, "queues")); err != nil {
		t.Fatal(err)
	}
	r.open()
	c = r.dial()
	check("with an index that was built anew")
	for _, topic := range []string{"read", "unread"} { // the index is compared with the log, and nothing is found wrong
		slot, _ := r.e.node.State.Topics.Named(topic)
		r.e.node.Mender.Wrong(r.e.node.State.Topics.At(slot).ID, 0)
	}
	for r.e.node.Mender.Busy() {
		r.await()
	}
	check("with an index that was mended")
	// When all is old and read it goes, as without a limit.
	for _, topic := range []string{"big", "unread"} {
		for p := c.pop(popRequest(s.Session, topic, 100)); len(p.Rows) > 0; p = c.pop(popRequest(s.Session, topic, 100)) {
			c.ack(s.Session, receipts(&p)...)
		}
	}
	r.cover()
	r.clock.addWall(retention.DefaultAge + time.Hour)
	r.restart()
	r.calm()
	r.pass(time.Minute)
	r.cover()
	r.pass(time.Minute)
	if got := r.left("nobody"); len(got) > len(want["nobody"])/2 {
		t.Errorf("%d of %d messages are left that are old; %s", len(got), len(want["nobody"]), r.e.leader().Retention.Held())
	}
}

// TestTopicAgeOfAMovedDelayedMessage: that it was copied since does not make a delayed message older.
func TestTopicAgeOfAMovedDelayedMessage(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	for _, topic := range []string{"jobs", "big"} {
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: topic, Queues: 1}, nil)
	}
	c.limit("jobs", 3_600_000, 0)
	c.limit("big", 0, 64<<10)
	c.send("jobs", codec.Message{Body: []byte("late"), Delayed: true, DeliverAt: 50 * 60_000})
	r.pass(51 * time.Minute)
	for range 6 { // the segments of its records go
		r.fill(c, "big", 2)
		r.pass(15 * time.Second)
		r.pass(15 * time.Second)
	}
	if r.copied() == 0 || r.e.Log().First() == mmaplog.FirstPosition {
		t.Fatalf("%d copies, the log begins at %d", r.copied(), r.e.Log().First())
	}
	r.restart() // nobody remembers when it was due
	r.pass(20 * time.Minute)
	if left := r.left("jobs"); fmt.Sprint(left) != "[late]" {
		t.Fatalf("left: %v", left)
	}
	r.pass(40 * time.Minute)
	if left := r.left("jobs"); len(left) != 0 {
		t.Fatalf("left: %v", left)
	}
}

// All topics share the log. A few young messages of one do not keep the space of another that is gone, and stay.
func TestSpaceComesBackBetweenOtherTopics(t *testing.T) {
	t.Parallel()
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
