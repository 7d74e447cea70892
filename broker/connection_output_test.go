package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

func TestWaitingPopsAreBoundedByCount(t *testing.T) {
	t.Parallel()
	testsize.NeedTime(t)
	// Given sessions of one connection that wait with as many pops as they may, each for up to 1 MiB,
	r := newRig(t, nil)
	c := r.dial()
	ids, last := c.parkAll("jobs")
	r.commit()
	c.read()
	if len(c.answers) != 0 {
		t.Fatalf("%d of %d pops were answered", len(c.answers), len(ids))
	}
	// then one more of a session is refused, and one more on the connection,
	var why protocol.ErrorBody
	if a := c.wait(c.parkPop(last, "jobs")); a.Status != protocol.LimitExceeded || why.Decode(a.body) != nil || why.Detail != protocol.MaxSessionWaitingPops {
		t.Fatalf("status %s, %+v", a.Status, why)
	}
	other := c.register("g", "other").Session
	if a := c.wait(c.parkPop(other, "jobs")); a.Status != protocol.LimitExceeded || why.Decode(a.body) != nil || why.Detail != protocol.MaxWaitingPops {
		t.Fatalf("status %s, %+v", a.Status, why)
	}
	// and each that waits is answered once.
	r.advance(6 * time.Second)
	for id := range ids {
		if a := c.wait(id); a.Status != protocol.Empty {
			t.Fatalf("status %s", a.Status)
		}
	}
}

// TestPopsAreGrantedWhatCanBeSent: however many pops wait, messages are leased as the client reads its answers.
func TestPopsAreGrantedWhatCanBeSent(t *testing.T) {
	t.Parallel()
	const pops, size = 40, 600 << 10
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.RingBytes = 64<<20, 64<<20 })
	stuck, sender := r.dial(), r.dial()
	var ids []uint64
	for i := range pops {
		ids = append(ids, stuck.parkPop(stuck.register("g", fmt.Sprint(i)).Session, "jobs"))
	}
	late := stuck.register("g", "late").Session
	r.commit()
	stuck.read()

	// Given a client that reads nothing while more messages come than may be on their way to it,
	body := make([]byte, size)
	for range pops {
		sender.send("jobs", codec.Message{Body: body})
	}
	r.commit()
	r.advance(time.Second)
	leased := func() int {
		sec := r.e.enter()
		defer sec.Unlock()
		return sec.State.Leases.Unsettled()
	}
	first := leased()
	if got := len(stuck.out); got > popOutput+size || got < popOutput-protocol.MaxPopBytes-size || first != got/size {
		t.Fatalf("%d bytes in the output, %d messages leased", got, first)
	}
	// then a pop that would not wait is not told that there is nothing: it waits for its turn.
	at := stuck.start(protocol.OpPop, 0, popRequest(late, "jobs", 1))
	r.advance(time.Second)
	if n := leased(); n != first {
		t.Fatalf("%d messages are leased, %d were", n, first)
	}
	// Another connection is served meanwhile.
	if p := sender.pop(popRequest(sender.register("g", "sender").Session, "jobs", 1)); len(p.Rows) != 1 {
		t.Fatal("another connection gets nothing")
	}
	// What the system has taken makes room, piece by piece.
	answered := map[uint64]answer{}
	for deadline := time.Now().Add(patience); len(answered) < pops; {
		if time.Now().After(deadline) {
			t.Fatalf("%d of %d pops are answered", len(answered), pops)
		}
		if len(stuck.out) > popOutput+size {
			t.Fatalf("%d bytes in the output", len(stuck.out))
		}
		stuck.read()
		for id, a := range stuck.answers {
			answered[id] = a
			delete(stuck.answers, id)
		}
		r.advance(leader.FineTick)
	}
	got := 0
	for _, id := range append(ids, at) {
		if a, ok := answered[id]; ok && a.Status == protocol.OK {
			got++
		}
	}
	if got != pops-1 {
		t.Fatalf("%d messages came, one of %d went elsewhere", got, pops)
	}
	// The count ends where it began.
	if x, full := r.inspect(stuck), r.e.leader().Inspect().HeldBackConns; x.Output != 0 || x.Watched || full != 0 {
		t.Fatalf("%d bytes are on their way, watched %t, %d connections are full", x.Output, x.Watched, full)
	}
}

// TestOutputThatLeavesAtOnceNeedsNoTick: while the system takes everything, waiting pops are served one wake-up after
// the other.
func TestOutputThatLeavesAtOnceNeedsNoTick(t *testing.T) {
	t.Parallel()
	const pops = 24
	r := newRig(t, func(o *Options) { o.SegmentBytes, o.RingBytes = 64<<20, 64<<20 })
	c, sender := r.dial(), r.dial()
	for i := range pops {
		c.parkPop(c.register("g", fmt.Sprint(i)).Session, "jobs")
	}
	r.commit()
	c.read()
	clear(c.answers)
	for range pops {
		sender.send("jobs", codec.Message{Body: make([]byte, 900<<10)})
	}
	r.until("the answers to all pops, without a tick", func() bool { c.read(); return len(c.answers) >= pops })
}

// TestACreditForSessions: with the feature pops that wait and long sends do not stand in each other's way; without it
// they do as before.
func TestACreditForSessions(t *testing.T) {
	for _, features := range []uint64{0, protocol.Features, ^uint64(0)} {
		r := newRig(t, nil)
		c := r.dial()
		var hello protocol.HelloAnswer
		c.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: 1, Features: features}, &hello)
		if hello.Features != features&(protocol.Features|protocol.FeatureRuns)&^(protocol.FeatureLogin|protocol.FeatureCluster|protocol.FeatureRelayed) { // one broker, no users
			t.Fatalf("features %x of %x", hello.Features, features)
		}
		// A second HELLO changes nothing: requests are counted already.
		c.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: 1, Features: ^features}, &hello)
		s := c.register("g", "a").Session
		c.parkPop(s, "jobs")
		r.commit()

		req := popRequest(s, "jobs", 1)
		req.Slot, req.Sequence = protocol.MaxPopSlotWide, 1
		status := c.call(protocol.OpPop, 0, req).Status
		// A request as long as the credit, which is too long for the log of this broker.
		send := protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue, Messages: [][]byte{make([]byte, r.e.node.Limits.CreditBytes)}}
		id := c.start(protocol.OpSend, 0, &send)
		if features == 0 {
			if status != protocol.Invalid || c.failed != protocol.FlowViolation {
				t.Errorf("without the feature: pop in a high slot %s, long send: %s", status, c.failed)
			}
			continue
		}
		if status != protocol.Empty || c.failed != protocol.OK {
			t.Errorf("with the feature: pop in a high slot %s, long send: %s %s", status, c.failed, c.why)
		}
		c.wait(id)
		if state := r.inspect(c); state.Unanswered != 0 || state.OfSessions == 0 {
			t.Errorf("%d bytes unanswered, %d of sessions", state.Unanswered, state.OfSessions)
		}
	}
}

// The answer to REGISTER tells the group's cap on leases only where the client knows of it: others take a longer body
// for broken.
func TestRegisterTellsMaxInFlight(t *testing.T) {
	for features, want := range map[uint64]uint32{0: 0, protocol.FeatureSessionCredit: 0, protocol.FeatureInFlight: 7} {
		r := newRig(t, nil)
		c := r.dial()
		c.ok(protocol.OpHello, 0, &protocol.HelloRequest{MinVersion: 1, MaxVersion: 1, Features: features}, nil)
		c.ok(protocol.OpCreateGroup, 0, &protocol.GroupRequest{Name: "g", Rules: protocol.GroupRules{MaxInFlight: 7}}, nil)
		if got := c.register("g", "a").MaxInFlight; got != want {
			t.Errorf("features %x: max in flight %d, want %d", features, got, want)
		}
	}
}
