package broker

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// postponer is one worker whose jobs take 5 ms each and who then wants every message back after a second.
type postponer struct {
	*conn
	session uint64
	topic   string
	max     int
	began   map[string]time.Duration // when a message was first begun
	asked   time.Duration            // what messages of the topic are asked to wait
}

func (r *rig) postponer(topic string, queues uint16, max int) *postponer {
	r.t.Helper()
	w := &postponer{conn: r.dial(), topic: topic, max: max, began: map[string]time.Duration{}, asked: time.Second}
	w.ok(protocol.OpCreateTopic, 0, &protocol.CreateTopicRequest{Name: topic, Queues: queues}, nil)
	w.session = w.register("g", "worker").Session
	return w
}

// to sends n messages to a queue, whose bodies begin with a name.
func (w *postponer) to(queue int32, name string, n int) {
	w.r.t.Helper()
	req := protocol.SendRequest{Topic: w.topic, Queue: queue}
	for i := range n {
		req.Messages = append(req.Messages, encoded(w.r.t, fmt.Sprint(name, i)))
	}
	w.ok(protocol.OpSend, 0, &req, nil)
	w.r.commit()
}

// work handles messages for that long and tells how many.
func (w *postponer) work(d time.Duration) (handled int) {
	w.r.t.Helper()
	for until := w.r.clock.mono + d; w.r.clock.mono < until; {
		p := w.pop(popRequest(w.session, w.topic, w.max))
		var back []protocol.ChangeEntry
		for i, receipt := range receipts(&p) {
			if body := w.bodyOf(&p, i); w.began[body] == 0 {
				w.began[body] = w.r.clock.mono
			}
			w.r.advance(5 * time.Millisecond)
			back = append(back, protocol.ChangeEntry{
				Receipt: receipt, Ordinal: 1, Cause: protocol.CausePostponed, InvisibleMs: uint32(w.asked.Milliseconds()),
			})
		}
		handled += len(back)
		if len(back) == 0 {
			w.r.advance(5 * time.Millisecond)
			continue
		}
		w.change(w.session, back...)
	}
	return handled
}

// begun counts the messages of a name that were begun within a time.
func (w *postponer) begun(name string, from, within time.Duration) (n int) {
	for body, at := range w.began {
		if strings.HasPrefix(body, name) && at-from <= within {
			n++
		}
	}
	return n
}

// TestReturningMessagesStarveNoNewOnes: 400 messages that always come back keep one worker busy. New ones are begun all
// the same, whether it takes one message at a time or many.
func TestReturningMessagesStarveNoNewOnes(t *testing.T) {
	t.Parallel()
	for _, max := range []int{1, 32} {
		t.Run(fmt.Sprint(max), func(t *testing.T) {
			r := newRig(t, nil)
			w := r.postponer("jobs", 1, max)
			w.to(0, "returning", 400)
			w.work(3 * time.Second)
			sent := r.clock.mono
			w.to(0, "new", 16)
			w.work(4 * time.Second)
			if n := w.begun("new", sent, 4*time.Second); n != 16 {
				t.Errorf("%d of 16 new messages were begun within 4 s", n)
			}
			// They take turns: 16 new messages and 16 others in 32 jobs of 5 ms, and what one answer may hold beside
			// them.
			if n := w.begun("new", sent, 160*time.Millisecond+time.Duration(max)*5*time.Millisecond); n != 16 {
				t.Errorf("%d of 16 new messages were begun in their turn", n)
			}
		})
	}
}

// TestNewMessagesStarveNoReturningOnes: the other way round.
func TestNewMessagesStarveNoReturningOnes(t *testing.T) {
	r := newRig(t, nil)
	w := r.postponer("jobs", 1, 1)
	w.to(0, "returning", 10)
	w.work(50 * time.Millisecond)
	r.advance(time.Second)
	w.to(0, "new", 100)
	w.asked = time.Hour
	clear(w.began)
	from := r.clock.mono
	w.work(110 * time.Millisecond)
	if n := w.begun("returning", from, 110*time.Millisecond); n != 10 {
		t.Errorf("%d of 10 messages that came back were begun in their turn", n)
	}
}

// TestDueMessagesAreNotBehindReturningOnes: a delayed message that is due is a new one.
func TestDueMessagesAreNotBehindReturningOnes(t *testing.T) {
	r := newRig(t, nil)
	w := r.postponer("jobs", 1, 1)
	w.to(0, "returning", 400)
	w.send("jobs", after(3*time.Second, "due0"), after(3*time.Second, "due1"))
	due := r.clock.mono + 3*time.Second
	w.work(4 * time.Second)
	if n := w.begun("due", due, 100*time.Millisecond); n != 2 {
		t.Errorf("%d of 2 messages were begun within 100 ms after they were due", n)
	}
}

// TestQueuesTakeTurns: a queue with many messages that come back holds up no other one.
func TestQueuesTakeTurns(t *testing.T) {
	r := newRig(t, nil)
	w := r.postponer("jobs", 8, 1)
	w.to(3, "returning", 400)
	w.work(3 * time.Second)
	sent := r.clock.mono
	w.to(5, "five-", 10)
	w.to(1, "one-", 10)
	w.work(time.Second)
	// 10 rounds of three queues.
	for _, name := range []string{"five-", "one-"} {
		if n := w.begun(name, sent, 10*3*5*time.Millisecond); n != 10 {
			t.Errorf("%d of 10 messages of queue %s were begun in their turn", n, name)
		}
	}
}

// TestWhatCameBackFirstGoesFirst: messages of low offsets that come back quickly do not overtake others that were there
// before them.
func TestWhatCameBackFirstGoesFirst(t *testing.T) {
	r := newRig(t, nil)
	w := r.postponer("jobs", 1, 1)
	w.to(0, "m", 40)
	w.work(200 * time.Millisecond) // each was begun once
	for round := range 4 {
		// More come back while one is worked on than can be handled: all have their turn.
		w.asked = 10 * time.Millisecond
		r.advance(time.Second)
		clear(w.began)
		from := r.clock.mono
		w.work(200 * time.Millisecond)
		if n := w.begun("m", from, 200*time.Millisecond); n != 40 {
			t.Fatalf("round %d: %d of 40 messages were begun in 40 jobs", round, n)
		}
	}
}
