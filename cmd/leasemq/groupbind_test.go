package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// popJobs returns the bodies of the messages that a group gets of the topic jobs, separated by spaces.
func popJobs(t *testing.T, b *simulatedBroker, group string) string {
	t.Helper()
	return strings.Join(strings.Fields(commandLine(t, b, "pop --topic jobs --until-empty --group "+group).stdout), " ")
}

func TestGroupIsBoundBeforeItsFirstPop(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		commandLine(t, b, "topic create jobs --queues 1")
		commandLine(t, b, "send --topic jobs --tag a old")
		commandLine(t, b, "group create all --topic jobs")
		commandLine(t, b, "group create tagged --topic jobs --tag b")
		commandLine(t, b, "group create late --from latest")
		commandLine(t, b, "send --topic jobs --tag a --unique-key k one")
		commandLine(t, b, "send --topic jobs --tag b two")
		commandLine(t, b, "group update late --topic jobs") // searches the log for the time of its creation
		commandLine(t, b, "message cancel --group all --topic jobs --unique-key k")
		b.crash()
		b.start()

		if got := commandLine(t, b, "topic list").stdout; !strings.Contains(got, "all: 2 ready") {
			t.Errorf("topic list does not show the backlog of the bound group:\n%s", got)
		}
		for group, want := range map[string]string{"all": "old two", "tagged": "two", "late": "one two"} {
			if got := popJobs(t, b, group); got != want {
				t.Errorf("group %s got %q, want %q", group, got, want)
			}
		}
		c := dial(t, b)
		if created, err := c.Subscribe(within(t), "all", "jobs", client.SubscribeOptions{}); created || err != nil {
			t.Errorf("binding again: created %v, error %v", created, err)
		}
		if got := popJobs(t, b, "all"); got != "" {
			t.Errorf("binding again delivered %q again", got)
		}
		if got, err := c.Subscriptions(within(t), "all"); err != nil || !slices.Equal(got, []string{"jobs"}) {
			t.Errorf("Subscriptions = %v, %v", got, err)
		}
		if got := commandLine(t, b, "group update all --from latest").stderr; !strings.Contains(got, "--from has no effect") {
			t.Errorf("--from on a bound group printed %q", got)
		}
	})
}

func TestResetBindsAGroup(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		commandLine(t, b, "topic create jobs --queues 1")
		commandLine(t, b, "send --topic jobs old")
		commandLine(t, b, "group create marker --from latest")
		between := startOfGroup(t, b, "marker")
		commandLine(t, b, "send --topic jobs new")
		c := dial(t, b)
		for group, x := range map[string]struct{ to, want string }{
			"earliest": {"earliest", "old new last"},
			"latest":   {"latest", "last"},
			"offset":   {"1 --queue 0", "new last"},
			"time":     {between.UTC().Format(time.RFC3339Nano), "new last"},
		} {
			commandLine(t, b, "group create "+group)
			reset := "group reset " + group + " --topic jobs --to " + x.to
			commandLine(t, b, reset+" --dry-run")
			if topics, err := c.Subscriptions(within(t), group); err != nil || len(topics) > 0 {
				t.Errorf("%s: a dry run bound the group to %v (error %v)", group, topics, err)
			}
			if got := commandLine(t, b, reset).stdout; !strings.Contains(got, "binds the group to topic jobs") {
				t.Errorf("%s: the output does not mention the binding:\n%s", group, got)
			}
			defer func() {
				if got := popJobs(t, b, group); got != x.want {
					t.Errorf("group %s got %q, want %q", group, got, x.want)
				}
			}()
		}
		commandLine(t, b, "send --topic jobs last")
	})
}

func TestCommandsOnAnUnboundGroupFail(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		commandLine(t, b, "topic create jobs")
		commandLine(t, b, "group create g")
		commandLine(t, b, "send --topic jobs --unique-key k one")
		check := func(line string, code int, says string) {
			t.Helper()
			fails(t, code, says, append(strings.Fields(line), "--addr", b.Addr)...)
		}
		check("message cancel --topic jobs --unique-key k", exitError, "nothing was cancelled")
		check("message cancel --group g --topic jobs --unique-key k", exitError, "group update g --topic jobs")
		check("group filter g --topic jobs --tag a", exitError, "group update g --topic jobs")
		check("group reset g --to latest", exitError, "name a topic")
		check("dlq retry --group g --everything", exitError, "reads no topic")
		check("dlq drop --group g --everything", exitError, "reads no topic")
		check("group update g --tag a", exitUsage, "--tag needs --topic")
		check("group create typo --topic jbos", exitError, "no topic jbos")
		check("group show typo", exitError, "no group")
		commandLine(t, b, "group update g --topic jobs --tag a")
		commandLine(t, b, "dlq retry --group g --everything")
		check("group update g --topic jobs --tag b", exitError, "another tag filter")
	})
}
