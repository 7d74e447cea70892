package broker

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// numbered is a pop with a pop id.
func numbered(session uint64, slot uint8, sequence uint64, lost bool, max int) *protocol.PopRequest {
	r := popRequest(session, "jobs", max)
	r.Slot, r.Sequence, r.PreviousLost = slot, sequence, lost
	return r
}

func TestRepeatedPopGetsTheSameLeases(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "worker")
	c.sendBodies("jobs", "a", "b", "c", "d")
	// Given the answer to a pop, of which one message is acked and one renewed,
	first := c.pop(numbered(s.Session, 3, 1, false, 3))
	got := receipts(&first)
	c.ack(s.Session, got[0])
	c.change(s.Session, protocol.ChangeEntry{Receipt: got[1], Ordinal: 1, InvisibleMs: 60_000})
	r.advance(5 * time.Second)
	for _, when := range []string{"in the same run of the broker", "after a restart"} {
		// when the pop is repeated, over another connection,
		again := r.dial()
		p := again.pop(numbered(s.Session, 3, 1, false, 3))
		// then it gets what is left of these leases, each with its own rest, and nothing else.
		if len(p.Rows) != 2 {
			t.Fatalf("%s: %d rows", when, len(p.Rows))
		}
		for i, want := range []struct {
			body      string
			remaining uint32
			renewals  uint16
		}{{"b", 55_000, 2}, {"c", 25_000, 3}} {
			row := p.Rows[i]
			if again.bodyOf(&p, i) != want.body || !bytes.Equal(row.Receipt, got[i+1]) || row.Token != first.Rows[i+1].Token ||
				row.RemainingMs > want.remaining || row.RemainingMs < want.remaining-1000 || row.RenewalsLeft != want.renewals || row.Attempt != 1 {
				t.Errorf("%s: row %d is %q, %+v", when, i, again.bodyOf(&p, i), row)
			}
		}
		r.restart()
	}
	c = r.dial()
	// When everything of it is settled, the repetition is EMPTY; the next number gets what is new.
	c.ack(s.Session, got[1], got[2])
	if a := c.call(protocol.OpPop, 0, numbered(s.Session, 3, 1, false, 3)); a.Status != protocol.Empty {
		t.Errorf("nothing is left, and the repetition answers %s", a.Status)
	}
	if p := c.pop(numbered(s.Session, 3, 2, false, 3)); len(p.Rows) != 1 || c.bodyOf(&p, 0) != "d" {
		t.Errorf("the next pop got %d rows", len(p.Rows))
	}
}

func TestPreviousLostGivesBack(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "worker")
	other := c.register("g", "other")
	c.sendBodies("jobs", "a", "b", "c")
	// Given an answer of two messages, one of them known to have arrived since it was acked,
	p := c.pop(numbered(s.Session, 0, 1, false, 2))
	c.ack(s.Session, p.Rows[0].Receipt)
	// when the next pop says that it was lost,
	p2 := c.pop(numbered(s.Session, 0, 2, true, 1))
	// then the other message is back at once, in its place, as if it had not been granted.
	if len(p2.Rows) != 1 || c.bodyOf(&p2, 0) != "b" || p2.Rows[0].Failures+p2.Rows[0].Expiries+p2.Rows[0].SessionLosses != 0 || p2.Rows[0].Attempt != 1 {
		t.Fatalf("got %+v", p2.Rows)
	}
	// A repetition of the release releases nothing more, and other slots and sessions keep theirs.
	p3 := c.pop(numbered(s.Session, 1, 1, true, 1))
	if len(p3.Rows) != 1 || c.bodyOf(&p3, 0) != "c" {
		t.Fatalf("got %+v", p3.Rows)
	}
	if p := c.pop(numbered(other.Session, 0, 1, true, 5)); len(p.Rows) != 0 {
		t.Errorf("another session got %d", len(p.Rows))
	}
	// A gap does not release what another number was granted.
	r.restart()
	c = r.dial()
	if a := c.call(protocol.OpPop, 0, numbered(s.Session, 0, 9, true, 5)); a.Status != protocol.Empty {
		t.Errorf("previous lost behind a gap answers %s", a.Status)
	}
	if res := c.ack(s.Session, p2.Rows[0].Receipt, p3.Rows[0].Receipt); res[0].Status != protocol.OK || res[1].Status != protocol.OK {
		t.Errorf("acks: %+v", res)
	}
}

func TestPopNumbersThatAreWrong(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "worker")
	c.sendBodies("jobs", "a", "b", "c")
	c.sendBodies("other", "x")
	c.pop(numbered(s.Session, 0, 5, false, 1)) // a slot not used since the start takes any number
	for _, q := range []uint64{1, 4, 7, 100} {
		c.wantRefused(c.call(protocol.OpPop, 0, numbered(s.Session, 0, q, false, 1)), protocol.Invalid, 6)
	}
	wrong := numbered(s.Session, 0, 5, false, 1)
	wrong.Topic = "other"
	c.wantRefused(c.call(protocol.OpPop, 0, wrong), protocol.Invalid, 6)
	wrong.Topic = "unknown"
	c.wantRefused(c.call(protocol.OpPop, 0, wrong), protocol.TopicNotFound, 0)
	// EMPTY uses a number up, and its repetition is a new pop.
	c.pop(numbered(s.Session, 0, 6, false, 5))
	if a := c.call(protocol.OpPop, 0, numbered(s.Session, 0, 7, false, 1)); a.Status != protocol.Empty {
		t.Fatal(a.Status)
	}
	c.sendBodies("jobs", "d")
	if p := c.pop(numbered(s.Session, 0, 7, false, 1)); len(p.Rows) != 1 || c.bodyOf(&p, 0) != "d" {
		t.Errorf("the repetition of an empty pop got %d", len(p.Rows))
	}
	c.wantRefused(c.call(protocol.OpPop, 0, numbered(s.Session, 0, 9, false, 1)), protocol.Invalid, 8)
	// A pop that is refused for another reason uses its number up, too.
	refused := numbered(s.Session, 0, 8, false, 1)
	refused.Topic = "unknown"
	c.wantRefused(c.call(protocol.OpPop, 0, refused), protocol.TopicNotFound, 0)
	if a := c.call(protocol.OpPop, 0, numbered(s.Session, 0, 9, false, 1)); a.Status != protocol.Empty {
		t.Error(a.Status)
	}
	// After a restart what was answered EMPTY is forgotten, and only what is below the newest grant is wrong.
	r.restart()
	c = r.dial()
	c.wantRefused(c.call(protocol.OpPop, 0, numbered(s.Session, 0, 6, false, 1)), protocol.Invalid, 8)
	if a := c.call(protocol.OpPop, 0, numbered(s.Session, 0, 10, false, 1)); a.Status != protocol.Empty {
		t.Error(a.Status)
	}
	c.wantRefused(c.call(protocol.OpPop, 0, numbered(s.Session, 0, 12, false, 1)), protocol.Invalid, 11)
}

func TestPopThatWaitsIsSuperseded(t *testing.T) {
	for _, x := range []struct {
		name     string
		sequence uint64
	}{{"by its twin", 1}, {"by the next one", 2}} {
		t.Run(x.name, func(t *testing.T) {
			r := newRig(t, nil)
			c, c2 := r.dial(), r.dial()
			s := c.register("g", "worker")
			c.sendBodies("jobs", "first")
			c.pop(popRequest(s.Session, "jobs", 1))
			waits := numbered(s.Session, 2, 1, false, 1)
			waits.AwaitMs = 60_000
			id := c.start(protocol.OpPop, 0, waits)
			elsewhere := numbered(s.Session, 4, 1, false, 1)
			elsewhere.AwaitMs = 60_000
			last := c.start(protocol.OpPop, 0, elsewhere)
			again := numbered(s.Session, 2, x.sequence, false, 1)
			again.AwaitMs = 60_000
			id2 := c2.start(protocol.OpPop, 0, again)
			if a := c.wait(id); a.Status != protocol.Superseded {
				t.Errorf("the one that waited got %s", a.Status)
			}
			c.sendBodies("jobs", "second", "third")
			if p := c2.popped(c2.wait(id2)); len(p.Rows) != 1 {
				t.Errorf("the one that took its place got %d", len(p.Rows))
			}
			if p := c.popped(c.wait(last)); len(p.Rows) != 1 {
				t.Errorf("another slot got %d", len(p.Rows))
			}
		})
	}
}

// The answer of a pop that waited is lost with its connection.
func TestAnswerOfAParkedPopIsLost(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	s := c.register("g", "worker")
	c.sendBodies("jobs", "a")
	c.pop(popRequest(s.Session, "jobs", 1))
	waits := numbered(s.Session, 0, 1, false, 1)
	waits.AwaitMs = 60_000
	lost := r.dial()
	lost.start(protocol.OpPop, 0, waits)
	c.sendBodies("jobs", "b")
	r.commit()
	r.loop.Close(lost)
	c2 := r.dial()
	if p := c2.pop(numbered(s.Session, 0, 1, false, 1)); len(p.Rows) != 1 || c2.bodyOf(&p, 0) != "b" || p.Rows[0].Attempt != 1 {
		t.Errorf("got %+v", p.Rows)
	}
}

// The end of a session takes its pop numbers along: the next session in its place begins anew.
func TestPopNumbersEndWithTheSession(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.sendBodies("jobs", "a", "b")
	for range 3 {
		s := c.register("g", "worker")
		p := c.pop(numbered(s.Session, 0, 1, false, 1))
		if len(p.Rows) != 1 {
			t.Fatalf("got %d", len(p.Rows))
		}
		if n := r.e.node.State.Leases.PopMarks.Len(); n != 1 {
			t.Errorf("%d pop slots are remembered", n)
		}
		c.ok(protocol.OpUnregister, 0, &protocol.UnregisterRequest{Session: s.Session}, nil)
		if n := r.e.node.State.Leases.PopMarks.Len(); n != 0 {
			t.Errorf("%d pop slots are remembered of no session", n)
		}
	}
}

// The consumer never learns of a lease that the repetition omits, so its job would wait until the lease expires.
func TestRepeatedPopStrandsNoLeaseWhoseIndexEntryIsLost(t *testing.T) {
	t.Parallel()
	for _, x := range []struct{ leased, lost int }{{1, 0}, {3, 0}, {3, 1}, {3, 2}} {
		t.Run(fmt.Sprintf("%+v", x), func(t *testing.T) {
			m := oneQueue(t, 300)
			m.open()
			c := m.dial()
			c.ok(protocol.OpCreateGroup, 0, longLeases(protocol.GroupRules{}), nil)
			session := c.register("g", "worker").Session
			c.pop(numbered(session, 0, 1, false, x.leased))
			m.down()
			m.zeroEntry(x.lost)
			m.open()

			c = m.dial()
			got := c.bodiesOf(c.pop(numbered(session, 0, 1, false, x.leased)))
			m.quiet()
			if held := len(c.leases(protocol.ListLeasesRequest{Group: "g", Max: 10})); held != len(got) {
				t.Errorf("the repetition has delivered %d messages, but the session holds %d", len(got), held)
			}
			m.pass(6 * time.Second)
			for sequence := uint64(2); sequence <= 3; sequence++ { // new and released messages take turns
				got = append(got, c.bodiesOf(c.pop(numbered(session, 0, sequence, false, 1)))...)
			}
			for offset := range uint64(x.leased) {
				if !slices.Contains(got, bodyAt("jobs", offset)) {
					t.Errorf("offset %d was not delivered: got %q", offset, got)
				}
			}
		})
	}
}

func TestWaitingRepetitionGetsItsLeasesWhenOtherPopsAreEnded(t *testing.T) {
	for name, endPops := range map[string]func(*worker){
		"a new filter":                   func(w *worker) { w.setFilter(false, "a") },
		"the release of a stalled lease": func(w *worker) { w.r.live(9*time.Second, w) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			c := r.dial()
			rules := protocol.GroupRules{StalledMs: 60_000, OnStalled: protocol.OnStalledRelease}
			c.ok(protocol.OpCreateGroup, 0, longLeases(rules), nil)
			c.createTopic("jobs", 1)
			c.sendBodies("jobs", "old", strings.Repeat("x", 100<<10))
			w := r.worker("g", "worker")
			w.take(1)
			r.live(58*time.Second, w)

			// The first answer counts as unread, so the repetition waits for room on the connection.
			c.unsent, r.unread = popOutput, 32<<20
			c.pop(numbered(w.session, 0, 1, false, 1))
			repetition := c.start(protocol.OpPop, 0, numbered(w.session, 0, 1, false, 1))
			r.commit()
			if a, answered := c.peekAnswer(repetition); answered {
				t.Fatalf("the repetition does not wait, but gets %s", a.Status)
			}
			endPops(w)
			c.unsent, r.unread = 0, 0
			r.advance(time.Second)
			if p := c.popped(c.wait(repetition)); len(p.Rows) != 1 {
				t.Errorf("the repetition has delivered %d messages, want 1", len(p.Rows))
			}
		})
	}
}

func TestGrantToAClosedConnectionGoesBack(t *testing.T) {
	r := newRig(t, nil)
	c, gone := r.dial(), r.dial()
	s := c.register("g", "a")
	c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: "jobs", Queues: 1}, nil)
	wait := popRequest(s.Session, "jobs", 1)
	wait.AwaitMs = 60_000
	gone.start(protocol.OpPop, 0, wait)
	r.commit()
	// The message is granted inside the section; before the loop gets to the answer the connection closes.
	req := &protocol.SendRequest{Topic: "jobs", Queue: 0, Messages: [][]byte{encoded(t, "x")}}
	id := c.start(protocol.OpSend, 0, req)
	for r.e.Log().Committed() < r.e.Log().Appended() {
		r.e.Log().Kick()
	}
	r.e.leader().Advance()
	if r.e.leader().HasWaitingPops() {
		t.Fatal("the pop was not served")
	}
	r.loop.Close(gone)
	r.loop.Wake()
	c.wait(id)
	p := c.pop(popRequest(s.Session, "jobs", 1))
	if len(p.Rows) != 1 || p.Rows[0].Failures != 0 || p.Rows[0].Attempt != 1 {
		t.Fatalf("rows %+v", p.Rows)
	}
}
