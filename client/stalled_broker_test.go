package client_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// A consumer whose handler is stuck is found out, though its leases are renewed all the time. One that tells of its
// progress never is, however long it takes and however many messages wait behind it.
func TestStalledConsumer(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		operator, _ := h.process()
		defer operator.Close()
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		for _, group := range []string{"stuck", "busy"} {
			must(operator.CreateGroupWith(t.Context(), group, client.GroupOptions{Stalled: 5 * time.Minute, Invisible: time.Minute, MaxRenewals: client.UnlimitedRenewals}))
		}
		producer := c.Producer(client.ProducerOptions{Create: true})
		for range 5 {
			_, err := producer.Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte("x")})
			must(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error, 2)
		run := func(group string, handle client.Handler) {
			go func() { ended <- c.Consumer(group, "jobs", client.ConsumerOptions{Prefetch: 3}).Run(ctx, handle) }()
		}
		var free atomic.Bool
		run("stuck", func(ctx context.Context, _ *client.Delivery) error {
			for !free.Load() && ctx.Err() == nil {
				time.Sleep(time.Second) // of the bubble
			}
			return nil
		})
		run("busy", func(ctx context.Context, d *client.Delivery) error {
			for ctx.Err() == nil {
				d.Progress("")
				select {
				case <-ctx.Done():
				case <-time.After(4 * time.Minute):
				}
			}
			return nil
		})
		look := func(stuck bool) {
			t.Helper()
			counts, err := operator.StalledConsumers(t.Context())
			must(err)
			for s, err := range operator.Sessions(t.Context(), "") {
				must(err)
				want := stuck && s.Group == "stuck"
				if s.Leases < 2 && !free.Load() {
					t.Errorf("%s holds %d messages", s.Group, s.Leases)
				}
				if (s.Stalled > 0) != want || (counts[s.Group] == 1) != want {
					t.Errorf("%s, stalled for %v, %d of the group", s.Group, s.Stalled, counts[s.Group])
				}
			}
		}
		time.Sleep(5*time.Minute - 5*time.Second)
		look(false)
		time.Sleep(10 * time.Second)
		look(true)
		time.Sleep(time.Hour)
		look(true)
		free.Store(true)
		time.Sleep(10 * time.Second)
		look(false)
		stop()
		for range 2 {
			if err := <-ended; err != nil && !errors.Is(err, context.Canceled) {
				t.Error(err)
			}
		}
	})
}

// The messages of a consumer whose handler is stuck go to others if its group says so, those that wait behind it, too.
// The context of the handler ends, and the consumer takes none again while it does not return.
func TestStalledConsumerIsReleased(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		stuck, _ := h.process()
		defer stuck.Close()
		well, _ := h.process()
		defer well.Close()
		if err := well.CreateGroupWith(t.Context(), "g", client.GroupOptions{Stalled: 2 * time.Minute, OnStalled: client.OnStalledRelease}); err != nil {
			t.Fatal(err)
		}
		h.send(well, "jobs", 3)
		ctx, stop := context.WithCancel(t.Context())
		ended, why, free, done := make(chan error, 2), make(chan error, 10), make(chan struct{}), make(chan *client.Delivery, 10)
		go func() {
			ended <- stuck.Consumer("g", "jobs", client.ConsumerOptions{Prefetch: 5}).Run(ctx, func(ctx context.Context, _ *client.Delivery) error {
				<-ctx.Done()
				why <- context.Cause(ctx)
				<-free
				return nil
			})
		}()
		began := time.Now()
		if err := <-why; !errors.Is(err, client.ErrReleased) || time.Since(began) < 2*time.Minute || time.Since(began) > 2*time.Minute+5*time.Second {
			t.Errorf("the context of the handler has ended after %v with %v", time.Since(began), err)
		}
		time.Sleep(10 * time.Minute)
		go func() {
			ended <- well.Consumer("g", "jobs", client.ConsumerOptions{}).Run(ctx, func(_ context.Context, d *client.Delivery) error {
				done <- d
				return nil
			})
		}()
		began = time.Now()
		for range 3 {
			if d := <-done; d.Expiries != 1 || time.Since(began) > time.Second {
				t.Errorf("others got it after %v, with %d expiries", time.Since(began), d.Expiries)
			}
		}
		stalled := func() (n int) {
			for s, err := range well.Sessions(t.Context(), "g") {
				if err != nil {
					t.Fatal(err)
				}
				if s.Stalled > 0 {
					n++
				}
			}
			return n
		}
		if n := stalled(); n != 1 {
			t.Errorf("%d are stalled while the handler does not return", n)
		}
		close(free)
		time.Sleep(4 * time.Second) // the consumer reports its recovery with the next heartbeat
		if n := stalled(); n != 0 {
			t.Errorf("%d are stalled", n)
		}
		stop()
		<-ended
		<-ended
	})
}

// The broker reports the releases of a stalled consumer one by one, and the first may be that of a prefetched message.
func TestABusyConsumerDoesNotPrefetchAReleasedMessageAgain(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		if err := c.CreateGroup(t.Context(), "g", client.GroupRules{}); err != nil {
			t.Fatal(err)
		}
		sendJob(t, c, client.Message{})
		second := sendJob(t, c, client.Message{})
		ctx, stop := context.WithCancel(t.Context())
		ended, finish := make(chan error), make(chan struct{})
		var handled atomic.Int32
		go func() {
			ended <- c.Consumer("g", second.Topic, client.ConsumerOptions{Prefetch: 1}).Run(ctx, func(context.Context, *client.Delivery) error {
				<-finish
				handled.Add(1)
				return nil
			})
		}()
		time.Sleep(time.Second)
		if _, err := c.ReleaseLease(ctx, "g", second.ID, 0); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		if view, err := c.InspectJob(ctx, second); err != nil || view.State != "ready" {
			t.Errorf("the released job is %s, %v", view.State, err)
		}
		close(finish)
		time.Sleep(time.Second)
		if n := handled.Load(); n != 2 {
			t.Errorf("the consumer handled %d jobs after its handler had returned, want 2", n)
		}
		stop()
		<-ended
	})
}
