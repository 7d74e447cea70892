package main

import (
	"context"
	"log/slog"
	"os"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/embedded"
)

// startBroker starts a broker inside this process, so that the example is self-contained. A real service connects to a
// broker that was started with "leasemq broker".
func startBroker(ctx context.Context, dir string) (*embedded.Broker, error) {
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	return embedded.Start(ctx, embedded.Options{
		Broker: broker.Options{Dir: dir, SegmentBytes: 4 << 20, Logger: logger},
		Listen: "127.0.0.1:0",
	})
}
