package client_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

func TestEachMemberOfARunHasItsOwnMessageAndResult(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		ctx := t.Context()
		messages := make([]*client.Message, protocol.MaxAckEntries+100) // a run spans the two requests of their ack
		for i := range messages {
			messages[i] = &client.Message{Key: "one queue", Body: fmt.Append(nil, i)}
		}
		sent, err := c.Producer(client.ProducerOptions{Create: true}).SendBatch(ctx, "jobs", messages)
		mustSucceed(t, err)
		s, err := c.Register(ctx, "g", client.RegisterOptions{Create: true})
		mustSucceed(t, err)
		var all []*client.Delivery
		for len(all) < len(messages) {
			b, err := s.Pop(ctx, client.PopOptions{Topic: "jobs", Max: 200, Await: time.Second})
			mustSucceed(t, err)
			all = append(all, b.Deliveries...)
		}
		for i, d := range all {
			if body, _ := d.Body(); d.ID != sent[i].ID || string(body) != fmt.Sprint(i) || !protocol.HasStem(d.Receipt) {
				t.Fatalf("delivery %d is %v, with the body %q and the receipt %x", i, d, body, d.Receipt)
			}
		}

		const extended, damaged = 3, 1100
		mustSucceed(t, s.Extend(ctx, all[extended], time.Minute))
		entries := make([]client.AckEntry, len(all))
		for i, d := range all {
			entries[i].Receipt = slices.Clone(d.Receipt)
		}
		entries[damaged].Receipt[protocol.ReceiptBytes-1]++
		results, _ := s.AckReceipts(ctx, entries)
		for i, r := range results {
			if i == damaged && !errors.Is(r.Err, client.ErrInvalidReceipt) || i != damaged && (r.Err != nil || r.Token != all[i].Token) {
				t.Errorf("result %d: %+v", i, r)
			}
		}
		b, err := s.Pop(ctx, client.PopOptions{Topic: "jobs"})
		mustSucceed(t, err)
		if b.Leased != 1 {
			t.Errorf("%d messages are still leased, want only that of the damaged receipt", b.Leased)
		}
	})
}
