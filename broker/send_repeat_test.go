package broker

import (
	"fmt"
	"testing"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

func TestARepeatedSendGetsTheFirstAnswer(t *testing.T) {
	for _, how := range []string{"running", "killed", "killed behind a snapshot", "stopped"} {
		t.Run(how, func(t *testing.T) {
			// Given messages of a producer that were stored, out of their order,
			r := newRig(t, nil)
			c := r.dial()
			first := c.send("jobs", fromProducer(7, 1, "a"), fromProducer(7, 3, "c"), fromProducer(8, 1, "other"))
			switch how {
			case "killed":
				r.restart()
			case "killed behind a snapshot":
				r.take()
				r.restart()
			case "stopped":
				if err := r.e.Close(); err != nil {
					t.Fatal(err)
				}
				r.open()
			}
			c = r.dial()
			// when they are sent again, one of them twice in a batch with one that is new,
			again := c.send("jobs", fromProducer(7, 3, "c"), fromProducer(7, 1, "a"), fromProducer(7, 2, "b"), fromProducer(7, 2, "b"), fromProducer(8, 1, "other"))
			// then each gets the answer that it got first, and is there once.
			for i, want := range []protocol.SendResult{first[1], first[0], again[2], again[2], first[2]} {
				if again[i] != want || again[i].Status != protocol.OK {
					t.Errorf("message %d: %+v, want %+v", i, again[i], want)
				}
			}
			if n := r.e.node.Stats.DuplicateSends.Load(); n != 4 {
				t.Errorf("%d repeated sends are counted", n)
			}
			r.takeAll("jobs", 4)
		})
	}
}

func TestASequenceBelowTheWindowIsNeverOK(t *testing.T) {
	r := newRig(t, nil)
	c := r.dial()
	c.send("jobs", fromProducer(7, 1, "a"))
	c.send("jobs", fromProducer(7, 1_000_000, "b"))
	for range 2 {
		for _, sequence := range []uint64{1, 2, 900_000} {
			if res := c.send("jobs", fromProducer(7, sequence, "?")); res[0].Status != protocol.SeqTooOld {
				t.Fatalf("sequence %d: %s", sequence, res[0].Status)
			}
		}
		r.restart()
		c = r.dial()
	}
	if res := c.send("jobs", fromProducer(7, 999_999, "c")); res[0].Status != protocol.OK {
		t.Fatalf("one in the window: %s", res[0].Status)
	}
	r.takeAll("jobs", 3)
}

// BenchmarkSendNumbered is what the numbers of a producer cost in a batch of 64.
func BenchmarkSendNumbered(b *testing.B) {
	for _, producer := range []uint64{0, 9} {
		b.Run(fmt.Sprint("producer", producer), func(b *testing.B) {
			r := newRig(b, func(o *Options) { o.Internal.Verify, o.SegmentBytes, o.RingBytes = false, 64<<20, 64<<20 })
			c := r.dial()
			c.sendBodies("jobs", "first")
			sequence := uint64(0)
			b.ResetTimer()
			for range b.N {
				req := protocol.SendRequest{Topic: "jobs", Queue: protocol.AnyQueue}
				for range 64 {
					m := codec.Message{Body: make([]byte, 128)}
					if producer != 0 {
						sequence++
						m.ProducerID, m.Sequence = producer, sequence
					}
					p, err := m.Append(nil)
					if err != nil {
						b.Fatal(err)
					}
					req.Messages = append(req.Messages, p)
				}
				c.ok(protocol.OpSend, 0, &req, nil)
			}
		})
	}
}

func TestAnsweredSequencesAreForgotten(t *testing.T) {
	const producers, each = 4, 300
	r := newRig(t, nil)
	c := r.dialWithFeatures()
	var last [producers + 1]protocol.SendResult
	changes := r.e.node.Tx.Changes
	for sequence := uint64(1); sequence <= each; sequence++ {
		for producer := uint64(1); producer <= producers; producer++ {
			last[producer] = c.sendNumbered("jobs", producer, sequence, sequence-1)
		}
	}
	if n := r.e.node.Tx.Changes - changes - producers*each; n > 1+producers*each/64 {
		t.Errorf("%d sends appended %d other records", producers*each, n)
	}
	check := func(when string) {
		t.Helper()
		if n := r.e.node.State.Stored.Sequences(); n > producers*64 {
			t.Errorf("%s: %d sequences are remembered", when, n)
		}
		// A slow connection delivers old requests late, and the last answer of each producer was lost.
		c := r.dialWithFeatures()
		for sequence := uint64(1); sequence <= each; sequence++ {
			if res := c.sendNumbered("jobs", 1, sequence, sequence-1); res.Status != protocol.OK && res.Status != protocol.SeqTooOld {
				t.Fatalf("%s: the late message %d gets %s", when, sequence, res.Status)
			}
		}
		for producer := uint64(1); producer <= producers; producer++ {
			if res := c.sendNumbered("jobs", producer, each, each-1); res != last[producer] {
				t.Errorf("%s: the retry of producer %d gets %+v, want %+v", when, producer, res, last[producer])
			}
		}
		if n := r.e.node.State.Topics.Messages(); n != producers*each {
			t.Errorf("%s: %d messages are stored, want %d", when, n, producers*each)
		}
	}
	check("at first")
	r.restart()
	check("after a replay")
	r.take()
	r.restart()
	check("after loading a snapshot")
}

func TestUnansweredSequencesStay(t *testing.T) {
	r := newRig(t, nil)
	c, released := r.dialWithFeatures(), r.dial()
	var results [301]protocol.SendResult
	const unanswered, unsent = 128, 129
	for sequence := uint64(1); sequence <= 300; sequence++ {
		if sequence != unsent {
			results[sequence] = c.sendNumbered("jobs", 1, sequence, min(sequence, unanswered)-1)
		}
		released.sendNumbered("jobs", 2, sequence, sequence-1) // without the feature, the field is ignored
	}
	if res := c.sendNumbered("jobs", 1, unanswered-1, 0); res.Status != protocol.SeqTooOld {
		t.Errorf("the last answered message gets %s", res.Status)
	}
	if res := c.sendNumbered("jobs", 1, unanswered, unanswered-1); res != results[unanswered] {
		t.Errorf("the retry gets %+v, want %+v", res, results[unanswered])
	}
	if res := c.sendNumbered("jobs", 1, unsent, unanswered-1); res.Status != protocol.OK {
		t.Errorf("the overtaken message gets %s", res.Status)
	}
	if res := released.sendNumbered("jobs", 2, 1, 0); res.Status != protocol.OK {
		t.Errorf("the retry of a client without the feature gets %s", res.Status)
	}
	if n := r.e.node.State.Topics.Messages(); n != 600 {
		t.Errorf("%d messages are stored, want 600", n)
	}
}
