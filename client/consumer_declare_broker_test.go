package client_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestIsLastAttemptFollowsTheLimitThatTheConsumerStates(t *testing.T) {
	for name, x := range map[string]struct {
		operators int
		want      []bool
	}{
		"beside a more lenient consumer": {want: []bool{false, true}},
		"with an operator's limit":       {operators: 3, want: []bool{false, false, true}},
	} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				c, _ := h.process()
				defer c.Close()
				if err := c.CreateGroupWith(t.Context(), "billing", client.GroupOptions{MaxFailures: x.operators}); err != nil {
					t.Fatal(err)
				}
				ctx, stop := context.WithCancel(t.Context())
				var isLast []bool
				ended := make(chan error)
				for topic, limit := range map[string]int{"charges": 2, "mails": 5} {
					o := client.ConsumerOptions{Create: true, MaxFailures: limit, Logger: slog.New(slog.DiscardHandler)}
					k := c.Consumer("billing", topic, o)
					go func() {
						ended <- k.Run(ctx, func(_ context.Context, d *client.Delivery) error {
							isLast = append(isLast, d.IsLastAttempt())
							return errors.New("declined")
						})
					}()
				}
				time.Sleep(time.Second)
				if _, err := c.Producer(client.ProducerOptions{}).Send(t.Context(), &client.Message{Topic: "charges"}); err != nil {
					t.Error(err)
				}
				time.Sleep(time.Minute)
				stop()
				if err := errors.Join(<-ended, <-ended); err != nil || !slices.Equal(isLast, x.want) {
					t.Errorf("IsLastAttempt reported %v, want %v; the consumers ended with %v", isLast, x.want, err)
				}
			})
		})
	}
}

func TestTheRateThatAWorkerStatesAppliesUntilItsCodeDropsIt(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		if err := c.CreateGroupWith(t.Context(), "calls", client.GroupOptions{}); err != nil {
			t.Fatal(err)
		}
		for range 20 {
			m := &client.Message{Topic: "calls"}
			if _, err := c.Producer(client.ProducerOptions{Create: true}).Send(t.Context(), m); err != nil {
				t.Fatal(err)
			}
		}
		startsIn := func(d time.Duration, opts ...client.WorkOption) (starts int) {
			ctx, stop := context.WithTimeout(t.Context(), d)
			defer stop()
			count := func(context.Context, *client.Delivery) error {
				starts++
				return nil
			}
			if err := c.Work(ctx, "calls", "calls", count, opts...); err != nil {
				t.Fatal(err)
			}
			return starts
		}
		twoPerMinute := func(o *client.ConsumerOptions) { o.MaxRate, o.RatePer = 2, time.Minute }
		if got := startsIn(100*time.Second, twoPerMinute); got != 4 {
			t.Errorf("%d jobs started in 100 s at 2 per minute, want 4", got)
		}
		if got := startsIn(3 * time.Minute); got != 16 {
			t.Errorf("%d jobs started without the rule, want the other 16", got)
		}
	})
}

func TestAConsumerRefusesRulesThatItCannotApply(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		ack := func(context.Context, *client.Delivery) error { return nil }
		for name, o := range map[string]client.ConsumerOptions{
			"a pause":                    {Pause: time.Hour},
			"a rule out of range":        {MaxFailures: 1000},
			"a back-off that shrinks":    {BackOffMin: time.Hour, BackOffMax: time.Second},
			"the wrong period for a key": {MaxKeyRate: 5, RatePer: time.Minute},
			"an unknown set of values":   {Heartbeats: "fast"},
		} {
			if err := c.Consumer("g", "t", o).Run(t.Context(), ack); !errors.Is(err, client.ErrInvalid) {
				t.Errorf("with %s, Run returned %v, want ErrInvalid", name, err)
			}
		}
		err := c.Consumer("g", "t", client.ConsumerOptions{MaxRate: 5}).RunAssigned(t.Context(), ack)
		if !errors.Is(err, client.ErrInvalid) {
			t.Errorf("with a rate, RunAssigned returned %v, want ErrInvalid", err)
		}
	})
}
