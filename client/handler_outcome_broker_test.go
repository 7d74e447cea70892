package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
)

// deadLetters are those of the group of start.
func deadLetters(t *testing.T, c *client.Client) (list []*client.DeadLetter) {
	t.Helper()
	for letter, err := range c.DeadLetters(t.Context(), "group", client.DeadQuery{}) {
		if err != nil {
			t.Fatal(err)
		}
		list = append(list, letter)
	}
	return list
}

// A rejected message becomes a dead letter at once, with its reason, and is not delivered until it is retried.
func TestARejectedJobIsADeadLetter(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.send(c, "jobs", 2)
		attempts, repaired := 0, false // the only handler's, and read while it waits
		r := start(c, client.ConsumerOptions{}, func(_ context.Context, d *client.Delivery) error {
			body, err := d.Body()
			if err != nil {
				return err
			}
			attempts++
			if string(body) == "0" && !repaired {
				return fmt.Errorf("order 7:\n%w", client.ErrReject("no such account"))
			}
			return nil
		})
		time.Sleep(time.Minute)
		synctest.Wait()
		if attempts != 2 {
			t.Errorf("%d attempts at 2 messages", attempts)
		}
		list := deadLetters(t, c)
		if len(list) != 1 || list[0].End != client.AttemptRejected || list[0].Error != "order 7: no such account" {
			t.Fatalf("got %+v", list)
		}
		if got := r.Stats(); got.Rejected != 1 || got.Acked != 1 || got.Failed != 0 {
			t.Errorf("got %+v", got)
		}
		repaired = true
		if _, err := c.RetryDead(t.Context(), "group", client.DeadQuery{}, client.DeadOptions{}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		r.stop(t)
		if n := len(deadLetters(t, c)); attempts != 3 || n != 0 {
			t.Errorf("after the retry: %d attempts, %d dead letters", attempts, n)
		}
	})
}

// A job goes on at its newest checkpoint, whether the attempt before failed, or its worker was lost; and it can see
// which.
func TestAJobGoesOnAtItsCheckpoint(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		killed, line := h.process()
		defer killed.Close()
		c, _ := h.process()
		defer c.Close()
		h.send(c, "jobs", 1)
		saved := make(chan struct{})
		first := start(killed, client.ConsumerOptions{}, func(ctx context.Context, d *client.Delivery) error {
			if len(d.Checkpoint) > 0 {
				t.Errorf("the first attempt has the checkpoint %q", d.Checkpoint)
			}
			for _, data := range []string{"page 1", "page 2"} {
				if err := d.SaveCheckpoint(ctx, []byte(data)); err != nil {
					t.Error(err)
				}
			}
			close(saved)
			<-ctx.Done()
			if err := d.SaveCheckpoint(context.WithoutCancel(ctx), []byte("too late")); !errors.Is(err, client.ErrSessionNotFound) && !errors.Is(err, client.ErrStale) {
				t.Errorf("a checkpoint of a lease that is over: %v", err)
			}
			return ctx.Err()
		})
		<-saved
		line.set(true)
		type attempt struct {
			checkpoint string
			before     []client.Attempt
		}
		seen := make(chan attempt, 10)
		second := start(c, client.ConsumerOptions{ConsumerID: "second"}, func(ctx context.Context, d *client.Delivery) error {
			before, err := d.Attempts(ctx)
			if err != nil {
				t.Error(err)
			}
			seen <- attempt{string(d.Checkpoint), before}
			switch d.Failures {
			case 0:
				if err := d.SaveCheckpoint(ctx, []byte("page 3")); err != nil {
					t.Error(err)
				}
				return errors.New("the database is away")
			case 1:
				if err := d.SaveCheckpoint(ctx, nil); err != nil {
					t.Error(err)
				}
				return errors.New("from the beginning")
			}
			return nil
		})
		for i, want := range []struct {
			checkpoint string
			attempts   int
			end        client.AttemptEnd
			error      string
		}{
			{"page 2", 1, client.AttemptLost, ""}, {"page 3", 2, client.AttemptFailed, "the database is away"}, {"", 3, client.AttemptFailed, "from the beginning"},
		} {
			got := <-seen
			if got.checkpoint != want.checkpoint || len(got.before) != want.attempts {
				t.Fatalf("attempt %d of the second worker: %+v", i, got)
			}
			if newest := got.before[0]; newest.End != want.end || newest.Error != want.error || newest.Number != want.attempts {
				t.Errorf("attempt %d of the second worker sees %+v", i, newest)
			}
		}
		second.stop(t)
		line.set(false)
		first.stop(t)
	})
}

// A job of a group with the profile jobs that always fails is a dead letter after 25 attempts. The waits are cut short
// here: see TestJobsAreTriedOverNight.
func TestAFailingJobIsADeadLetterInTheEnd(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.send(c, "jobs", 1)
		if err := c.CreateGroupWith(t.Context(), "group", client.GroupOptions{Profile: "jobs", BackOffMax: 4 * time.Second}); err != nil {
			t.Fatal(err)
		}
		attempts := make(chan bool, 100)
		r := start(c, client.ConsumerOptions{}, func(context.Context, *client.Delivery) error {
			attempts <- true
			return errors.New("the service is down")
		})
		time.Sleep(3 * time.Minute)
		r.stop(t)
		list := deadLetters(t, c)
		if len(list) != 1 || list[0].Failures != 25 || list[0].Error != "the service is down" || len(attempts) != 25 {
			t.Fatalf("%d attempts, dead: %+v", len(attempts), list)
		}
	})
}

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
