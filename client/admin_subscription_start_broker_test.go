package client_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/logtest"
)

const (
	deletedWarning = "may miss messages since its start time"
	ignoredWarning = "StartAt has no effect"
)

func TestConsumersWarnOfAStartThatIsDeletedOrIgnored(t *testing.T) {
	for _, kind := range []string{"leased", "assigned"} {
		t.Run(kind, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				var lines logtest.Buffer
				c, line := h.processWith(client.Options{Logger: slog.New(slog.NewTextHandler(&lines, nil))})
				defer c.Close()
				// work runs a consumer through a restart of the broker, which must not repeat or add a warning.
				work := func(what, group string, startAt time.Time, wantJobs int, wantWarning string) {
					t.Helper()
					var lines logtest.Buffer
					handled := make(chan struct{}, 9)
					k := c.Consumer(group, "jobs", client.ConsumerOptions{
						Create: true, StartAt: startAt, Logger: slog.New(slog.NewTextHandler(&lines, nil)),
					})
					run := map[string]func(context.Context, client.Handler) error{"leased": k.Run, "assigned": k.RunAssigned}[kind]
					ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
					defer cancel()
					ended := make(chan error, 1)
					go func() {
						ended <- run(ctx, func(context.Context, *client.Delivery) error { handled <- struct{}{}; return nil })
					}()
					time.Sleep(2 * time.Second)
					h.restart(0, line)
					if err := <-ended; err != nil || len(handled) != wantJobs {
						t.Errorf("%s: %d jobs have run, want %d; %v", what, len(handled), wantJobs, err)
					}
					for _, warning := range []string{deletedWarning, ignoredWarning} {
						if n := strings.Count(lines.String(), warning); n > 1 || (n == 1) != (warning == wantWarning) {
							t.Errorf("%s: the log has %q %d times:\n%s", what, warning, n, &lines)
						}
					}
				}

				begin := time.Now()
				time.Sleep(time.Minute)
				h.send(c, "jobs", 2)
				work("a young topic", "first", begin, 2, "")
				h.send(c, "jobs", 1)
				work("the same time again", "first", begin, 1, ignoredWarning)
				h.send(c, "jobs", 1)
				time.Sleep(time.Second)
				work("the current time", "first", time.Now(), 1, ignoredWarning)

				if err := admin.PurgeTopic(t.Context(), c, "jobs"); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Second)
				afterPurge := time.Now()
				time.Sleep(time.Second)
				h.send(c, "jobs", 1)
				work("before a purge", "early", begin, 1, deletedWarning)
				work("after a purge", "late", afterPurge, 1, "")

				for _, group := range []string{"by-rule", "subscribed"} {
					if err := c.CreateGroupWith(t.Context(), group, client.GroupOptions{From: client.At(begin), Assigned: kind == "assigned"}); err != nil {
						t.Fatal(err)
					}
				}
				work("the group's rule", "by-rule", time.Time{}, 1, deletedWarning)
				_, err := c.Subscribe(t.Context(), "subscribed", "jobs", client.SubscribeOptions{})
				synctest.Wait()
				if err != nil || !strings.Contains(lines.String(), deletedWarning) {
					t.Errorf("Subscribe has returned %v, and logged:\n%s", err, &lines)
				}
			})
		})
	}
}
