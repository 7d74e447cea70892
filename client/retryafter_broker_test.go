package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestRetryAfterCountsAFailureAndChoosesTheDelay(t *testing.T) {
	for _, assigned := range []bool{false, true} {
		inHouse(t, func(t *testing.T, h *house) {
			c, _ := h.process()
			defer c.Close()
			h.send(c, "jobs", 1)
			rules := client.GroupOptions{Assigned: assigned, MaxInvisible: 2 * time.Minute}
			if err := c.CreateGroupWith(t.Context(), "g", rules); err != nil {
				t.Fatal(err)
			}
			asked := []time.Duration{time.Minute, 0, 5 * time.Minute}
			want := []time.Duration{time.Minute, 0, 2 * time.Minute}
			k := c.Consumer("g", "jobs", client.ConsumerOptions{Logger: slog.New(slog.DiscardHandler)})
			run := k.Run
			if assigned { // such a consumer waits by itself, so the group's maximum does not apply
				run, want = k.RunAssigned, asked
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			var starts []time.Time
			err := run(ctx, func(_ context.Context, d *client.Delivery) error {
				if d.Failures != len(starts) {
					t.Errorf("attempt %d follows %d failures", d.Attempt, d.Failures)
				}
				if starts = append(starts, time.Now()); len(starts) > len(asked) {
					cancel()
					return client.RetryAfter(nil, time.Minute)
				}
				return fmt.Errorf("calling: %w", client.RetryAfter(errors.New("busy"), asked[len(starts)-1]))
			})
			if err != nil || len(starts) != len(asked)+1 {
				t.Fatalf("%d attempts, %v", len(starts), err)
			}
			for i := range want {
				if got := starts[i+1].Sub(starts[i]); got < want[i] || got > want[i]+400*time.Millisecond {
					t.Errorf("assigned %v: retry %d came after %v, want %v", assigned, i+1, got, want[i])
				}
			}
		})
	}
}
