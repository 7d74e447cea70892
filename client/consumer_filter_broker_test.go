package client_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/logtest"
)

func TestAStartingConsumerWaitsUntilTheFilterHasItsTags(t *testing.T) {
	for name, assigned := range map[string]bool{"Run": false, "RunAssigned": true} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				c, _ := h.process()
				defer c.Close()
				must := func(_ any, err error) {
					t.Helper()
					if err != nil {
						t.Fatal(err)
					}
				}
				setFilter := func(tags ...string) {
					must(c.SetFilter(t.Context(), "billing", "orders", client.FilterOptions{Tags: tags}))
				}
				send := func(tag string) {
					must(c.Producer(client.ProducerOptions{}).Send(t.Context(), &client.Message{Topic: "orders", Tag: tag}))
				}
				must(nil, errors.Join(c.CreateTopicWith(t.Context(), "orders", client.TopicOptions{Queues: 1}), c.CreateGroupWith(t.Context(), "billing", client.GroupOptions{Assigned: assigned})))
				must(c.Subscribe(t.Context(), "billing", "orders", client.SubscribeOptions{Tags: []string{"paid"}}))
				send("refund")
				send("paid")

				var log logtest.Buffer
				k := c.Consumer("billing", "orders", client.ConsumerOptions{
					FilterTags: []string{"paid", "refund"}, Logger: slog.New(slog.NewTextHandler(&log, nil)),
				})
				run := k.Run
				if assigned {
					run = k.RunAssigned
				}
				ctx, stop := context.WithCancel(t.Context())
				ended := make(chan error)
				go func() { ended <- run(ctx, func(context.Context, *client.Delivery) error { return nil }) }()
				wantHandled := func(want uint64) {
					t.Helper()
					if time.Sleep(time.Minute); k.Stats().Handled != want {
						t.Errorf("the consumer has handled %d jobs, want %d", k.Stats().Handled, want)
					}
				}
				wantHandled(0)
				if k.Stats().Sessions != 0 || strings.Count(log.String(), "leasemq group filter billing --topic orders --tag paid,refund") != 1 {
					t.Errorf("the waiting consumer has had %d sessions, and logged\n%s", k.Stats().Sessions, &log)
				}
				setFilter("paid", "refund")
				wantHandled(2)
				setFilter("refund") // a running consumer goes on
				send("refund")
				wantHandled(3)
				stop()
				must(nil, <-ended)
			})
		})
	}
}

func TestAFirstPopWithATagOutsideTheFilterSkipsNothing(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		s, err := c.Register(t.Context(), "billing", client.RegisterOptions{Create: true})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Pop(t.Context(), client.PopOptions{Topic: "orders", FilterTags: []string{"paid"}, Create: true}); err != nil {
			t.Fatal(err)
		}
		_, err = s.Pop(t.Context(), client.PopOptions{Topic: "orders", FilterTags: []string{"paid", "refund"}})
		if e, ok := errors.AsType[*client.StatusError](err); !ok || e.Status != client.StatusFilterConflict || !strings.Contains(e.Message, `["refund"]`) {
			t.Errorf("the pop gives %v", err)
		}
	})
}
