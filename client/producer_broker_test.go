package client_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

func TestSendReportsDuplicates(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		p := c.Producer(client.ProducerOptions{Create: true})
		results, err := p.SendBatch(t.Context(), "jobs", []*client.Message{
			{UniqueKey: "a"}, {UniqueKey: "b", Delay: time.Hour}, {UniqueKey: "a"}, {}, {UniqueKey: "b"},
		})
		if err != nil {
			t.Fatal(err)
		}
		for i, want := range []bool{false, false, true, false, true} {
			if results[i].Duplicate != want {
				t.Errorf("message %d: %+v, want Duplicate %v", i, results[i], want)
			}
		}
		if results[2].ID != results[0].ID || results[4].ID != results[1].ID {
			t.Errorf("duplicates do not have the ids of the earlier messages: %+v", results)
		}

		// The producer repeats a send whose answer was lost. That does not change the outcome.
		for key, want := range map[string]bool{"a": true, "new": false} {
			h.server.Drop(brokertest.ToClients, protocol.OpSend, 1)
			done := make(chan client.SendResult, 1)
			m := &client.Message{Topic: "jobs", UniqueKey: key}
			if err := p.SendAsync(t.Context(), m, func(r client.SendResult, _ error) { done <- r }); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			h.server.CutAll()
			if r := <-done; r.Err != nil || r.Duplicate != want {
				t.Errorf("key %s: %+v, want Duplicate %v", key, r, want)
			}
		}
	})
}

func TestBatchesFitSmallSegments(t *testing.T) {
	e, err := broker.Open(broker.Options{
		Dir: t.TempDir(), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 64 << 10, RingBytes: 4 << 20,
	})
	if err != nil {
		t.Fatal(err)
	}
	h := &house{t: t, engine: e, server: brokertest.New(e)}
	defer e.Close()
	defer h.server.Close()
	c, _ := h.process()
	defer c.Close()
	p := c.Producer(client.ProducerOptions{Create: true, Compression: client.CompressNone})
	sends := p.NewSendGroup()
	messages := make([]*client.Message, 2000)
	for i := range messages {
		messages[i] = &client.Message{Topic: "jobs", Body: []byte("short")}
	}
	messages[1000].Body = make([]byte, 45_000)
	if _, err := p.SendBatch(t.Context(), "jobs", messages); err != nil {
		t.Error("SendBatch:", err)
	}
	var first error
	for _, m := range messages {
		err := sends.SendAsync(t.Context(), m, func(_ client.SendResult, err error) {
			if first == nil {
				first = err
			}
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(sends.Wait(t.Context()), first); err != nil {
		t.Error("SendAsync:", err)
	}
}

func TestBrokerForgetsAnsweredSends(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		p := c.Producer(client.ProducerOptions{Create: true})
		for i := range 300 {
			if i%32 == 31 { // this includes each request that makes the broker forget
				h.server.Drop(brokertest.ToClients, protocol.OpSend, 1)
				time.AfterFunc(time.Second, h.server.CutAll)
			}
			if _, err := p.Send(t.Context(), &client.Message{Topic: "jobs"}); err != nil {
				t.Fatal(err)
			}
		}
		stats, err := admin.Stats(t.Context(), c)
		if err != nil {
			t.Fatal(err)
		}
		got := map[string]uint64{}
		for _, s := range stats {
			got[s.Name] = s.Value
		}
		if got["messages"] != 300 || got["sends_repeated"] != 9 || got["producer_sequences"] > 64 {
			t.Errorf("%d messages, %d repeated, %d remembered", got["messages"], got["sends_repeated"], got["producer_sequences"])
		}
	})
}

// A batch takes the id of the producer that sends it. With the id of the producer that encoded it, the broker would
// mistake its messages for retries, and forget the numbers of the wrong producer.
func TestEncodedBatchOfAnotherProducer(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		first, second := c.Producer(client.ProducerOptions{Create: true}), c.Producer(client.ProducerOptions{})
		unnumbered := c.Producer(client.ProducerOptions{NotIdempotent: true})
		encode := func(p *client.Producer) *client.EncodedBatch {
			e, err := p.Encode("jobs", []*client.Message{{Body: make([]byte, 32)}, {Delay: time.Hour}})
			if err != nil {
				t.Fatal(err)
			}
			return e
		}
		e, stored := encode(first), map[client.MessageID]bool{}
		for i, p := range []*client.Producer{first, second, second, first} {
			results, err := p.SendEncoded(t.Context(), e, nil)
			if err != nil {
				t.Fatal(err)
			}
			for _, r := range results {
				if stored[r.ID] {
					t.Errorf("send %d got the id of an earlier message, so its own message is lost", i)
				}
				stored[r.ID] = true
			}
		}
		if results, err := unnumbered.SendEncoded(t.Context(), e, nil); !errors.Is(err, client.ErrInvalid) || len(results) != 2 {
			t.Errorf("a numbered batch through a producer without numbers: %d results, %v", len(results), err)
		}
		if _, err := first.SendEncoded(t.Context(), encode(unnumbered), nil); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("a batch without numbers through a producer with numbers: %v", err)
		}
	})
}
