package broker

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/retention"
)

// limit gives a topic limits; 0: none.
func (c *conn) limit(topic string, ageMs, bytes uint64) {
	c.r.t.Helper()
	c.ok(protocol.OpPutTopic, 0, &protocol.PutTopicRequest{Name: topic, Rules: []protocol.TopicRuleValue{{Number: 1, Value: ageMs}, {Number: 2, Value: bytes}}}, nil)
}

// removals is what the limits of the only topic that has some have removed.
func (c *conn) removals() protocol.TopicRemovals {
	c.r.t.Helper()
	var a protocol.ListTopicRulesAnswer
	c.ok(protocol.OpListTopicRules, 0, nil, &a)
	if len(a.Removals) == 0 {
		return protocol.TopicRemovals{}
	}
	return a.Removals[0]
}

// left is the bodies that a new group gets of a topic.
func (r *rig) left(topic string) (bodies []string) {
	r.t.Helper()
	c := r.dial()
	group := fmt.Sprint("look", r.next)
	s := c.register(group, "a")
	for {
		p := c.pop(popRequest(s.Session, topic, 100))
		if len(p.Rows) == 0 {
			c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s.Session}, nil)
			c.ok(protocol.OpDeleteGroup, 0, &protocol.NameRequest{Name: group}, nil)
			return bodies
		}
		for i := range p.Rows {
			bodies = append(bodies, c.bodyOf(&p, i))
		}
		c.ack(s.Session, receipts(&p)...)
	}
}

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
	r.e.Clean()
	if got := c.removals(); got.Removed != 0 {
		t.Fatalf("removed too early: %+v", got)
	}
	r.beatFor(c, s.Session, 30*time.Second)
	r.e.Clean()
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
	r.e.Clean()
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
		r.e.Clean()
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

// refusesLimits: a segment of an old format can't say that a topic has limits, and nobody is told that it has.
func (r *rig) refusesLimits(topic string) {
	r.t.Helper()
	c := r.dial()
	a := c.call(protocol.OpPutTopic, 0, &protocol.PutTopicRequest{Name: topic, Rules: []protocol.TopicRuleValue{{Number: 1, Value: 60_000}}})
	var why protocol.ErrorBody
	if err := why.Decode(a.body); err != nil || a.Status != protocol.StoreFull || !strings.Contains(why.Message, "a segment of an old format, which cannot store the limits of a topic") {
		r.t.Errorf("%s: %s (%v)", a.Status, why.Message, err)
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
