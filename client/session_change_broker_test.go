package client_test

import (
	"errors"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// A release succeeds even if renewals that its Delivery does not know of have used the next ordinals. It is refused if
// the lease has ended.
func TestGivingBackBehindUnknownRenewals(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.send(c, "jobs", 3)
		s, err := c.Register(t.Context(), "group", client.RegisterOptions{Create: true})
		if err != nil {
			t.Fatal(err)
		}
		batch, err := s.Pop(t.Context(), client.PopOptions{Topic: "jobs", Max: 3, Create: true})
		if err != nil || len(batch.Deliveries) != 3 {
			t.Fatalf("%+v, %v", batch, err)
		}
		failed, postponed, released := batch.Deliveries[0], batch.Deliveries[1], batch.Deliveries[2]
		renew := func(d *client.Delivery, ordinal uint32) {
			t.Helper()
			x := client.Change{Receipt: d.Receipt, Ordinal: ordinal, Cause: client.CauseRenew, Invisible: time.Duration(ordinal) * time.Minute}
			if _, err := s.ChangeInvisible(t.Context(), []client.Change{x}); err != nil {
				t.Fatal(err)
			}
		}
		renew(failed, 1)
		renew(failed, 2)
		renew(postponed, 1)
		results, err := s.ChangeInvisible(t.Context(), []client.Change{
			{Delivery: failed, Cause: client.CauseFailed, Invisible: time.Second},
			{Delivery: released, Cause: client.CausePostponed, Invisible: time.Second},
			{Delivery: postponed, Cause: client.CausePostponed, Invisible: time.Second},
		})
		if err != nil || len(results) != 3 {
			t.Fatalf("%+v, %v", results, err)
		}
		time.Sleep(1100 * time.Millisecond)
		again, err := s.Pop(t.Context(), client.PopOptions{Topic: "jobs", Max: 3, Await: time.Second})
		if err != nil || len(again.Deliveries) != 3 {
			t.Fatalf("%d of 3 came back, %v", len(again.Deliveries), err)
		}
		for _, d := range again.Deliveries {
			if want := d.ID == failed.ID; (d.Failures == 1) != want {
				t.Errorf("%s has failed %d times", d.ID, d.Failures)
			}
		}
		// After a release by receipt, there is no lease to fail.
		d := again.Deliveries[0]
		x := client.Change{Receipt: d.Receipt, Ordinal: 1, Cause: client.CausePostponed, Invisible: time.Minute}
		if _, err := s.ChangeInvisible(t.Context(), []client.Change{x}); err != nil {
			t.Fatal(err)
		}
		err = s.Fail(t.Context(), d, "too late")
		if e, ok := errors.AsType[*client.StatusError](err); !ok || e.Status != client.StatusStale || e.Reason != client.ReasonReleased {
			t.Errorf("a failure after the release: %v", err)
		}
		if err := s.Close(t.Context()); err != nil {
			t.Error(err)
		}
	})
}
