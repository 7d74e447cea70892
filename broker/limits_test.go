package broker

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/protocol"
)

// wantSaid looks for words in the text of a refusal and in the log.
func wantSaid(t *testing.T, lines *logtest.Buffer, refusal string, words ...string) {
	t.Helper()
	for _, word := range words {
		if !strings.Contains(refusal, word) {
			t.Errorf("the refusal does not say %q: %s", word, refusal)
		}
	}
	if !strings.Contains(lines.String(), refusal) {
		t.Errorf("the log does not say %q:\n%s", refusal, lines)
	}
}

// TestAFullTopicRefusesItsOwnKeys, and nothing else.
func TestAFullTopicRefusesItsOwnKeys(t *testing.T) {
	r, lines := limitedRig(t, Limits{UniqueKeys: 8})
	c := r.dial()
	// Given a topic that takes as many unique keys as it can get,
	var a protocol.SendAnswer
	stored := 0
	for ; stored < 100; stored++ {
		if a = c.refusedSend("greedy", keyed(fmt.Sprint(stored), "x")); a.Results[0].Status != protocol.OK {
			break
		}
	}
	// then it has half of them, and is told what is full, by which setting, and until when.
	if stored != 4 || a.Results[0].Status != protocol.LimitExceeded {
		t.Errorf("%d keys were stored, the next is %s", stored, a.Results[0].Status)
	}
	wantSaid(t, lines, a.Refusal, "the topic has 4 unique keys", "--limit unique-keys=8", "room in 10m0s")
	// Its other messages, the repetition of a key, and the keys of other topics are stored.
	c.wantStored("without a key", "greedy", codec.Message{Body: []byte("x")})
	c.wantStored("a known key", "greedy", keyed("0", "x"))
	c.wantStored("another topic", "modest", keyed("0", "x"))
	if n := c.stat("limit_unique_keys"); n != 8 {
		t.Errorf("the figure of the limit is %d", n)
	}
	r.advance(10 * time.Minute)
	c.wantStored("when the first has expired", "greedy", keyed("another", "x"))
	// Of a client that does not know the field nothing is lost but the text.
	if res := r.dial().send("greedy", keyed("a", "x"), keyed("b", "x"), keyed("c", "x"), keyed("d", "x"), keyed("e", "x")); res[4].Status != protocol.LimitExceeded {
		t.Errorf("a fifth key is %s", res[4].Status)
	}
}

// TestATopicFullOfDelayedMessages leaves room for those of others.
func TestATopicFullOfDelayedMessages(t *testing.T) {
	r, lines := limitedRig(t, Limits{Delayed: 8})
	c := r.dial()
	c.send("greedy", after(time.Hour, "x"), after(time.Hour, "x"), after(time.Hour, "x"), after(time.Hour, "x"))
	a := c.refusedSend("greedy", after(time.Hour, "x"))
	if a.Results[0].Status != protocol.LimitExceeded {
		t.Errorf("a fifth delayed message is %s", a.Results[0].Status)
	}
	wantSaid(t, lines, a.Refusal, "the topic has 4 delayed messages", "--limit delayed=8")
	c.wantStored("in another topic", "modest", after(time.Hour, "x"))
	c.wantStored("at once", "greedy", after(0, "x"))
	r.advance(time.Hour)
	c.wantStored("when the others are visible", "greedy", after(time.Hour, "x"))
}

func TestTooManyProducers(t *testing.T) {
	r, lines := limitedRig(t, Limits{Producers: 3})
	c := r.dial()
	for id := uint64(1); id <= 3; id++ {
		c.wantStored("a producer", "jobs", fromProducer(id, 1, "x"))
	}
	a := c.refusedSend("jobs", fromProducer(4, 1, "x"))
	if a.Results[0].Status != protocol.LimitExceeded {
		t.Fatalf("a fourth producer is %s", a.Results[0].Status)
	}
	wantSaid(t, lines, a.Refusal, "within 15 minutes", "--limit producers=3", "room in 15m0s")
	c.wantStored("one that is known", "jobs", fromProducer(1, 2, "x"))
	c.wantStored("one without numbers", "jobs", codec.Message{Body: []byte("x")})
	r.advance(15 * time.Minute)
	c.wantStored("when others are old", "jobs", fromProducer(4, 1, "x"))
}

// TestLoweredLimitsSayHowMuchIsOver: when the oldest is forgotten there is no room yet.
func TestLoweredLimitsSayHowMuchIsOver(t *testing.T) {
	r, lines := limitedRig(t, Limits{UniqueKeys: 8, Producers: 8})
	c := r.dial()
	for id := range uint64(4) {
		c.wantStored("a producer", "jobs", fromProducer(id+1, 1, "x"))
		c.wantStored("a key", "jobs", keyed(fmt.Sprint(id), "x"))
	}
	r.o.Limits.UniqueKeys, r.o.Limits.Producers = 5, 2
	r.restart()
	c = r.dial()
	wantSaid(t, lines, c.refusedSend("jobs", fromProducer(5, 1, "x")).Refusal, "--limit producers=2", "room when 3 of them are forgotten")
	// Of the four keys one could stay: then as many are free.
	wantSaid(t, lines, c.refusedSend("jobs", keyed("another", "x")).Refusal, "--limit unique-keys=5", "room when 2 of them are forgotten")
}

// TestTooManySequences: the oldest are forgotten by a record, so a replay with another limit forgets the same ones.
func TestTooManySequences(t *testing.T) {
	r, lines := limitedRig(t, Limits{Sequences: 1024})
	c := r.dial()
	var batch []codec.Message
	for n := range uint64(4000) {
		if batch = append(batch, fromProducer(1+n%4, 1+n/4, "x")); len(batch) == 100 {
			c.send("jobs", batch...)
			batch = nil
		}
	}
	check := func(when string) {
		t.Helper()
		if res := c.send("jobs", fromProducer(1, 1, "x"), fromProducer(1, 1000, "x"), fromProducer(1, 900, "x")); res[0].Status != protocol.SeqTooOld ||
			res[1].Status != protocol.OK || res[2].Status != protocol.OK || r.e.node.Stats.DuplicateSends.Load() == 0 {
			t.Errorf("%s the first is %s, the last ones %s and %s", when, res[0].Status, res[1].Status, res[2].Status)
		}
		if n := r.e.node.State.Stored.Sequences(); n > 1024+100 || n < 900 {
			t.Errorf("%s %d sequences are known", when, n)
		}
	}
	check("at first")
	if !strings.Contains(lines.String(), "--limit sequences=1024") {
		t.Errorf("the log does not say it:\n%s", lines)
	}
	r.commit()
	hash := r.e.node.State.Hash()
	r.e.Abort()
	r.o.Limits.Sequences = 0
	r.open()
	if r.e.node.State.Hash()[3] != hash[3] {
		t.Error("with another limit the replay comes to another state")
	}
	c = r.dial()
	check("after a restart")
}

// TestLowerLimitsOpenWhatHigherOnesWrote: nothing is refused at the start, and nothing that is known is forgotten by
// it.
func TestLowerLimitsOpenWhatHigherOnesWrote(t *testing.T) {
	for _, how := range []string{"killed", "behind a snapshot"} {
		t.Run(how, func(t *testing.T) {
			r, _ := limitedRig(t, Limits{})
			c := r.dial()
			first := c.send("jobs", keyed("a", "x"), keyed("b", "x"), keyed("c", "x"), fromProducer(1, 1, "x"), fromProducer(2, 1, "x"), fromProducer(2, 2, "x"),
				after(time.Hour, "x"), after(time.Hour, "x"))
			session := c.register("g", "worker").Session
			held := c.pop(popRequest(session, "jobs", 3))
			r.o.Limits = Limits{
				Topics: 1, Groups: 1, Queues: 1, Cursors: 1, Sessions: 1, LeasesPerSession: 1, Unsettled: 1, Delayed: 1, UniqueKeys: 1, Producers: 1, Sequences: 1,
			}
			if how != "killed" {
				r.take()
			}
			r.restart()
			c = r.dial()
			again := c.send("jobs", keyed("a", "x"), keyed("b", "x"), keyed("c", "x"), fromProducer(1, 1, "x"))
			for i := range again {
				if again[i] != first[i] {
					t.Errorf("message %d: %+v, want %+v", i, again[i], first[i])
				}
			}
			for _, res := range c.ack(session, receipts(&held)...) {
				if res.Status != protocol.OK {
					t.Errorf("ack: %s", res.Status)
				}
			}
			for what, m := range map[string]codec.Message{"key": keyed("d", "x"), "producer": fromProducer(3, 1, "x"), "delay": after(time.Hour, "x")} {
				if res := c.send("jobs", m); res[0].Status != protocol.LimitExceeded {
					t.Errorf("another %s: %s", what, res[0].Status)
				}
			}
		})
	}
}

// TestManyPostponedMessages: those of one queue leave room for other queues; and where a limit holds a pop back, its
// answer and the log say so.
func TestManyPostponedMessages(t *testing.T) {
	const most = 16
	r, lines := limitedRig(t, Limits{Unsettled: most})
	c := r.dial()
	for _, topic := range []string{"jobs", "others"} {
		c.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: topic, Queues: 1}, nil)
		for range 2 * most {
			c.sendBodies(topic, "x")
		}
	}
	r.commit()
	s := c.register("g", "worker").Session
	postponeAll := func(topic string) (n int, last answer, held []byte) {
		for ; ; n++ {
			last = c.call(protocol.OpPop, 0, popRequest(s, topic, 1))
			if last.Status != protocol.OK {
				return n, last, held
			}
			p := c.popped(last)
			held = receipts(&p)[0]
			c.change(s, postponed(held, time.Hour))
		}
	}
	n, last, _ := postponeAll("jobs")
	var why protocol.ErrorBody
	if err := why.Decode(last.body); n != most/2 || last.Status != protocol.LimitExceeded || err != nil {
		t.Fatalf("after %d postponed messages a pop is %s, %v", n, last.Status, err)
	}
	wantSaid(t, lines, why.Message, "queue 0 has 8 leased or retrying messages", "later messages wait", "--limit unsettled=16")
	// The other queue gets half of what is left.
	if n, last, _ := postponeAll("others"); n != most/4 || last.Status != protocol.LimitExceeded {
		t.Errorf("of the other queue %d were given, then %s", n, last.Status)
	}
	// A pop that waits gets a message when some were settled, though not of its queue.
	wait := popRequest(s, "others", 1)
	wait.AwaitMs = 300_000
	parked := c.start(protocol.OpPop, 0, wait)
	r.beatFor(c, s, time.Minute)
	if a, served := c.peekAnswer(parked); served {
		t.Fatalf("the pop does not wait: %s", a.Status)
	}
	c.ok(protocol.OpPurgeTopic, 0, &protocol.NameRequest{Name: "jobs"}, nil)
	r.commit()
	if a, served := c.peekAnswer(parked); !served || a.Status != protocol.OK {
		t.Errorf("when there is room the pop is served: %t, %s", served, a.Status)
	}
}

func TestCancelledRetryMakesRoomInItsQueue(t *testing.T) {
	c, session := newRig(t, func(o *Options) { o.Limits.UnsettledQueue = 1 }).keyed(protocol.GroupRules{})
	sent := c.sendBodies("jobs", "first", "second")
	first := c.pop(popRequest(session, "jobs", 2))
	c.change(session, protocol.ChangeEntry{
		Receipt: first.Rows[0].Receipt, Ordinal: 1, Cause: protocol.CauseFailed, InvisibleMs: 10_000,
	})
	if a := c.call(protocol.OpPop, 0, popRequest(session, "jobs", 2)); a.Status != protocol.LimitExceeded {
		t.Fatalf("a pop at the limit got %s", a.Status)
	}
	c.ok(protocol.OpCancel, 0, &protocol.CancelRequest{MessageID: sent[0].MessageID}, nil)
	if got := c.pop(popRequest(session, "jobs", 2)); len(got.Rows) != 1 {
		t.Errorf("the pop after the cancellation got %d messages, want 1", len(got.Rows))
	}
}

func TestTheCapOnEverythingUnsettledHoldsAndLets(t *testing.T) {
	// Given a broker that keeps at most six unsettled messages, of which another group has as many as it can get,
	r := newRig(t, func(o *Options) { o.Limits.Unsettled = 6 })
	c := r.dial()
	a, b := c.register("a", "x"), c.register("b", "x")
	c.sendBodies("jobs", "1", "2", "3")
	p := c.pop(popRequest(a.Session, "jobs", 3))
	if len(p.Rows) != 3 {
		t.Fatalf("%d rows", len(p.Rows))
	}
	// and this one half of the rest,
	if p := c.pop(popRequest(b.Session, "jobs", 3)); len(p.Rows) != 2 {
		t.Fatalf("%d rows of what is left", len(p.Rows))
	}
	// when a pop waits,
	req := popRequest(b.Session, "jobs", 3)
	req.AwaitMs = 60_000
	id := c.start(protocol.OpPop, 0, req)
	r.commit()
	if _, ok := c.peekAnswer(id); ok {
		t.Fatal("answered over the cap")
	}
	// then settling elsewhere lets it go on.
	c.ack(a.Session, receipts(&p)[:2]...)
	if q := c.popped(c.wait(id)); len(q.Rows) != 1 {
		t.Fatalf("%d rows", len(q.Rows))
	}
}
