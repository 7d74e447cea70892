package client_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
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
				for topic, limit := range map[string]uint8{"charges": 2, "mails": 5} {
					stated := protocol.DeclareRequest{Rules: protocol.GroupRules{MaxFailures: limit}.Values()}
					o := client.ConsumerOptions{Create: true, Logger: slog.New(slog.DiscardHandler)}
					k := clienthook.Of(c).DeclaringConsumer("billing", topic, o, stated)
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
