package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

// stuck starts a consumer of group g whose handler tells the cause of its context's end, and returns when it has the
// message that was sent.
func stuck(t *testing.T, c *client.Client, id client.MessageID, o client.ConsumerOptions) (cause, settled, ended chan error) {
	t.Helper()
	running := make(chan struct{})
	cause, settled, ended = make(chan error, 1), make(chan error, 1), make(chan error, 1)
	o.Create, o.OnSettled = true, func(_ *client.Delivery, err error) { settled <- err }
	k := c.Consumer("g", "jobs", o)
	go func() {
		ended <- k.Run(t.Context(), func(ctx context.Context, d *client.Delivery) error {
			if d.ID != id {
				t.Errorf("%s came", d.ID)
			}
			close(running) // a second call would panic
			<-ctx.Done()
			cause <- context.Cause(ctx)
			return nil // an ack that is too late
		})
	}()
	<-running
	return cause, settled, ended
}

// After ReleaseLease, another worker gets the message at once. The former holder is cancelled within a second, and its
// ack is refused.
func TestReleasedHandler(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		sent, err := c.Producer(client.ProducerOptions{Create: true}).Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte("x")})
		if err != nil {
			t.Fatal(err)
		}
		cause, settled, _ := stuck(t, c, sent.ID, client.ConsumerOptions{ConsumerID: "stuck", Prefetch: -1, Workers: 1})
		time.Sleep(10 * time.Second) // of the bubble
		other, err := c.Register(t.Context(), "g", client.RegisterOptions{ConsumerID: "other"})
		if err != nil {
			t.Fatal(err)
		}
		defer other.Close(t.Context())
		began, got := time.Now(), make(chan *client.Delivery, 1)
		go func() {
			batch, err := other.Pop(t.Context(), client.PopOptions{Topic: "jobs", Max: 1, Await: time.Minute})
			if err != nil || len(batch.Deliveries) != 1 {
				t.Errorf("%+v, %v", batch, err)
				close(got)
				return
			}
			got <- batch.Deliveries[0]
		}()
		synctest.Wait()
		lease, err := admin.ReleaseLease(t.Context(), c, "g", sent.ID, 0)
		if err != nil || lease.ConsumerID != "stuck" || lease.Held < 10*time.Second || lease.Held > 11*time.Second || lease.Left != 0 {
			t.Fatalf("%+v, %v", lease, err)
		}
		d := <-got
		if err := <-cause; !errors.Is(err, client.ErrReleased) || !errors.Is(err, client.ErrLeaseLost) || time.Since(began) > time.Second {
			t.Errorf("%v after %v", err, time.Since(began))
		}
		if err := <-settled; err == nil {
			t.Error("its ack has settled the message")
		}
		if _, err := admin.ReleaseLease(t.Context(), c, "g", sent.ID, lease.Token); !errors.Is(err, client.ErrNotLeased) {
			t.Errorf("the lease that is over: %v", err)
		}
		if _, err := other.Ack(t.Context(), d); err != nil {
			t.Error(err)
		}
		if _, err := admin.ReleaseLease(t.Context(), c, "g", sent.ID, 0); !errors.Is(err, client.ErrNotLeased) {
			t.Errorf("a message that is settled: %v", err)
		}
		if _, err := admin.ReleaseLease(t.Context(), c, "g", client.MessageID{1}, 0); !errors.Is(err, client.ErrMessageNotFound) {
			t.Errorf("a message that is not there: %v", err)
		}
	})
}

// A handler whose lease cannot be renewed runs for as long as an operator has extended the lease, and no longer.
func TestExtendedHandler(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		sent, err := c.Producer(client.ProducerOptions{Create: true}).Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte("x")})
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		cause, _, _ := stuck(t, c, sent.ID, client.ConsumerOptions{NoRenewals: true, Invisible: 20 * time.Second})
		time.Sleep(15 * time.Second)
		lease, err := admin.ExtendLease(t.Context(), c, "g", sent.ID, 0, 10*time.Minute, false)
		if err != nil || lease.Left < 10*time.Minute || lease.Left > 10*time.Minute+6*time.Second {
			t.Fatalf("%+v, %v", lease, err)
		}
		if _, err := admin.ExtendLease(t.Context(), c, "g", sent.ID, 0, 6*time.Hour, false); !errors.Is(err, client.ErrRenewLimit) {
			t.Errorf("beyond the rules: %v", err)
		}
		if _, err := admin.ExtendLease(t.Context(), c, "g", sent.ID, 0, 7*time.Hour, true); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("beyond what is possible: %v", err)
		}
		err = <-cause
		if ran := time.Since(began); ran < 10*time.Minute+18*time.Second || ran > 10*time.Minute+20*time.Second {
			t.Errorf("the handler ran for %v: %v", ran, err)
		}
	})
}

// TestLeasesInOrder: the first ones of a list are those that matter most, out of several pages.
func TestLeasesInOrder(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		p := c.Producer(client.ProducerOptions{Create: true})
		s, err := c.Register(t.Context(), "g", client.RegisterOptions{ConsumerID: "w", Create: true})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close(t.Context())
		const n = 2500
		want := map[admin.LeaseOrder][]client.MessageID{}
		for held := 0; held < n; {
			var batch []*client.Message
			for i := range min(250, n-held) {
				batch = append(batch, &client.Message{Topic: "jobs", Key: fmt.Sprint(held + i), Body: []byte("x")})
			}
			if _, err := p.SendBatch(t.Context(), "jobs", batch); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			for got := 0; got < len(batch); {
				x, err := s.Pop(t.Context(), client.PopOptions{Topic: "jobs", Max: 250, Create: true, Invisible: time.Hour - time.Duration(held)*time.Second})
				if err != nil {
					t.Fatal(err)
				}
				for _, d := range x.Deliveries {
					want[admin.LeasesByHeld] = append(want[admin.LeasesByHeld], d.ID)
				}
				got += len(x.Deliveries)
			}
			held += len(batch)
		}
		newest := want[admin.LeasesByHeld][n-250:]
		for sort, among := range map[admin.LeaseOrder][]client.MessageID{admin.LeasesByHeld: want[admin.LeasesByHeld][:250], admin.LeasesByRemaining: newest} {
			count := 0
			for x, err := range admin.Leases(t.Context(), c, "g", admin.LeaseQuery{Sort: sort, Max: 250}) {
				if err != nil {
					t.Fatal(err)
				}
				if count++; !slices.Contains(among, x.ID) || x.ConsumerID != "w" || x.Key == "" {
					t.Fatalf("by %s: %+v", sort, x)
				}
			}
			if count != 250 {
				t.Errorf("by %s: %d leases", sort, count)
			}
		}
		count := 0
		for _, err := range admin.Leases(t.Context(), c, "g", admin.LeaseQuery{}) {
			if count++; err != nil {
				t.Fatal(err)
			}
		}
		if all, err := plumbing.CountLeases(t.Context(), c, "g", ""); count != n || all != n || err != nil {
			t.Errorf("%d leases are listed, %d counted, %v", count, all, err)
		}
		for _, q := range []admin.LeaseQuery{{Sort: "size"}, {Max: -1}, {HeldFor: -1}} {
			for _, err := range admin.Leases(t.Context(), c, "g", q) {
				if !errors.Is(err, client.ErrInvalid) {
					t.Errorf("%+v: %v", q, err)
				}
			}
		}
	})
}

// TestFencedConsumer: it stops, and others get its message.
func TestFencedConsumer(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		sent, err := c.Producer(client.ProducerOptions{Create: true}).Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte("x")})
		if err != nil {
			t.Fatal(err)
		}
		cause, _, ended := stuck(t, c, sent.ID, client.ConsumerOptions{ConsumerID: "w"})
		time.Sleep(90 * time.Second)
		var list []client.SessionStatus
		for s, err := range c.Sessions(t.Context(), "") {
			if err != nil {
				t.Fatal(err)
			}
			list = append(list, *s)
		}
		if len(list) != 1 || list[0].Group != "g" || list[0].ConsumerID != "w" || list[0].Leases != 1 || list[0].Age < 90*time.Second || list[0].Oldest < 90*time.Second || list[0].Silent > 10*time.Second {
			t.Fatalf("%+v", list)
		}
		fenced, err := admin.FenceSession(t.Context(), c, "g", list[0].ID)
		if err != nil || *fenced != (admin.FencedSession{Group: "g", ConsumerID: "w", Leases: 1}) {
			t.Fatalf("%+v, %v", fenced, err)
		}
		<-cause
		if err := <-ended; !errors.Is(err, client.ErrSessionFenced) {
			t.Errorf("Run ends with %v", err)
		}
		if _, err := admin.FenceSession(t.Context(), c, "", list[0].ID); !errors.Is(err, client.ErrSessionFenced) {
			t.Errorf("the second time: %v", err)
		}
	})
}
