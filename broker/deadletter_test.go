package broker

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/text/errorprint"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// TestDeadLetters: a message that fails too often is a dead letter of its group and of no other, over a restart, too;
// one sees why; and a retry gives it to this group again, with all counts at zero.
func TestDeadLetters(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	sent := c.send("jobs", codec.Message{Key: "order-1", Body: []byte("charge")})[0]
	billing, shipping := c.limited("billing", protocol.GroupRules{MaxFailures: 3}), c.limited("shipping", protocol.GroupRules{})
	for i := range 3 {
		r.advance(time.Second)
		c.failOnce(billing, "jobs", fmt.Sprintf("card %d declined", i))
	}
	for range 5 { // without a limit it comes back for ever
		c.failOnce(shipping, "jobs", "")
	}
	if p := c.pop(popRequest(billing, "jobs", 1)); len(p.Rows) != 0 {
		t.Fatal("a dead letter is given out")
	}
	r.restart()
	c = r.dial()
	list := c.dead(protocol.ListDeadRequest{Group: "billing", Bodies: true})
	if len(list) != 1 {
		t.Fatalf("%d dead letters", len(list))
	}
	d := &list[0]
	if d.Topic != "jobs" || d.Queue != sent.Queue || d.Offset != sent.Offset || d.MessageID != sent.MessageID || d.Key != "order-1" ||
		d.Failures != 3 || d.Attempts != 3 || d.End != protocol.AttemptFailed || d.Error != "card 2 declined" || d.ConsumerID != "host-billing" ||
		int64(d.DiedMs) != r.clock.wall.UnixMilli() || d.Print != errorprint.Of("card 7 declined") || !bytes.Contains(d.Record, []byte("charge")) {
		t.Errorf("%+v", d)
	}
	if list := c.dead(protocol.ListDeadRequest{Group: "shipping"}); len(list) != 0 {
		t.Errorf("another group has it, too: %+v", list)
	}
	a := c.attempts("billing", "jobs", sent)
	var errors []string
	for _, x := range a.Attempts {
		errors = append(errors, fmt.Sprintf("%d: %s", x.Number, x.Error))
	}
	if got := strings.Join(errors, ", "); got != "3: card 2 declined, 2: card 1 declined, 1: card 0 declined" {
		t.Errorf("attempts: %s", got)
	}
	if n := len(c.attempts("shipping", "jobs", sent).Attempts); n != 5 {
		t.Errorf("%d attempts of the other group", n)
	}
	ref := &protocol.DeadRequest{Group: "billing", Topic: "jobs", Entries: []protocol.DeadRef{{Queue: d.Queue, Offset: d.Offset, Token: d.Token}, {Queue: d.Queue, Offset: d.Offset, Token: d.Token}}}
	var done protocol.DeadAnswer
	if c.ok(protocol.OpRetryDead, 0, ref, &done); done.Results[0] != protocol.OK || done.Results[1] != protocol.OK {
		t.Errorf("retry: %v", done.Results)
	}
	if c.ok(protocol.OpRetryDead, 0, ref, &done); done.Results[0] != protocol.NotDead {
		t.Errorf("the same retry again: %v", done.Results)
	}
	billing = c.register("billing", "host-billing").Session
	p := c.pop(popRequest(billing, "jobs", 1))
	if len(p.Rows) != 1 || p.Rows[0].Attempt != 1 || p.Rows[0].Failures != 0 {
		t.Fatalf("after the retry: %+v", p.Rows)
	}
	c.ack(billing, p.Rows[0].Receipt)
	if n := len(c.attempts("billing", "jobs", sent).Attempts); n != 3 {
		t.Errorf("the job is done, and has %d earlier attempts instead of 3", n)
	}
}

// TestEachLimitMakesDeadLetters: expiries and lost sessions count, too, and a rejection needs no limit.
func TestEachLimitMakesDeadLetters(t *testing.T) {
	for _, test := range []struct {
		name  string
		rules protocol.GroupRules
		end   protocol.AttemptEnd
		times int
		once  func(c *conn, session *uint64, p *protocol.PopAnswer)
	}{
		{"expiries", protocol.GroupRules{MaxExpiries: 2, MaxFailures: 1}, protocol.AttemptExpired, 2, func(c *conn, _ *uint64, _ *protocol.PopAnswer) {
			c.r.advance(1500 * time.Millisecond)
		}},
		{"session losses", protocol.GroupRules{MaxSessionLosses: 2}, protocol.AttemptLost, 2, func(c *conn, session *uint64, _ *protocol.PopAnswer) {
			*session = c.register("g", "host-g").Session // fences the one before
		}},
		{"rejection", protocol.GroupRules{}, protocol.AttemptRejected, 1, func(c *conn, session *uint64, p *protocol.PopAnswer) {
			reject := protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseReject, Reason: "no such customer"}
			for range 2 { // the second is a repetition
				if res := c.change(*session, reject); res[0].Status != protocol.OK {
					c.r.t.Errorf("%+v", res[0])
				}
			}
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			r := newRig(t, nil)
			c := r.dial()
			c.sendBodies("jobs", "x")
			session := c.limited("g", test.rules)
			for i := range test.times {
				if n := len(c.dead(protocol.ListDeadRequest{Group: "g"})); n != 0 {
					t.Fatalf("%d dead letters after %d times", n, i)
				}
				pop := popRequest(session, "jobs", 1)
				pop.InvisibleMs = 1000
				p := c.pop(pop)
				if len(p.Rows) != 1 {
					t.Fatalf("%d messages", len(p.Rows))
				}
				test.once(c, &session, &p)
				r.advance(3 * time.Second)
				c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: session}, nil)
			}
			list := c.dead(protocol.ListDeadRequest{Group: "g"})
			if len(list) != 1 || list[0].End != test.end {
				t.Fatalf("%+v", list)
			}
		})
	}
}

// TestLateAckSettlesDeadLetter: the work of a lease that ended by time was done after all.
func TestLateAckSettlesDeadLetter(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "x")
	session := c.limited("g", protocol.GroupRules{MaxExpiries: 1})
	pop := popRequest(session, "jobs", 1)
	pop.InvisibleMs = 1000
	p := c.pop(pop)
	r.advance(2 * time.Second)
	if n := len(c.dead(protocol.ListDeadRequest{Group: "g"})); n != 1 {
		t.Fatalf("%d dead letters", n)
	}
	if res := c.ack(session, p.Rows[0].Receipt); res[0].Status != protocol.OK {
		t.Errorf("%+v", res[0])
	}
	if n := len(c.dead(protocol.ListDeadRequest{Group: "g"})); n != 0 {
		t.Errorf("%d dead letters after the ack", n)
	}
}

// TestDeadLettersArePagedAndDropped: a page has what it asks for, by fingerprint, too; what is dropped never comes
// back.
func TestDeadLettersArePagedAndDropped(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	session := c.limited("g", protocol.GroupRules{MaxFailures: 1})
	for _, topic := range []string{"a", "b"} {
		for i := range 5 {
			c.sendBodies(topic, "x")
			c.failOnce(session, topic, fmt.Sprintf("%s %d failed", []string{"row", "line"}[i%2], i))
		}
	}
	if n := len(c.dead(protocol.ListDeadRequest{Group: "g"})); n != 10 {
		t.Errorf("%d dead letters", n)
	}
	list := c.dead(protocol.ListDeadRequest{Group: "g", Topic: "b", Print: errorprint.Of("line 0 failed")})
	if len(list) != 2 || list[0].Topic != "b" || list[0].Error != "line 1 failed" {
		t.Errorf("%+v", list)
	}
	drop := &protocol.DeadRequest{Group: "g", Topic: "b"}
	for _, d := range list {
		drop.Entries = append(drop.Entries, protocol.DeadRef{Queue: d.Queue, Offset: d.Offset, Token: d.Token})
	}
	c.ok(protocol.OpDropDead, 0, drop, nil)
	r.restart()
	c = r.dial()
	if n := len(c.dead(protocol.ListDeadRequest{Group: "g", Topic: "b"})); n != 3 {
		t.Errorf("%d are left", n)
	}
	if p := c.pop(popRequest(c.register("g", "h").Session, "b", 10)); len(p.Rows) != 0 {
		t.Errorf("%d of them are given out", len(p.Rows))
	}
}

// TestDeadLettersAreKeptForAsLongAsTheirGroupSays, and no longer.
func TestDeadLettersAreKeptForAsLongAsTheirGroupSays(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "x", "y")
	session := c.limited("g", protocol.GroupRules{MaxFailures: 1, DeadForMs: 60_000})
	c.failOnce(session, "jobs", "")
	r.advance(30 * time.Second)
	c.failOnce(c.register("g", "h").Session, "jobs", "")
	r.advance(29 * time.Second)
	if n := len(c.dead(protocol.ListDeadRequest{Group: "g"})); n != 2 {
		t.Errorf("%d dead letters after 59 s", n)
	}
	r.advance(2 * time.Second)
	if n := len(c.dead(protocol.ListDeadRequest{Group: "g"})); n != 1 {
		t.Errorf("%d dead letters after 61 s", n)
	}
}

// TestDeadLettersOutliveTheLog: a dead letter stays whole when the segments go that it, its attempts and its checkpoint
// were written to, also that of a group which is away for so long that it holds no other data.
func TestDeadLettersOutliveTheLog(t *testing.T) {
	r := newRig(t, func(o *Options) { o.SegmentBytes = 64 << 10 })
	c := r.dial()
	sent := c.sendBodies("jobs", "first")[0]
	session := c.limited("g", protocol.GroupRules{MaxFailures: 20, HoldMs: protocol.MinHoldMs})
	for i := range 20 {
		p := c.pop(popRequest(session, "jobs", 1))
		c.change(session, protocol.ChangeEntry{
			Receipt: p.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed, Reason: fmt.Sprintf("error %d", i), Checkpoint: []byte("page 7"),
		})
		if i%5 == 0 { // so that they lie in several segments
			r.fill(c, "old", 1)
		}
	}
	for range 3 {
		r.fillAndRetire(3)
	}
	if _, position := codec.MessageID(sent.MessageID).Birth(); r.e.Log().First() <= position {
		t.Fatal("the segment of the message is there")
	}
	for range 2 {
		list := c.dead(protocol.ListDeadRequest{Group: "g", Bodies: true})
		if len(list) != 1 || list[0].Error != "error 19" || !bytes.Contains(list[0].Record, []byte("first")) {
			t.Fatalf("%+v", list)
		}
		a := c.attempts("g", "jobs", sent)
		if string(a.Checkpoint) != "page 7" || len(a.Attempts) != codec.MaxAttempts {
			t.Fatalf("%d attempts, checkpoint %q", len(a.Attempts), a.Checkpoint)
		}
		for i, x := range a.Attempts {
			if want := fmt.Sprintf("error %d", 19-i); x.Error != want || int(x.Number) != 20-i {
				t.Errorf("attempt %d is %+v, want %q", i, x, want)
			}
		}
		r.restart()
		c = r.dial()
	}
	d := c.dead(protocol.ListDeadRequest{Group: "g"})[0]
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{{Queue: d.Queue, Offset: d.Offset, Token: d.Token}}}, nil)
	if p := c.pop(popRequest(c.register("g", "h").Session, "jobs", 1)); len(p.Rows) != 1 || c.bodyOf(&p, 0) != "first" {
		t.Errorf("%+v", p.Rows)
	}
}

// TestTopicOfDeadLetters: each dead letter can be read like any message, once, also over a restart; an ack there is
// one of the copy only.
func TestTopicOfDeadLetters(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	session := c.limited("billing", protocol.GroupRules{MaxFailures: 1})
	publish := func() {
		t.Helper()
		r.commit()
		r.e.leader().CopyDeadLetters()
		r.commit()
	}
	c.send("jobs", codec.Message{Key: "order-1", UniqueKey: "u-1", Body: []byte("charge"), Properties: []codec.Property{{Name: "tenant", Value: "7"}}})
	c.failOnce(session, "jobs", "card declined")
	publish()
	r.restart()
	c = r.dial()
	publish()
	reader := c.limited("auditors", protocol.GroupRules{MaxFailures: 1})
	p := c.pop(popRequest(reader, "%DLQ%billing", 10))
	if len(p.Rows) != 1 || c.bodyOf(&p, 0) != "charge" {
		t.Fatalf("%d messages", len(p.Rows))
	}
	_, _, payload, err := codec.ReadRecord(p.Record(0))
	if err != nil {
		t.Fatal(err)
	}
	var v codec.View
	if err := v.Parse(payload); err != nil {
		t.Fatal(err)
	}
	m := v.Message()
	want := map[string]string{
		"tenant": "7", "leasemq-dead-topic": "jobs", "leasemq-dead-error": "card declined", "leasemq-dead-cause": "failed", "leasemq-dead-attempts": "1", "leasemq-dead-unique-key": "u-1",
		"leasemq-dead-id": codec.MessageID(c.dead(protocol.ListDeadRequest{Group: "billing"})[0].MessageID).String(),
	}
	for _, x := range m.Properties {
		if want[x.Name] != x.Value {
			t.Errorf("property %s is %q", x.Name, x.Value)
		}
		delete(want, x.Name)
	}
	if len(want) > 0 || m.Key != "order-1" {
		t.Errorf("missing: %v; key %q", want, m.Key)
	}
	if c.ack(reader, p.Rows[0].Receipt); len(c.dead(protocol.ListDeadRequest{Group: "billing"})) != 1 {
		t.Error("an ack of the copy has ended the dead letter")
	}
	if a := c.call(protocol.OpSend, 0, &protocol.SendRequest{Topic: "%DLQ%billing", Queue: protocol.AnyQueue, Messages: [][]byte{payload}}); a.Status != protocol.Invalid {
		t.Errorf("a SEND to the topic: %s", a.Status)
	}
	// Those of a topic of dead letters that die again are not copied.
	c.send("jobs", codec.Message{Body: []byte("second")})
	c.failOnce(c.register("billing", "w").Session, "jobs", "")
	publish()
	c.failOnce(reader, "%DLQ%billing", "")
	publish()
	if _, ok := r.e.node.State.Topics.Named("%DLQ%auditors"); ok || r.e.node.State.Leases.Unpublished() != 0 {
		t.Errorf("dead letters of dead letters are copied: %t, %d are left", ok, r.e.node.State.Leases.Unpublished())
	}
	if n := len(c.dead(protocol.ListDeadRequest{Group: "auditors"})); n != 1 {
		t.Errorf("%d dead letters of the readers", n)
	}
}

// Each PUBLISHED record stands for one hold of the lock, and one wake-up of the log's writer.
func TestDeadLettersAreCopiedInSlices(t *testing.T) {
	for _, x := range []struct{ letters, bodyBytes, wantSlices int }{{150, 10, 2}, {30, 10 << 10, 2}} {
		r := newRig(t, nil)
		c := r.dial()
		session := c.limited("billing", protocol.GroupRules{MaxFailures: 1})
		for range x.letters {
			c.sendBodies("jobs", strings.Repeat("x", x.bodyBytes))
			c.failOnce(session, "jobs", "card declined")
		}
		before := r.e.Log().Appended()
		r.e.leader().CopyDeadLetters()
		r.commit()
		records := map[codec.Type]int{}
		err := r.e.Log().Scan(t.Context(), before, r.e.Log().Appended(), func(rec mmaplog.Record) error {
			records[rec.Header.Type]++
			return nil
		})
		left := r.e.node.State.Leases.Unpublished()
		if err != nil || left != 0 || records[codec.TypeMessage] != x.letters || records[codec.TypePublished] != x.wantSlices {
			t.Errorf("%+v: %d copies in %d slices, and %d are left: %v", x, records[codec.TypeMessage], records[codec.TypePublished], left, err)
		}
	}
}

// TestCopiesOfDeadLettersLeaveUniqueKeysToOthers: each copy has one, and waits while its topic has its share of them.
func TestCopiesOfDeadLettersLeaveUniqueKeysToOthers(t *testing.T) {
	t.Parallel()
	const limit, letters = 8, 8
	r := newRig(t, func(o *Options) { o.Limits.UniqueKeys = limit })
	c := r.dial()
	session := c.limited("billing", protocol.GroupRules{MaxFailures: 1})
	for range letters {
		c.sendBodies("jobs", "charge")
		c.failOnce(session, "jobs", "card declined")
	}
	copied := func() int {
		r.commit()
		r.e.leader().CopyDeadLetters()
		return letters - r.e.node.State.Leases.Unpublished()
	}
	if got := copied(); got != limit/2 {
		t.Errorf("%d dead letters are copied", got)
	}
	if got := c.send("other", codec.Message{UniqueKey: "u-1", Body: []byte("x")}); got[0].Status != protocol.OK {
		t.Errorf("a keyed send to another topic: %s", got[0].Status)
	}
	r.advance(deadTopicKeyMs*time.Millisecond + time.Second)
	if got := copied(); got != letters {
		t.Errorf("%d dead letters are copied when the keys have expired", got)
	}
}

// TestTopicOfDeadLettersIsReadBeforeThereAreAny: a reader may begin before the first dead letter, and before the group.
func TestTopicOfDeadLettersIsReadBeforeThereAreAny(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	reader := c.register("auditors", "a").Session
	request := popRequest(reader, "%DLQ%billing", 10)
	if a := c.call(protocol.OpPop, 0, request); a.Status != protocol.TopicNotFound {
		t.Fatalf("without the flag that makes it: %s", a.Status)
	}
	if a := c.call(protocol.OpPop, protocol.FlagCreate, request); a.Status != protocol.Empty {
		t.Fatalf("%s: %s", a.Status, a.body)
	}
	c.send("jobs", codec.Message{Body: []byte("charge")})
	c.failOnce(c.limited("billing", protocol.GroupRules{MaxFailures: 1}), "jobs", "card declined")
	r.commit()
	r.e.leader().CopyDeadLetters()
	r.commit()
	p := c.pop(request)
	if len(p.Rows) != 1 || c.bodyOf(&p, 0) != "charge" {
		t.Fatalf("%d messages", len(p.Rows))
	}
	if slot, ok := r.e.node.State.Topics.Named("%DLQ%billing"); !ok || r.e.node.State.Topics.At(slot).Queues != 1 {
		t.Error("the topic has not one queue")
	}
}
