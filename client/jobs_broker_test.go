package client_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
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
