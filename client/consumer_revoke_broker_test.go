package client_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// The handler is cancelled at once. The next job of its key starts when it has returned, not when its lease would end.
func TestRevokedJobFreesItsKeyWhenHandlerReturns(t *testing.T) {
	for name, revoke := range map[string]func(context.Context, *client.Client, client.MessageID) error{
		"purge": func(ctx context.Context, c *client.Client, _ client.MessageID) error {
			return admin.PurgeTopic(ctx, c, "jobs")
		},
		"release": func(ctx context.Context, c *client.Client, id client.MessageID) error {
			_, err := admin.ReleaseLease(ctx, c, "g", id, 0)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				const cleanup = 5 * time.Second
				c, _ := h.process()
				defer c.Close()
				if err := c.CreateGroupWith(t.Context(), "g", client.GroupOptions{Ordered: true, Invisible: time.Hour}); err != nil {
					t.Fatal(err)
				}
				p := c.Producer(client.ProducerOptions{Create: true})
				send := func() client.MessageID {
					sent, err := p.Send(t.Context(), &client.Message{Topic: "jobs", OrderKey: "a", Body: []byte("job")})
					if err != nil {
						t.Fatal(err)
					}
					return sent.ID
				}
				id := send()
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				var calls atomic.Int32
				began, ended := make(chan struct{}, 3), make(chan error, 2)
				for range 2 {
					worker, _ := h.process()
					defer worker.Close()
					go func() {
						ended <- worker.Consumer("g", "jobs", client.ConsumerOptions{}).Run(ctx, func(ctx context.Context, _ *client.Delivery) error {
							first := calls.Add(1) == 1
							began <- struct{}{}
							if first {
								<-ctx.Done()
								time.Sleep(cleanup)
							}
							return ctx.Err()
						})
					}()
				}
				<-began
				at := time.Now()
				if err := revoke(t.Context(), c, id); err != nil {
					t.Fatal(err)
				}
				send()
				<-began
				if waited := time.Since(at); waited < cleanup || waited > 2*cleanup {
					t.Errorf("the next job began after %v; the handler returned after %v", waited, cleanup)
				}
				stop()
				for range 2 {
					if err := <-ended; err != nil {
						t.Error(err)
					}
				}
			})
		})
	}
}
