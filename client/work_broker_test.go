package client_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

func TestWorkLogsWhatItsShutdownWaitsFor(t *testing.T) {
	for jobs := range 2 {
		inHouse(t, func(t *testing.T, h *house) {
			c, _ := h.process()
			defer c.Close()
			if jobs > 0 {
				h.send(c, "jobs", jobs)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			var log strings.Builder
			err := c.Work(ctx, "g", "jobs", func(context.Context, *client.Delivery) error {
				time.Sleep(5 * time.Second)
				return nil
			}, func(o *client.ConsumerOptions) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
			if err != nil || strings.Count(log.String(), "waiting for the running jobs") != jobs {
				t.Errorf("%d jobs: error %v, log:\n%s", jobs, err, &log)
			}
		})
	}
}

func TestWorkBatchHasTheOptionsAndTheGroupRulesOfWork(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.send(c, "jobs", 5)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var sizes []int
		var hasWill bool
		err := c.WorkBatch(ctx, "new", "jobs", func(_ context.Context, batch []*client.Delivery) error {
			var none *client.BatchError
			sizes = append(sizes, len(batch))
			return none
		}, client.BatchSize(3), client.BatchWait(time.Second), func(o *client.ConsumerOptions) { hasWill = !o.NoWill })
		if err != nil || !hasWill || !slices.Equal(sizes, []int{3, 2}) {
			t.Errorf("will %t, batches of %v: %v", hasWill, sizes, err)
		}
		if rules, err := clienthook.Of(c).GroupRules(t.Context(), "new"); err != nil || rules.MaxFailures != 25 {
			t.Errorf("the group has the rules %+v: %v", rules, err)
		}
	})
}

func TestWorkRefusesTheOptionsOfBatches(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for _, option := range []client.WorkOption{client.BatchSize(10), client.BatchWait(time.Second)} {
			err := c.Work(ctx, "g", "jobs", func(context.Context, *client.Delivery) error { return nil }, option)
			if !errors.Is(err, client.ErrInvalid) || !strings.Contains(err.Error(), "WorkBatch") {
				t.Errorf("got %v", err)
			}
		}
	})
}
