package broker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// asking is a message that asks for leases of a length in ms.
func asking(body string, ms int) codec.Message {
	return codec.Message{Body: []byte(body), Properties: []codec.Property{{Name: codec.PropertyInvisible, Value: fmt.Sprint(ms)}}}
}

// fitting is a connection of a client that takes leases of any length, and a session of a group whose leases are 30 s long,
// and 10 min at most.
func (r *rig) fitting(group string) (*conn, uint64) {
	r.t.Helper()
	c := r.dial()
	c.hello(protocol.Features)
	rules := protocol.GroupRules{MaxInvisibleMs: 600_000}
	c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: group, Rules: rules}, nil)
	return c, c.register(group, "w").Session
}

// remaining is what an answer tells of the time of each lease, in seconds.
func remaining(p *protocol.PopAnswer) (list []uint32) {
	for i := range p.Rows {
		list = append(list, p.Rows[i].RemainingMs/1000)
	}
	return list
}

// left is how long each lease of a group lasts, in seconds, as LIST_LEASES has it.
func (c *conn) left(group string) (list []uint64) {
	c.r.t.Helper()
	for _, l := range c.leases(protocol.ListLeasesRequest{Group: group, Max: 100}) {
		list = append(list, l.LeftMs/1000)
	}
	return list
}

// TestOwnLengths: the messages of one batch have leases of the lengths that they ask for, within the group's rules, also
// after a crash.
func TestOwnLengths(t *testing.T) {
	r := newRig(t, nil)
	c, session := r.fitting("g")
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	c.send("jobs", asking("quick", 5000), codec.Message{Body: []byte("usual")}, asking("slow", 300_000), asking("endless", 1<<40), asking("no time", 1))
	r.commit()
	p := c.pop(popRequest(session, "jobs", 10))
	want := []uint32{5, 30, 300, 600, 0}
	if got := remaining(&p); !slices.Equal(got, want) {
		t.Fatalf("leases of %v s, want %v", got, want)
	}
	if p.Rows[4].RemainingMs != protocol.MinInvisibleMs {
		t.Errorf("the shortest lease is %d ms", p.Rows[4].RemainingMs)
	}
	if got := c.left("g"); !slices.Equal(got, []uint64{5, 30, 300, 600, 0}) {
		t.Errorf("the broker has leases of %v s", got)
	}
	r.restart()
	c = r.dial()
	if got := c.left("g"); !slices.Equal(got, []uint64{5, 30, 300, 600, 0}) {
		t.Errorf("leases of %v s after a crash", got)
	}
	// They are renewed, and end, like others.
	beat := func() { c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: session}, nil) }
	if got := c.change(session, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, InvisibleMs: 60_000})[0]; got.Status != protocol.OK || got.RenewalsLeft != 2 {
		t.Errorf("the renewal of a short one: %+v", got)
	}
	for range 7 {
		r.advance(5 * time.Second)
		beat()
	}
	if got := c.left("g"); !slices.Equal(got, []uint64{25, 265, 565}) {
		t.Errorf("after 35 s the group has leases of %v s", got)
	}
}

// TestOwnLengthOfEachGrant: a message keeps what it asks for when it is given out again, was delayed, or was a dead letter.
func TestOwnLengthOfEachGrant(t *testing.T) {
	r := newRig(t, nil)
	c, session := r.fitting("g")
	m := asking("slow", 300_000)
	m.Delayed, m.DeliverAt = true, 1000
	c.send("jobs", m)
	r.commit()
	c.pop(popRequest(session, "jobs", 1))
	r.advance(2 * time.Second)
	r.commit()
	take := func(when string) []byte {
		t.Helper()
		p := c.pop(popRequest(session, "jobs", 1))
		if got := remaining(&p); !slices.Equal(got, []uint32{300}) {
			t.Fatalf("%s: %v s", when, got)
		}
		return p.Rows[0].Receipt
	}
	c.change(session, protocol.ChangeEntry{Receipt: take("delayed"), Ordinal: 1, Cause: protocol.CausePostponed, Checkpoint: []byte("half")})
	// With a checkpoint a worker reads the messages.
	c.change(session, protocol.ChangeEntry{Receipt: take("given back"), Ordinal: 1, Cause: protocol.CauseReject})
	dead := c.dead(protocol.ListDeadRequest{Group: "g"})
	if len(dead) != 1 {
		t.Fatalf("%d dead letters", len(dead))
	}
	c.ok(protocol.OpRetryDead, 0, &protocol.DeadRequest{Group: "g", Topic: "jobs", Entries: []protocol.DeadRef{{Queue: dead[0].Queue, Offset: dead[0].Offset, Token: dead[0].Token}}}, nil)
	take("a dead letter")
}

// TestOwnLengthAndPop: an invisible time that the pop names goes before that of the message. A client that does not know
// of such leases gets no shorter ones. The repetition of a pop tells what there is.
func TestOwnLengthAndPop(t *testing.T) {
	r := newRig(t, nil)
	c, session := r.fitting("g")
	old := r.dial()
	send := func() {
		c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
		c.send("jobs", asking("quick", 5000), asking("slow", 300_000))
		r.commit()
	}
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	send()
	named := popRequest(session, "jobs", 10)
	named.InvisibleMs = 60_000
	p := c.pop(named)
	if got := remaining(&p); !slices.Equal(got, []uint32{60, 60}) {
		t.Errorf("a pop for 60 s: %v s", got)
	}
	send()
	p = old.pop(popRequest(session, "jobs", 10))
	if got := remaining(&p); !slices.Equal(got, []uint32{30, 300}) {
		t.Errorf("an old client: %v s", got)
	}
	send()
	again := popRequest(session, "jobs", 10)
	again.Sequence = 1
	c.pop(again)
	r.advance(time.Second)
	p = c.pop(again)
	if got := remaining(&p); !slices.Equal(got, []uint32{4, 299}) {
		t.Errorf("repeated after a second: %v s", got)
	}
}

// TestShortenedLeaseEndsAtItsTime: the next one gets the message at once when a lease is over that its holder has
// shortened, which counts as an expiry. Any other lease is followed by a second for a late ack.
func TestShortenedLeaseEndsAtItsTime(t *testing.T) {
	for _, snapshot := range []bool{false, true} {
		r := newRig(t, nil)
		c, session := r.fitting("g")
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
		c.sendBodies("jobs", "shortened", "shortened and extended")
		r.commit()
		p := c.pop(popRequest(session, "jobs", 2))
		change := func(i int, ordinal, ms uint32) {
			t.Helper()
			if got := c.change(session, protocol.ChangeEntry{Receipt: p.Rows[i].Receipt, Ordinal: ordinal, InvisibleMs: ms})[0]; got.Status != protocol.OK {
				t.Fatal(got)
			}
		}
		change(0, 1, 2000)
		change(1, 1, 1000)
		change(1, 2, 2000)
		if snapshot {
			if _, err := r.e.Snapshot(); err != nil {
				t.Fatal(err)
			}
			r.restart()
			c = r.dial()
		}
		r.advance(1750 * time.Millisecond)
		if got := c.pop(popRequest(session, "jobs", 2)); len(got.Rows) != 0 {
			t.Fatalf("%d messages before the time", len(got.Rows))
		}
		r.advance(250 * time.Millisecond)
		if got := c.pop(popRequest(session, "jobs", 2)); len(got.Rows) != 1 || c.bodyOf(&got, 0) != "shortened" || got.Rows[0].Expiries != 1 {
			t.Fatalf("at its time, snapshot %t: %+v", snapshot, got.Rows)
		}
		r.advance(time.Second)
		if got := c.pop(popRequest(session, "jobs", 2)); len(got.Rows) != 1 || got.Rows[0].Expiries != 1 {
			t.Fatalf("a second later: %+v", got.Rows)
		}
	}
}

// TestAskingForWhatIsLeft: a client that asks for what is left of a lease, and so for a little less, has shortened nothing.
func TestAskingForWhatIsLeft(t *testing.T) {
	r := newRig(t, nil)
	c, session := r.fitting("g")
	c.sendBodies("jobs", "x")
	r.commit()
	request := popRequest(session, "jobs", 1)
	request.InvisibleMs = 2000
	p := c.pop(request)
	c.change(session, protocol.ChangeEntry{Receipt: p.Rows[0].Receipt, Ordinal: 1, InvisibleMs: 1750})
	r.advance(2500 * time.Millisecond)
	if got := c.pop(request); len(got.Rows) != 0 {
		t.Error("a late ack had no time")
	}
	r.advance(250 * time.Millisecond)
	if got := c.pop(request); len(got.Rows) != 1 {
		t.Error("the message does not come again")
	}
}
