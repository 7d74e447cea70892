package client_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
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
