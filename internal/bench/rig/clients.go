package rig

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// Quiet returns the options for a client that logs nothing, because standard error belongs to the command.
func Quiet(info string) client.Options {
	return client.Options{ClientInfo: info, Logger: slog.New(slog.DiscardHandler)}
}

// DialAll connects n clients to addr. On an error, it closes those that it has connected.
func DialAll(ctx context.Context, addr string, o client.Options, n int) ([]*client.Client, error) {
	clients := make([]*client.Client, 0, n)
	for range n {
		c, err := client.Dial(ctx, addr, o)
		if err != nil {
			CloseAll(clients)
			return nil, fmt.Errorf("bench: %w", err)
		}
		clients = append(clients, c)
	}
	return clients, nil
}

// CloseAll closes the clients. It does not wait for a broker that a run has killed.
func CloseAll(clients []*client.Client) {
	for _, c := range clients {
		abort := time.AfterFunc(time.Second, clienthook.Of(c).Abort)
		c.Close()
		abort.Stop()
	}
}

// NeedTopic creates a topic unless it exists.
func NeedTopic(ctx context.Context, c *client.Client, topic string, queues int) error {
	err := c.CreateTopicWith(ctx, topic, client.TopicOptions{Queues: queues})
	if refusal, ok := errors.AsType[*client.StatusError](err); err == nil || ok && refusal.Status == client.StatusTopicExists {
		return nil
	}
	return fmt.Errorf("bench: topic %s: %w", topic, err)
}

// FetchMetrics returns the broker's metrics by name.
func FetchMetrics(ctx context.Context, c *client.Client) (map[string]uint64, error) {
	stats, err := admin.Stats(ctx, c)
	if err != nil {
		return nil, fmt.Errorf("bench: stats: %w", err)
	}
	metrics := make(map[string]uint64, len(stats))
	for _, s := range stats {
		metrics[s.Name] = s.Value
	}
	return metrics, nil
}

// LogBytes returns the size of the log.
func LogBytes(metrics map[string]uint64) uint64 {
	return metrics["log_appended"] - metrics["log_first"]
}

// CountDone returns the number of jobs that a group has finished.
func CountDone(ctx context.Context, c *client.Client, name string) (done uint64, err error) {
	group, err := c.ShowGroup(ctx, name)
	if err != nil {
		return 0, err
	}
	for i := range group.Cursors {
		done += group.Cursors[i].Settled
	}
	return done, nil
}
