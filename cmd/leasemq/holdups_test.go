package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestSlowGroupSaysWhy(t *testing.T) {
	for _, x := range []struct {
		name, rules  string
		starts       int // of a worker, each of which takes what it can and replaces the previous one
		cause, words string
	}{
		{"no consumers", "", 0, "[no_consumers]", "no consumers"},
		{"pause", "", 1, "[paused]", "a pause"},
		{"suspects", "", 3, "[suspects]", "suspects"},
		{"rate", "--max-rate 1 --rate-per 1m", 1, "[rate]", "its rate"},
		{"max in flight", "--max-in-flight 2", 1, "[max_in_flight]", "max in flight"},
		{"key limit", "--max-per-key 1", 1, "[keys]", "key limits"},
		{"busy workers", "", 1, "<nil>", ""},
	} {
		t.Run(x.name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				b := newBroker(t)
				run := func(input, args string) string { return at(t, b, input, strings.Fields(args)...).stdout }
				run("", "topic create jobs --queues 1")
				run("", "group create g --topic jobs --back-off none --invisible 1h "+x.rules)
				run(numbers(10), "send --topic jobs --order-key k")
				for range x.starts {
					s, err := dial(t, b).Register(t.Context(), "g", client.RegisterOptions{ConsumerID: "w"})
					if err == nil {
						_, err = s.Pop(t.Context(), client.PopOptions{Topic: "jobs", Max: 8, Await: time.Second})
					}
					if err != nil {
						t.Fatal(err)
					}
				}
				if x.name == "pause" {
					run("", "group pause g")
				}
				shown := object(t, run("", "group show g -o json"))
				watched := object(t, run("", "top -o json"))["groups"].([]any)[0].(map[string]any)
				if fmt.Sprint(shown["held_up_by"]) != x.cause || fmt.Sprint(watched["held_up_by"]) != x.cause {
					t.Errorf("group show has %v and top %v, want %s", shown["held_up_by"], watched["held_up_by"], x.cause)
				}
				for command, before := range map[string]string{
					"group show g": "Held up by ", "top": "HELD UP: g (", "top --group g": "HELD UP by ",
				} {
					if text := run("", command); strings.Contains(text, before+x.words) != (x.words != "") {
						t.Errorf("%s:\n%s", command, text)
					}
				}
			})
		})
	}
}
