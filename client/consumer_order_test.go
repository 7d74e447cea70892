package client_test

import (
	"context"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/logtest"
)

// runKeyed has a consumer with 4 workers handle 8 copies of m, of which the earlier ones take longer. started runs
// while the consumer waits for them. It returns the order in which they finished, and the consumer's warnings.
func runKeyed(t *testing.T, c *client.Client, o client.ConsumerOptions, m client.Message, started func()) ([]int, string) {
	var log logtest.Buffer
	var mu sync.Mutex
	var finished []int
	var run sync.WaitGroup
	o.Create, o.Workers = true, 4
	o.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	run.Go(func() {
		err := c.Consumer("group", "jobs", o).Run(ctx, func(_ context.Context, d *client.Delivery) error {
			time.Sleep(time.Duration(8-d.Offset) * 100 * time.Millisecond)
			mu.Lock()
			defer mu.Unlock()
			finished = append(finished, int(d.Offset))
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	})
	time.Sleep(time.Second)
	started()
	for i := range 8 {
		m.Topic, m.Body = "jobs", []byte(strconv.Itoa(i))
		_, err := c.Producer(client.ProducerOptions{}).Send(t.Context(), &m)
		must(t, err)
	}
	run.Wait()
	return finished, log.String()
}

func TestConsumerKeepsOrderOrWarnsOnce(t *testing.T) {
	orderKey, key := client.Message{OrderKey: "k"}, client.Message{Key: "k"}
	ordered, limited := &client.GroupOptions{Ordered: true}, &client.GroupOptions{MaxPerKey: 2}
	// Python workers and "leasemq work" log these hints too, so they must not assume a Go program.
	const onlyNew = "; a consumer's own settings apply only to a group that it creates"
	hints := map[string]string{
		"is not ordered": "run leasemq group update group --ordered" + onlyNew,
		"is not fair":    "run leasemq group update group --fair" + onlyNew,
		"no OrderKey":    "Message.OrderKey in Go, order_key in Python, or leasemq send --order-key",
	}
	for name, x := range map[string]struct {
		options       client.ConsumerOptions
		group, update *client.GroupOptions
		message       client.Message
		inOrder       bool
		warning       string
	}{
		"Ordered": {options: client.ConsumerOptions{Ordered: true}, message: orderKey, inOrder: true},
		"Ordered with a profile": {
			options: client.ConsumerOptions{Ordered: true, Profile: "jobs"}, message: orderKey, inOrder: true,
		},
		"Ordered for an existing group": {
			options: client.ConsumerOptions{Ordered: true}, group: limited, message: orderKey, warning: "is not ordered",
		},
		"Fair": {options: client.ConsumerOptions{Fair: true}, message: orderKey},
		"Fair for an existing group": {
			options: client.ConsumerOptions{Fair: true}, group: limited, message: orderKey, warning: "is not fair",
		},
		"order key in a fair group":       {group: &client.GroupOptions{Fair: true}, message: orderKey},
		"fair while the consumer runs":    {update: &client.GroupOptions{Fair: true}, message: orderKey},
		"order key in a plain group":      {message: orderKey, warning: "is not ordered"},
		"key in an ordered group":         {group: ordered, message: key, warning: "no OrderKey"},
		"key in a plain group":            {message: key},
		"order key for a limit":           {group: limited, message: orderKey},
		"ordered while the consumer runs": {update: ordered, message: orderKey, inOrder: true},
	} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				c, _ := h.process()
				defer c.Close()
				if x.group != nil {
					must(t, c.CreateGroupWith(t.Context(), "group", *x.group))
				}
				finished, log := runKeyed(t, c, x.options, x.message, func() {
					if x.update != nil {
						must(t, c.UpdateGroupWith(t.Context(), "group", *x.update))
					}
				})
				if len(finished) != 8 || slices.IsSorted(finished) != x.inOrder {
					t.Errorf("finished in the order %v", finished)
				}
				if strings.Count(log, "\n") != min(len(x.warning), 1) || !strings.Contains(log, x.warning) {
					t.Errorf("want the warning %q, got:\n%s", x.warning, log)
				}
				if hint := hints[x.warning]; !strings.Contains(log, hint) {
					t.Errorf("want the hint %q, got:\n%s", hint, log)
				}
				if strings.Contains(log, "ConsumerOptions") {
					t.Errorf("the hint names an option that only Go programs have:\n%s", log)
				}
			})
		})
	}
}
