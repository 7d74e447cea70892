package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// What limits of topics and of the log do with parked messages and dead letters.

func (c *conn) pauseKey(key string, pause bool) {
	c.r.t.Helper()
	req := &protocol.SetKeyLimitRequest{Group: "g", Key: key, Delete: true}
	if pause {
		req = &protocol.SetKeyLimitRequest{Group: "g", Key: key, PerSecond: protocol.UnlimitedPerKey}
	}
	c.ok(protocol.OpSetKeyLimit, 0, req, nil)
}

// comesToRest wants that a broker which nobody uses stops copying.
func (r *rig) comesToRest(c *conn, s uint64, messages int) {
	r.t.Helper()
	var copied []uint64
	for range 4 {
		for range 12 {
			r.ahead()
			r.beatFor(c, s, 10*time.Second)
		}
		copied = append(copied, r.copied())
	}
	if copied[3] != copied[2] {
		r.t.Errorf("copies of %d messages, each two minutes: %v; %d segments", messages, copied, r.e.Log().Stats().Segments)
	}
}

func TestParkedMessagesAreNotCopiedForEver(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Bytes = 64<<10, 6*64<<10 })
	c, s := r.keyed(protocol.GroupRules{})
	c.pauseKey("a", true)
	for range 200 {
		c.send("jobs", codec.Message{OrderKey: "a", Body: make([]byte, 4000)})
	}
	c.take(s, 10)
	r.comesToRest(c, s, 200)
}

func TestDeadLettersOfALimitedTopicAreNotCopiedForEver(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c, s := r.keyed(protocol.GroupRules{})
	for range 200 {
		c.sendBodies("jobs", strings.Repeat("x", 4000))
		_, held := c.take(s, 1)
		c.change(s, protocol.ChangeEntry{Receipt: held[0], Ordinal: 1, Cause: protocol.CauseReject})
	}
	c.limit("jobs", 60_000, 0)
	r.cover() // as on a broker that has run for a while
	r.comesToRest(c, s, 200)
}

func TestTopicAgeTakesParkedCopies(t *testing.T) {
	r := newRig(t, shortLog)
	c, s := r.keyed(protocol.GroupRules{})
	c.pauseKey("a", true)
	c.sendKeys("a", "a")
	c.take(s, 10)
	r.fill(c, "other", 4)
	r.review(c, s)
	c.limit("jobs", 60_000, 0)
	r.beatFor(c, s, 3*time.Minute)
	r.beatFor(c, s, time.Minute)
	c.pauseKey("a", false)
	if got, _ := c.take(s, 10); len(got) > 0 {
		t.Errorf("%q are older than the topic allows; %+v", got, c.removals())
	}
}

func TestARetriedDeadLetterOfALimitedTopicComes(t *testing.T) {
	r := newRig(t, nil)
	c, s := r.keyed(protocol.GroupRules{})
	c.limit("jobs", 60_000, 0)
	c.sendBodies("jobs", "dead")
	p := c.pop(popRequest(s, "jobs", 1))
	c.change(s, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseReject})
	r.beatFor(c, s, 2*time.Minute)
	var a protocol.DeadAnswer
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{{Token: p.Rows[0].Token}}}, &a)
	r.pass(time.Second)
	if got, _ := c.take(s, 1); len(got) != 1 {
		t.Errorf("retry: %v; then %q; %+v", a.Results, got, c.removals())
	}
}

func TestSpaceComesBackOfASegmentThatWasLookedAt(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c, s := r.keyed(protocol.GroupRules{})
	c.limit("jobs", 60_000, 0)
	r.fill(c, "jobs", 12)
	for range 60 {
		r.beatFor(c, s, 10*time.Second)
	}
	if n := r.e.Log().Stats().Segments; n > 4 {
		t.Errorf("%d segments after 10 minutes; %+v, %d left", n, c.removals(), len(r.left("jobs")))
	}
}
