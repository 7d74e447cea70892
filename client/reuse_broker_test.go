package client_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/leasemq/leasemq/client"
)

// The backlog is long enough for overlapping pops, and for later answers to land in the memory of earlier ones.
func TestBacklogIsHandledIntactWithReusedMemory(t *testing.T) {
	const messages = 3072
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.sendFrom(c, "jobs", 10_000, messages) // bodies of equal length, so that every buffer fits
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var mu sync.Mutex
		handled, settled := map[client.MessageID]string{}, map[string]bool{}
		err := c.Consumer("g", "jobs", client.ConsumerOptions{
			Create: true, Workers: 8, Prefetch: 1000, ReuseMemory: true,
			OnSettled: func(d *client.Delivery, err error) {
				body, _ := d.Body()
				mu.Lock()
				defer mu.Unlock()
				if err != nil || string(body) != handled[d.ID] || settled[string(body)] {
					t.Errorf("%v was handled with the body %q, and settled with %q and %v", d, handled[d.ID], body, err)
				}
				if settled[string(body)] = true; len(settled) == messages || t.Failed() {
					stop()
				}
			},
		}).Run(ctx, func(_ context.Context, d *client.Delivery) error {
			body, err := d.Body()
			mu.Lock()
			defer mu.Unlock()
			handled[d.ID] = string(body)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		for i := range messages {
			if body := fmt.Sprint(10_000 + i); !settled[body] {
				t.Fatalf("the message %s was not settled", body)
			}
		}
	})
}
