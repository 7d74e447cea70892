package client_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/logtest"
)

func TestAWorkerLogsWhyItsJobHasWaited(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.send(c, "jobs", 1)
		for interruptions := range 4 {
			var lines logtest.Buffer
			ctx, stop := context.WithCancel(t.Context())
			err := c.Work(ctx, "g", "jobs", func(ctx context.Context, _ *client.Delivery) error {
				time.Sleep(time.Second)
				stop()
				<-ctx.Done()
				return ctx.Err()
			}, func(o *client.ConsumerOptions) { o.Logger = slog.New(slog.NewTextHandler(&lines, nil)) })
			hasWaited := interruptions == 3
			if err != nil || strings.Contains(lines.String(), "its workers have stopped 3 times in a row") != hasWaited {
				t.Errorf("after %d interruptions, Work returns %v and logs:\n%s", interruptions, err, lines.String())
			}
		}
	})
}
