package main

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestFailedJobsAreShownAndSelectedByTag(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for list, change := range map[string]string{"dlq": "drop", "retry": "cancel"} {
			b := newBroker(t)
			at(t, b, "", "group", "create", "tasks", "--back-off", "fixed", "--back-off-min", "1h")
			at(t, b, numbers(2), "send", "--topic", "tasks", "--tag", "mail", "--key", "k")
			at(t, b, numbers(1), "send", "--topic", "tasks", "--tag", "mail", "--delay", "1s")
			at(t, b, numbers(1), "send", "--topic", "tasks", "--tag", "mail.\x1b[2J")
			at(t, b, numbers(1), "send", "--topic", "tasks")
			time.Sleep(2 * time.Second)
			failTasks(t, dial(t, b), 5, list == "dlq")

			if out := at(t, b, "", list, "list", "--all").stdout; strings.Count(out, " mail ") != 3 || !strings.Contains(out, `mail.\x1b[2J`) {
				t.Errorf("%s list --all prints:\n%s", list, out)
			}
			out := at(t, b, "", list, "list", "--tag", "mail", "-o", "json").stdout
			if strings.Count(out, `"tag":"mail"`) != 3 || strings.Count(out, `"id":`) != 3 {
				t.Errorf("%s list --tag prints:\n%s", list, out)
			}
			at(t, b, "", list, change, "--group", "tasks", "--tag", "mail")
			if out := at(t, b, "", list, "list", "--all", "-o", "json").stdout; strings.Count(out, `"id":`) != 2 || strings.Contains(out, `"mail"`) {
				t.Errorf("%s %s --tag has left:\n%s", list, change, out)
			}
		}
	})
}

// failTasks fails or rejects the first attempt at each of the n jobs of the group tasks.
func failTasks(t *testing.T, c *client.Client, n int, reject bool) {
	ctx, stop := context.WithCancel(within(t))
	defer stop()
	err := c.Consumer("tasks", "tasks", client.ConsumerOptions{}).Run(ctx, func(context.Context, *client.Delivery) error {
		if n--; n == 0 {
			time.AfterFunc(time.Second, stop)
		}
		if reject {
			return client.ErrReject("no")
		}
		return errors.New("busy")
	})
	if err != nil || n != 0 {
		t.Fatalf("%d jobs have not run, %v", n, err)
	}
}
