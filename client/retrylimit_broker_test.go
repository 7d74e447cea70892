package client_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
)

func TestOutcomesOfAgreesWithTheConsumerAboutLimitRetries(t *testing.T) {
	busy := errors.New("busy")
	for _, assigned := range []bool{false, true} {
		inHouse(t, func(t *testing.T, h *house) {
			c, _ := h.process()
			defer c.Close()
			h.send(c, "jobs", 1)
			if err := c.CreateGroupWith(t.Context(), "g", client.GroupOptions{Assigned: assigned}); err != nil {
				t.Fatal(err)
			}
			k := c.Consumer("g", "jobs", client.ConsumerOptions{Logger: slog.New(slog.DiscardHandler)})
			run := k.Run
			if assigned {
				run = k.RunAssigned
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			var got []client.Outcome
			err := run(ctx, func(ctx context.Context, d *client.Delivery) error {
				d.LimitRetries(1)
				got = append(got, client.OutcomesOf(ctx, busy, 1)...)
				return busy
			})
			if err != nil || !slices.Equal(got, []client.Outcome{client.OutcomeFailed, client.OutcomeRejected}) {
				t.Errorf("assigned %v: the outcomes are %v; %v", assigned, got, err)
			}
		})
	}

	var got client.Outcome
	report := clienttest.Run(t, func(ctx context.Context, d *client.Delivery) error {
		d.LimitRetries(0)
		got = client.OutcomesOf(ctx, busy, 1)[0]
		return busy
	}, &client.Message{})
	if got != client.OutcomeRejected || report.Outcome != got {
		t.Errorf("in clienttest, OutcomesOf says %v, and the outcome is %v", got, report.Outcome)
	}
}

func TestLimitRetriesAppliesToOneMessageOfABatch(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.send(c, "jobs", 2)
		k := c.Consumer("g", "jobs", client.ConsumerOptions{Create: true, Batch: 2, Logger: slog.New(slog.DiscardHandler)})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var got []client.Outcome
		err := k.RunBatch(ctx, func(ctx context.Context, batch []*client.Delivery) error {
			if got != nil {
				return nil
			}
			busy := errors.New("busy")
			batch[len(batch)-1].LimitRetries(0)
			got = client.OutcomesOf(ctx, busy, len(batch))
			return busy
		})
		stats := k.Stats()
		if err != nil || !slices.Equal(got, []client.Outcome{client.OutcomeFailed, client.OutcomeRejected}) ||
			stats.Failed != 1 || stats.Rejected != 1 {
			t.Errorf("the outcomes are %v, and the consumer counts %+v; %v", got, stats, err)
		}
	})
}
