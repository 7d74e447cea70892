package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// TestAFewUnsettledMessagesAreCopiedForward: one message that is unsettled for days does not keep a segment. It keeps its
// identity, its receipt, its state and its place.
func TestAFewUnsettledMessagesAreCopiedForward(t *testing.T) {
	t.Parallel()
	testsize.NeedTime(t)
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	forever := protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{HoldMs: protocol.HoldForever}}
	c.ok(protocol.OpCreateGroup, 0, &forever, nil)
	s := c.register("g", "a")
	first := c.sendBodies("jobs", "kept", "done", "given back")
	var p protocol.PopAnswer
	var born int64
	seen := map[string][]byte{}
	for len(seen) < 3 {
		p = c.pop(popRequest(s.Session, "jobs", 3))
		for i := range p.Rows {
			seen[c.bodyOf(&p, i)] = append([]byte(nil), p.Rows[i].Receipt...)
			h, _, _, _ := codec.ReadRecord(p.Record(i))
			born = h.WallMs
		}
	}
	c.ack(s.Session, seen["done"])
	if res := c.change(s.Session,
		protocol.ChangeEntry{Receipt: seen["given back"], Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: 6 * 60 * 60 * 1000},
		protocol.ChangeEntry{Receipt: seen["kept"], Ordinal: 1, Cause: protocol.CauseRenew, InvisibleMs: 6 * 60 * 60 * 1000},
	); res[0].Status != protocol.OK || res[1].Status != protocol.OK {
		t.Fatalf("%+v", res)
	}
	// Given old segments of which everything but two messages is settled, one held and one waiting,
	r.fill(c, "jobs", 4)
	for range 200 {
		if p := c.pop(popRequest(s.Session, "jobs", 100)); len(p.Rows) > 0 {
			c.ack(s.Session, receipts(&p)...)
		}
	}
	r.cover()
	r.clock.addWall(retention.DefaultAge + time.Hour) // the lease clock does not jump
	r.restart()
	r.calm()
	c = r.dial()
	r.beatFor(c, s.Session, time.Minute)
	// when they go,
	if r.e.Log().First() == mmaplog.FirstPosition {
		t.Fatalf("nothing was removed: %s", r.e.leader().Retention.Held())
	}
	if r.copied() != 2 {
		t.Fatalf("%d messages were copied", r.copied())
	}
	// then the one that is held is settled by the receipt of before, also after a restart,
	r.restart()
	c = r.dial()
	if res := c.ack(s.Session, seen["kept"]); res[0].Status != protocol.OK {
		t.Fatalf("ack: %s %s", res[0].Status, res[0].Reason)
	}
	// and the one that waits comes again as itself, when its time has come.
	for range 6*60 + 1 {
		r.beatFor(c, s.Session, time.Minute)
	}
	p = c.pop(popRequest(s.Session, "jobs", 10))
	if len(p.Rows) != 1 || c.bodyOf(&p, 0) != "given back" || p.Rows[0].Attempt != 2 {
		t.Fatalf("%d messages came: %+v", len(p.Rows), p.Rows)
	}
	h, assigned, _, _ := codec.ReadRecord(p.Record(0))
	if h.Type != codec.TypeCopy || h.Born() != born || h.WallMs <= born {
		t.Fatalf("a record of type %d stored at %d, born at %d, was born at %d", h.Type, h.WallMs, h.Born(), born)
	}
	if place := codec.ParseMessagePlace(assigned); codec.MessageID(first[2].MessageID) != place.ID || place.Offset != first[2].Offset {
		t.Fatalf("it is %s at %d, was %x at %d", place.ID, place.Offset, first[2].MessageID, first[2].Offset)
	}
	c.ack(s.Session, receipts(&p)...)
	// And when the segment with the copies goes, so does what was kept of them.
	r.fill(c, "jobs", 4)
	for range 200 {
		if p := c.pop(popRequest(s.Session, "jobs", 100)); len(p.Rows) > 0 {
			c.ack(s.Session, receipts(&p)...)
		}
	}
	r.cover()
	r.clock.addWall(retention.DefaultAge + time.Hour)
	r.restart()
	r.calm()
	r.pass(time.Minute)
	if n := r.e.node.State.Topics.Copies(); n != 0 {
		t.Fatalf("%d copies are kept: %s", n, r.e.leader().Retention.Held())
	}
}

// TestAFewUnsettledMessagesKeepLittleLog: jobs that fail and wait for hours do not keep the log of all others.
func TestAFewUnsettledMessagesKeepLittleLog(t *testing.T) {
	t.Parallel()
	testsize.NeedTime(t)
	const segment = 64 << 10
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Age = segment, time.Second })
	c := r.dial()
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	s := c.register("g", "a").Session
	failed := 0
	for round := range 8 {
		// Given messages of which a sixth waits for hours,
		failed += r.failEverySixth(c, s, 8)
		// when the retention is over,
		r.review(c, s)
		t.Logf("%d messages wait, %d segments, %d copied, %d segments removed", failed, r.e.Log().Stats().Segments, r.copied(), r.removed())
		// then the log is at most twice as long as what waits, and the segments that there are at least.
		unsettled := failed * 2200
		if have, most := r.e.Log().Stats().Segments, 2*unsettled/segment+5; have > most {
			t.Errorf("round %d: %d segments for %d bytes that wait, at most %d are wanted: %s", round, have, unsettled, most, r.e.leader().Retention.Held())
		}
	}
	// No more was copied than was freed, and when nothing more is sent nothing more is copied.
	if bytes, freed := r.copied()*2200, r.removed()*segment; bytes > freed {
		t.Errorf("%d bytes were copied to free %d", bytes, freed)
	}
	// (What was begun may go on for some reviews.)
	idle, copied := 0, r.copied()
	for reviews := 0; idle < 10 && reviews < 40; reviews++ {
		r.cover()
		r.beatFor(c, s, retention.ReviewEveryMs*time.Millisecond)
		if idle++; r.copied() != copied {
			idle, copied = 0, r.copied()
		}
	}
	if idle < 10 {
		t.Errorf("messages are copied again and again though nothing was sent")
	}
	// All come when their time has come, once.
	r.restart()
	c = r.dial()
	for range 5*60 + 1 {
		r.beatFor(c, s, time.Minute)
	}
	came := map[uint64]bool{}
	for {
		p := c.pop(popRequest(s, "jobs", 100))
		if len(p.Rows) == 0 {
			break
		}
		for i := range p.Rows {
			_, assigned, _, err := codec.ReadRecord(p.Record(i))
			if err != nil {
				t.Fatal(err)
			}
			came[codec.ParseMessagePlace(assigned).Offset] = true
		}
		c.ack(s, receipts(&p)...)
	}
	if len(came) != failed || c.stat("messages_dropped") != 0 {
		t.Errorf("%d messages of %d came, %d were dropped", len(came), failed, c.stat("messages_dropped"))
	}
	r.review(c, s)
	if n := r.e.Log().Stats().Segments; n > 4 {
		t.Errorf("%d segments stay when all is settled: %s", n, r.e.leader().Retention.Held())
	}
}

// TestWhoKeepsOldLogIsTold: LIST_BACKLOG says for which group and topic old log stays, and why.
func TestWhoKeepsOldLogIsTold(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.Retention.Age = 64<<10, time.Second })
	c := r.dial()
	s := c.register("g", "a").Session
	c.sendBodies("jobs", "1", "2")
	r.fill(c, "jobs", 16)
	// Given a group that has not been given most messages of a topic, which are much of the log,
	p := c.pop(popRequest(s, "jobs", 1))
	held := receipts(&p)[0]
	c.sendBodies("idle", "1")
	p = c.pop(popRequest(s, "idle", 1))
	c.ack(s, receipts(&p)...)
	r.fill(c, "others", 4)
	r.cover()
	r.beatFor(c, s, retention.ReviewEveryMs*time.Millisecond)
	// then that topic is named, and no other one;
	rows, _ := c.listBacklog("", "g")
	if x := rows[[2]string{"jobs", "g"}]; x.KeptLog < 4*64<<10 || !strings.Contains(x.KeptWhy, "group g, which is behind in jobs. ") {
		t.Errorf("%+v", x)
	}
	if x := rows[[2]string{"idle", "g"}]; x.KeptLog != 0 || x.KeptWhy != "" {
		t.Errorf("%+v", x)
	}
	// when it is done, nothing is kept.
	c.change(s, protocol.ChangeEntry{Receipt: held, Ordinal: 1, Cause: protocol.CausePostponed})
	for p := c.pop(popRequest(s, "jobs", 10)); len(p.Rows) > 0; p = c.pop(popRequest(s, "jobs", 10)) {
		c.ack(s, receipts(&p)...)
	}
	r.review(c, s)
	rows, _ = c.listBacklog("", "g")
	if x := rows[[2]string{"jobs", "g"}]; x.KeptLog != 0 {
		t.Errorf("%+v", x)
	}
}

// TestAGroupThatComesBackKeepsItsStraggler: a group stopped holding data, and has a session again when the segment with the copy of its
// message is about to go.
func TestAGroupThatComesBackKeepsItsStraggler(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) {
		o.SegmentBytes = 64 << 10
		o.Retention.Bytes = 4 * 64 << 10
	})
	c := r.dial()
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{HoldMs: protocol.MinHoldMs}}, nil)
	s := c.register("g", "a")
	c.sendBodies("jobs", "kept")
	p := c.pop(popRequest(s.Session, "jobs", 1))
	later := protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: 10 * 60_000}
	if res := c.change(s.Session, later); res[0].Status != protocol.OK {
		t.Fatal(res[0].Status)
	}
	// Given a message that was copied forward, of a group that is idle for so long that it holds nothing,
	r.fill(c, "fill", 8)
	r.cover()
	r.pass(retention.ReviewEveryMs * time.Millisecond)
	if n := r.copied(); n == 0 {
		t.Fatal("nothing was copied")
	}
	r.fill(c, "fill", 8)
	c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s.Session}, nil)
	r.cover()
	r.advance(protocol.MinHoldMs * time.Millisecond)
	r.e.leader().Retention.WarnIdle()
	r.advance(protocol.MinHoldMs / 7 * time.Millisecond)
	// when the segment of the copy is about to go, and the group comes back,
	back := uint64(0)
	r.e.leader().Retention.BeforeRemove = func() {
		first := r.e.Log().First()
		r.e.node.State.Topics.CopiesBelow(r.e.Log().SegmentEnd(first), func(state.CopiedMessage) bool { back = first; return false })
		if back > 0 {
			r.e.leader().Retention.BeforeRemove = nil
			c.register("g", "a")
		}
	}
	copied := r.copied()
	r.clean()
	// then the segment stays until the message was copied once more.
	if first := r.e.Log().First(); back == 0 || first != back || r.copied() != copied {
		t.Fatalf("the log begins at %d, the copy was in the segment at %d; %d messages were copied", first, back, r.copied()-copied)
	}
	r.pass(retention.ReviewEveryMs * time.Millisecond)
	if first := r.e.Log().First(); first == back || r.copied() != copied+1 {
		t.Fatalf("the log still begins at %d, %d copied: %s", first, r.copied()-copied, r.e.leader().Retention.Held())
	}
	s = c.register("g", "a")
	for range 12 {
		r.beatFor(c, s.Session, time.Minute)
	}
	if p := c.pop(popRequest(s.Session, "jobs", 1)); len(p.Rows) != 1 || c.bodyOf(&p, 0) != "kept" {
		t.Fatalf("%d messages came", len(p.Rows))
	}
}

// What limits of topics and of the log do with parked messages and dead letters.

func TestParkedMessagesAreNotCopiedForEver(t *testing.T) {
	t.Parallel()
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
	t.Parallel()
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
