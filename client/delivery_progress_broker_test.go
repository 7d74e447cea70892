package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// TestProgressIsSeen: others see what a handler says of its work, also when the next session has the message again.
func TestProgressIsSeen(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, way := h.process()
		defer c.Close()
		operator, _ := h.process()
		defer operator.Close()
		if _, err := c.Producer(client.ProducerOptions{Create: true}).Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte("x")}); err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		k := c.Consumer("g", "jobs", client.ConsumerOptions{Create: true, OnOutage: client.ContinueInOutage, Invisible: time.Hour})
		go func() {
			ended <- k.Run(ctx, func(ctx context.Context, d *client.Delivery) error {
				d.Progress("half of it")
				<-ctx.Done()
				return nil
			})
		}()
		sees := func(age time.Duration) (session uint64) {
			t.Helper()
			for x, err := range admin.Leases(t.Context(), operator, "g", admin.LeaseQuery{}) {
				if err != nil {
					t.Fatal(err)
				}
				if x.Progress != "half of it" || x.ProgressAge.Round(time.Second) != age {
					t.Errorf("%q, %v ago", x.Progress, x.ProgressAge)
				}
				session = x.SessionID
			}
			return session
		}
		time.Sleep(20 * time.Second) // of the bubble
		first := sees(20 * time.Second)
		way.set(true)
		time.Sleep(2 * time.Minute)
		way.set(false)
		time.Sleep(40 * time.Second)
		if next := sees(3 * time.Minute); first == 0 || next == 0 || next == first {
			t.Errorf("session %d after session %d", next, first)
		}
		stop()
		<-ended
	})
}
