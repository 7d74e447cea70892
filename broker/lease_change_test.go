package broker

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func TestReceiptsThatAreNotGood(t *testing.T) {
	// Given a message leased by one session of a group, and another session, and another group,
	r := newRig(t, nil)
	c := r.dial()
	a, b := c.register("g", "a"), c.register("g", "b")
	other := c.register("other", "a")
	c.sendBodies("jobs", "x")
	p := c.pop(popRequest(a.Session, "jobs", 1))
	good := receipts(&p)[0]
	// when a receipt with any bit flipped is presented, it is refused and nothing changes;
	var flipped [][]byte
	for bit := range len(good) * 8 {
		f := append([]byte(nil), good...)
		f[bit/8] ^= 1 << (bit % 8)
		flipped = append(flipped, f)
	}
	for _, res := range c.ack(a.Session, flipped...) {
		if res.Status != protocol.InvalidReceipt {
			t.Fatalf("flipped: %+v", res)
		}
	}
	// the same for one cut short, one too long, none, one of another session, one of another group;
	for _, bad := range [][]byte{good[:79], append(append([]byte(nil), good...), 0), nil} {
		if res := c.ack(a.Session, bad); res[0].Status != protocol.InvalidReceipt {
			t.Fatalf("%d bytes: %+v", len(bad), res)
		}
	}
	if res := c.ack(b.Session, good); res[0].Status != protocol.InvalidReceipt {
		t.Fatalf("another session: %+v", res)
	}
	if res := c.ack(other.Session, good); res[0].Status != protocol.InvalidReceipt {
		t.Fatalf("another group: %+v", res)
	}
	if res := c.change(other.Session, protocol.ChangeEntry{Receipt: good, Ordinal: 1, InvisibleMs: 1000}); res[0].Status != protocol.InvalidReceipt {
		t.Fatalf("another group: %+v", res)
	}
	// a batch of good and bad has a result for each, and a receipt may stand in it twice;
	res := c.ack(a.Session, flipped[3], good, good)
	if res[0].Status != protocol.InvalidReceipt || res[1].Status != protocol.OK || res[2].Status != protocol.OK {
		t.Fatalf("mixed: %+v", res)
	}
	// and the holder's own has settled the message.
	if p := c.pop(popRequest(b.Session, "jobs", 1)); len(p.Rows) != 0 || p.Leased != 0 {
		t.Fatalf("%d rows, %d leased", len(p.Rows), p.Leased)
	}
}

func TestReleases(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "a")
	c.ok(protocol.OpUpdateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{BackOff: protocol.BackOffFixed, BackOffMinMs: 2000}}, nil)
	c.sendBodies("jobs", "x")
	pop := func() ([]byte, bool) {
		p := c.pop(popRequest(s.Session, "jobs", 1))
		if len(p.Rows) == 0 {
			return nil, false
		}
		return receipts(&p)[0], true
	}
	beat := func(d time.Duration) {
		for ; d > 0; d -= time.Second {
			r.advance(min(d, time.Second))
			c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s.Session}, nil)
		}
	}
	// Zero: visible at once; the receipt is void.
	got, _ := pop()
	if res := c.change(s.Session, protocol.ChangeEntry{Receipt: got, Ordinal: 1}); res[0].Status != protocol.OK {
		t.Fatalf("release: %+v", res)
	}
	if res := c.ack(s.Session, got); res[0].Status != protocol.Stale || res[0].Reason != protocol.ReasonReleased {
		t.Fatalf("ack after the release: %+v", res)
	}
	// Failed: back after the group's wait. The repetition is the same answer, and no second failure.
	got, ok := pop()
	if !ok {
		t.Fatal("a released message is not there")
	}
	failed := protocol.ChangeEntry{Receipt: got, Ordinal: 1, Cause: protocol.CauseFailed}
	first, again := c.change(s.Session, failed), c.change(s.Session, failed)
	if first[0].Status != protocol.OK || first[0] != again[0] || first[0].RemainingMs != 2000 {
		t.Fatalf("failed: %+v, again %+v", first, again)
	}
	beat(1900 * time.Millisecond)
	if _, ok := pop(); ok {
		t.Fatal("back before its wait was over")
	}
	beat(200 * time.Millisecond)
	p := c.pop(popRequest(s.Session, "jobs", 1))
	if len(p.Rows) != 1 || p.Rows[0].Failures != 1 || p.Rows[0].Attempt != 3 {
		t.Fatalf("rows %+v", p.Rows)
	}
	// Postponed: back when it says, counted nowhere.
	c.change(s.Session, protocol.ChangeEntry{Receipt: receipts(&p)[0], Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: 5000})
	beat(4900 * time.Millisecond)
	if _, ok := pop(); ok {
		t.Fatal("back before it was postponed to")
	}
	beat(300 * time.Millisecond)
	if p = c.pop(popRequest(s.Session, "jobs", 1)); len(p.Rows) != 1 || p.Rows[0].Failures != 1 || p.Rows[0].Expiries != 0 {
		t.Fatalf("rows %+v", p.Rows)
	}
}

func TestRenewals(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("jobs", "x")
	p := c.pop(popRequest(s.Session, "jobs", 1))
	if p.Rows[0].RenewalsLeft != 3 || p.Rows[0].RemainingMs != protocol.DefaultInvisibleMs {
		t.Fatalf("row %+v", p.Rows[0])
	}
	renew := func(ordinal, ms uint32) protocol.SettleResult {
		return c.change(s.Session, protocol.ChangeEntry{Receipt: receipts(&p)[0], Ordinal: ordinal, InvisibleMs: ms})[0]
	}
	if res := renew(2, 60_000); res.Status != protocol.Stale || res.Reason != protocol.ReasonOrdinal {
		t.Fatalf("an ordinal left out: %+v", res)
	}
	for i := range uint32(3) {
		if res := renew(i+1, 60_000*(i+1)); res.Status != protocol.OK || res.RenewalsLeft != uint16(2-i) || res.RemainingMs != 60_000*(i+1) {
			t.Fatalf("renewal %d: %+v", i+1, res)
		}
	}
	if res := renew(4, 600_000); res.Status != protocol.RenewLimit || res.RemainingMs != 180_000 {
		t.Fatalf("the 4th renewal: %+v", res)
	}
	if res := renew(4, 5_000); res.Status != protocol.OK || res.RemainingMs != 5_000 {
		t.Fatalf("shorter is allowed: %+v", res)
	}
	if res := renew(5, protocol.MaxInvisibleMs+1); res.Status != protocol.Invalid {
		t.Fatalf("over the limit: %+v", res)
	}
	for range 6 {
		r.advance(time.Second)
		c.ok(protocol.OpHeartbeat, 0, &protocol.HeartbeatRequest{Session: s.Session}, nil)
	}
	if res := renew(5, 5_000); res.Status != protocol.Stale || res.Reason != protocol.ReasonExpired || res.AgoMs == 0 {
		t.Fatalf("after the expiry: %+v", res)
	}
	if res := c.ack(s.Session, receipts(&p)...); res[0].Status != protocol.OK {
		t.Fatalf("the late ack of the newest holder: %+v", res)
	}
}

// TestBatchOfGoodAndBadChanges: each entry has its own status.
func TestBatchOfGoodAndBadChanges(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "a")
	c.sendBodies("jobs", "1", "2", "3", "4", "5")
	p := c.pop(popRequest(s.Session, "jobs", 5))
	got := receipts(&p)
	renew := func(receipt []byte, ordinal, ms uint32) protocol.ChangeEntry {
		return protocol.ChangeEntry{Receipt: receipt, Ordinal: ordinal, InvisibleMs: ms}
	}
	c.ack(s.Session, got[4])
	forged := append([]byte(nil), got[0]...)
	forged[50] ^= 4
	for i, want := range []struct {
		entry     protocol.ChangeEntry
		status    protocol.Status
		remaining uint32
	}{
		{renew(got[0], 1, 60_000), protocol.OK, 60_000},
		{renew(forged, 1, 60_000), protocol.InvalidReceipt, 0},
		{renew(got[1], 1, protocol.MaxInvisibleMs+1), protocol.Invalid, 0},
		{renew(got[1], 1, 9), protocol.Invalid, 0},
		{renew(got[1], 1, 5_000), protocol.OK, 5_000},             // shorter: exact
		{renew(got[2], 1, 0), protocol.OK, 0},                     // a release
		{renew(got[2], 1, 0), protocol.OK, 0},                     // repeated
		{renew(got[2], 2, 60_000), protocol.Stale, 0},             // and gone
		{renew(got[0], 1, 60_000), protocol.OK, 60_000},           // repeated: no budget spent
		{renew(got[0], 2, 120_000), protocol.OK, 120_000},         //
		{renew(got[0], 3, 180_000), protocol.OK, 180_000},         //
		{renew(got[0], 4, 240_000), protocol.RenewLimit, 180_000}, // the 4th
		{renew(got[4], 1, 60_000), protocol.AlreadySettled, 0},
		{renew(got[3][:40], 1, 60_000), protocol.InvalidReceipt, 0},
	} {
		// One by one and in one batch they come to the same; here one batch with a good one on each side.
		res := c.change(s.Session, renew(got[3], uint32(i)+1, 25_000), want.entry)
		if res[1].Status != want.status || res[1].RemainingMs != want.remaining {
			t.Errorf("entry %d: %+v, want %s, %d ms", i, res[1], want.status, want.remaining)
		}
		if res[0].Status != protocol.OK || res[0].RemainingMs != 25_000 {
			t.Errorf("the good one beside entry %d: %+v", i, res[0])
		}
	}
}

// remaining is what an answer tells of the time of each lease, in seconds.
func remaining(p *protocol.PopAnswer) (list []uint32) {
	for i := range p.Rows {
		list = append(list, p.Rows[i].RemainingMs/1000)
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
