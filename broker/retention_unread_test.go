package broker

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/protocol"
)

// TestAFewUnreadMessagesKeepLittleLog: what a group that is away was not given does not keep the log of all others,
// if it is little. The group gets all of it.
func TestAFewUnreadMessagesKeepLittleLog(t *testing.T) {
	t.Parallel()
	const segment, batch = 64 << 10, 25 // messages of 2 kB
	for _, x := range []struct {
		name  string
		topic string   // what the group reads
		tags  []string // of it
		// unread is how many messages the group is to get from the n-th batch of all.
		unread func(n int) int
	}{
		{"a topic in which little happens", "slow", nil, func(int) int { return 1 }},
		{"a tag that few messages have", "busy", []string{"rare"}, func(n int) int { return n % 2 }},
		{"much at first, and nothing since", "slow", nil, func(n int) int { return max(0, 15*(3-n)) }},
	} {
		t.Run(x.name, func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Age = segment, time.Second })
			c := r.dial()
			for _, topic := range []string{"busy", "slow"} {
				c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: topic, Queues: 1}, nil)
			}
			s, away := c.register("g", "a").Session, c.register("away", "b").Session
			c.drainAll(away, x.topic, x.tags...) // the group exists
			var sent []string
			body := strings.Repeat("x", 2000)
			for n := range 80 {
				// Given messages of which a group is given none, and others that are settled at once,
				for range x.unread(n) {
					name := fmt.Sprint("message ", len(sent))
					sent = append(sent, name)
					c.send(x.topic, codec.Message{Body: []byte(name + strings.Repeat(".", 2000)), Tag: "rare"})
				}
				for range batch {
					c.sendBodies("busy", body)
				}
				r.commit()
				c.drainAll(s, "busy")
				if n%8 < 7 {
					continue
				}
				// when the retention is over, then the log is at most four times as long, beside what it has at least.
				r.review(c, s)
				if have, most := r.e.Log().Stats().Segments, 4*len(sent)*2200/segment+6; have > most {
					t.Fatalf("batch %d: %d segments for %d unread messages, at most %d are wanted: %s", n, have, len(sent), most, r.e.leader().Retention.Held())
				}
				if n == 39 {
					r.restart()
					c = r.dial()
				}
			}
			if bytes, freed := r.copied()*2200, r.removed()*segment; bytes > freed {
				t.Errorf("%d bytes were copied to free %d", bytes, freed)
			}
			// It is told what it has to do; and when it comes back it gets everything once, in order, and as a first
			// attempt.
			rows, _ := c.listBacklog(x.topic, "away")
			if b := rows[[2]string{x.topic, "away"}]; x.tags == nil && b.Ready != uint64(len(sent)) || b.Open != b.Ready {
				t.Errorf("%+v, of %d messages", b, len(sent))
			}
			r.restart()
			c = r.dial()
			if got := c.drainAll(c.register("away", "c").Session, x.topic, x.tags...); !slices.Equal(got, sent) {
				t.Errorf("%d messages came, of %d: %q", len(got), len(sent), got)
			}
			if n := c.stat("messages_dropped"); n != 0 {
				t.Errorf("%d messages were dropped", n)
			}
			// Then nothing is left of it.
			for range 6 * segment / 2000 {
				c.sendBodies("busy", body)
			}
			c.drainAll(s, "busy")
			r.review(c, s)
			if n := r.e.node.State.Topics.Copies(); n > 0 {
				t.Errorf("%d copies are left", n)
			}
		})
	}
}

// TestTooManyUnreadMessagesKeepTheLog: the memory for those that are copied has a bound. Who keeps the log is told.
func TestTooManyUnreadMessagesKeepTheLog(t *testing.T) {
	t.Parallel()
	const most = 50
	r := newRig(t, func(o *Options) {
		o.SegmentBytes, o.Retention.Age, o.Limits.Unsettled = 64<<10, time.Second, 8*most
	})
	c := r.dial()
	s, away := c.register("g", "a").Session, c.register("away", "b").Session
	for _, topic := range []string{"busy", "slow"} {
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: topic, Queues: 1}, nil)
		c.drainAll(away, topic)
	}
	c.drainAll(away, "busy")
	for range 6 {
		for range 20 {
			c.sendBodies("slow", "x")
		}
		r.fill(c, "others", 1)
		r.review(c, s)
	}
	if n := c.stat("messages_kept_unread"); n == 0 || n > most {
		t.Errorf("%d messages are kept, at most %d are to be", n, most)
	}
	rows, _ := c.listBacklog("slow", "away")
	if x := rows[[2]string{"slow", "away"}]; x.Ready != 120 || x.KeptLog == 0 || !strings.Contains(x.KeptWhy, "group unsubscribe away --topic slow --yes") {
		t.Errorf("%+v", x)
	}
	if got := c.drainAll(c.register("away", "c").Session, "slow"); len(got) != 120 {
		t.Errorf("%d messages came", len(got))
	}
}

// An assigned group that stands still with a large backlog keeps all log. Where that comes to the hard limit the group
// loses messages, but no other one does.
func TestTheHardLimitCostsOnlyTheAssignedGroup(t *testing.T) {
	t.Parallel()
	const segment = 64 << 10
	r := newRig(t, func(o *Options) {
		o.SegmentBytes, o.Retention.Age, o.Retention.HardBytes = segment, time.Second, 12*segment
	})
	c := r.assigned(1, protocol.GroupRules{})
	c.join(c.register("g", "a").Session)
	s, away := c.register("others", "a").Session, c.register("away", "b").Session
	for _, topic := range []string{"busy", "slow"} {
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: topic, Queues: 1}, nil)
	}
	c.drainAll(away, "slow")
	const sent = 40
	for i := range sent {
		c.sendTo(0, slices.Repeat([]string{strings.Repeat("x", 2000)}, 12)...)
		c.sendBodies("slow", fmt.Sprint(i))
		for range 25 {
			c.sendBodies("busy", strings.Repeat("x", 2000))
		}
		r.commit()
		c.drainAll(s, "busy")
		r.review(c, s)
	}
	var a protocol.QueryOffsetAnswer
	if c.ok(protocol.OpQueryOffset, 0, &protocol.QueryOffsetRequest{Group: "g", Topic: "jobs"}, &a); a.Queues[0].Committed == 0 {
		t.Error("the assigned group has lost nothing")
	}
	if got := c.drainAll(c.register("away", "b").Session, "slow"); len(got) != sent {
		t.Errorf("%d messages came, of %d", len(got), sent)
	}
}

// spyClock tells when it is read.
type spyClock struct {
	*testClock
	read func()
}

func (c *spyClock) Mono() time.Duration {
	if c.read != nil {
		c.read()
	}
	return c.testClock.Mono()
}

// A group becomes an assigned one just when what it was not given is about to be kept apart: it would never be given
// that.
func TestAGroupIsAssignedWhileItsMessagesAreKept(t *testing.T) {
	const segment = 64 << 10
	var clock *spyClock
	r := newRig(t, func(o *Options) {
		clock = &spyClock{testClock: o.Clock.(*testClock)}
		o.SegmentBytes, o.Retention.Age, o.Clock = segment, time.Second, clock
	})
	c := r.dial()
	for _, topic := range []string{"busy", "jobs"} {
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: topic, Queues: 1}, nil)
	}
	s, away := c.register("g", "a").Session, c.register("away", "b").Session
	c.drainAll(away, "jobs")
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: away}, nil)
	c.sendTo(0, "a", "b")
	r.fill(c, "busy", 4)
	c.drainAll(s, "busy")
	changed := false
	clock.read = func() {
		if changed || !strings.Contains(string(debug.Stack()), ".appendUnread(") {
			return
		}
		changed = true
		r.e.node.Later(func() { // when the section is left
			r.dial().ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "away", Rules: protocol.GroupRules{Assigned: true}}, nil)
		})
	}
	r.review(c, s)
	if !changed {
		t.Fatal("nothing was to be kept")
	}
	session := c.register("away", "b").Session
	queue := c.join(session).Own[0]
	_, got := c.pulled(c.call(protocol.OpPull, 0, pullOf(session, queue)))
	r.want(got, "a", "b")
}

func TestAFewUnreadMessagesOfAnAssignedGroupKeepLittleLog(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		tags      []string
		loseIndex bool
	}{"every message": {}, "with a tag filter": {tags: []string{"even"}}, "index rebuilt": {loseIndex: true}} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Age = 64<<10, time.Second })
			c := r.assigned(1, protocol.GroupRules{})
			c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "busy", Queues: 1}, nil)
			s := c.register("others", "a").Session
			c.sendTo(0, "read")
			c.pullAll(x.tags...)
			c.drainAll(c.register("shared", "a").Session, "jobs")
			var all, wanted []string
			for i := range 6 { // so that copies are copied again
				body, tag := fmt.Sprint("message ", i), []string{"even", "odd"}[i%2]
				c.send("jobs", codec.Message{Body: []byte(body), Tag: tag})
				if all = append(all, body); x.tags == nil || tag == x.tags[0] {
					wanted = append(wanted, body)
				}
				r.fill(c, "busy", 8)
				r.review(c, s)
				if n := r.e.Log().Stats().Segments; n > 6 {
					t.Fatalf("round %d: %d segments are kept by %s", i, n, r.e.leader().Retention.Held())
				}
			}
			r.commit()
			r.e.Abort()
			if x.loseIndex {
				if err := os.RemoveAll(filepath.Join(r.o.Dir, "queues")); err != nil {
					t.Fatal(err)
				}
			}
			r.open()
			c = r.dial()
			c.hello(protocol.Features)
			if got := r.left("jobs"); !slices.Equal(got, all) {
				t.Errorf("a new group got %q, want %q", got, all)
			}
			if got := c.drainAll(c.register("shared", "a").Session, "jobs"); !slices.Equal(got, all) {
				t.Errorf("the shared group got %q, want %q", got, all)
			}
			if got := c.pullAll(x.tags...); !slices.Equal(got, wanted) {
				t.Errorf("the assigned group got %q, want %q", got, wanted)
			}
			r.fill(c, "busy", 8)
			r.review(c, s)
			if n := r.e.node.State.Topics.Copies(); n > 0 || c.stat("messages_dropped")+c.stat("index_holes") > 0 {
				t.Errorf("%d copies are left, %d messages were dropped, %d index holes were found",
					n, c.stat("messages_dropped"), c.stat("index_holes"))
			}
		})
	}
}

func TestKeptLogIsBlamedOnTheLargestBacklog(t *testing.T) {
	for _, assigned := range []bool{false, true} {
		t.Run(fmt.Sprint("assigned ", assigned), func(t *testing.T) {
			var log logtest.Buffer
			r := newRig(t, func(o *Options) {
				o.SegmentBytes, o.Retention.Age, o.Logger = 64<<10, time.Second, slog.New(slog.NewTextHandler(&log, nil))
			})
			c := r.greeted()
			for _, name := range []string{"innocent", "guilty"} {
				c.createTopic(name, 1)
				rules := protocol.GroupRules{Assigned: assigned && name == "guilty"}
				c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: name, Rules: rules}, nil)
				c.ok(protocol.OpSubscribe, 0, &protocol.SubscribeRequest{Group: name, Topic: name}, nil)
			}
			c.sendBodies("innocent", slices.Repeat([]string{"x"}, 20)...) // more messages, fewer bytes
			r.fill(c, "guilty", 8)
			r.review(c, c.register("others", "a").Session)
			if got := log.String(); !strings.Contains(got, `by="group guilty,`) || strings.Contains(got, "group innocent") {
				t.Errorf("the log does not blame the group guilty alone:\n%s", got)
			}
			rows, _ := c.listBacklog("", "")
			if rows[[2]string{"guilty", "guilty"}].KeptLog == 0 || rows[[2]string{"innocent", "innocent"}].KeptLog != 0 {
				t.Errorf("backlog: %+v", rows)
			}
		})
	}
}
