package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/leasemq/client"
)

func TestListsShowFailingJobsAndUnreadTopics(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, strings.Repeat("job\n", 60), "send", "--topic", "jobs", "--file", "-")
		commandLine(t, b, "send --topic invoices a")
		commandLine(t, b, "group create retries --back-off-min 1h --back-off-max 1h")
		commandLine(t, b, "group create dies --max-failures 1")
		c := dial(t, b)
		for _, group := range []string{"retries", "dies"} {
			s, err := c.Register(within(t), group, client.RegisterOptions{})
			if err != nil {
				t.Fatal(err)
			}
			for left := 60; left > 0; {
				batch, err := s.Pop(within(t), client.PopOptions{Topic: "jobs", Max: 60, Await: patience})
				if err != nil {
					t.Fatal(err)
				}
				for _, d := range batch.Deliveries {
					if err := s.Fail(within(t), d, "no route"); err != nil {
						t.Fatal(err)
					}
					left--
				}
			}
		}
		for line, wants := range map[string][]string{
			"topic list":         {"retries: 60 retrying", "dies: 60 dead"},
			"group list":         {"RETRYING READY OPEN DELAYED DEAD FAILED/S", "retries 1 0 60 0 60 0 0 1.0", "dies 1 0 0 0 0 0 60 1.0"},
			"group show retries": {"READY LEASED RETRYING", "0 0 60 60 0"},
			"top --every 100ms":  {"retrying 60 dead 60", "FAILED/S", "unread, no group is bound: invoices (1)"},
		} {
			got := columns(commandLine(t, b, line).stdout)
			for _, want := range wants {
				if !slices.ContainsFunc(got, func(row string) bool { return strings.Contains(row, want) }) {
					t.Errorf("%s does not show %q:\n%s", line, want, strings.Join(got, "\n"))
				}
			}
		}
	})
}
