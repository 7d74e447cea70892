package main

import (
	"encoding/json"
	"strings"
	"testing"
	"time"
)

func TestUnsubscribedGroupKeepsNoBacklogUntilItSubscribesAgain(t *testing.T) {
	for _, rules := range []string{"--invisible 1h", "--ordered", "--assigned"} {
		t.Run(rules, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				b := newBroker(t)
				run := func(input, args string) string { return at(t, b, input, strings.Fields(args)...).stdout }
				refused := func(code int, text, args string) {
					t.Helper()
					fails(t, code, text, strings.Fields(args+" --addr "+b.Addr)...)
				}
				type progress struct{ open, behind uint64 }
				want := func(group string, want progress) {
					t.Helper()
					var g struct {
						Topics  []topicWork
						Cursors []cursorRow
						Demand  uint64
					}
					if err := json.Unmarshal([]byte(run("", "group show -o json "+group)), &g); err != nil {
						t.Fatal(err)
					}
					got := progress{g.Topics[0].Open, g.Cursors[0].End - g.Cursors[0].Next}
					if got != want || (g.Demand > 0) != (want.open > 0) {
						t.Errorf("%s has %+v and the demand %d, want %+v", group, got, g.Demand, want)
					}
				}
				run("", "topic create jobs --queues 1")
				run("", "topic create unbound")
				run("", "group create g --topic jobs "+rules)
				run("", "group create other --topic jobs")
				run(numbers(5), "send --topic jobs --order-key k")

				refused(exitError, "unbound", "group unsubscribe g --topic unbound --yes")
				refused(exitUsage, "would drop 5 unfinished jobs of jobs", "group unsubscribe g --topic jobs")
				run("", "group unsubscribe g --topic jobs --yes --dry-run")
				want("g", progress{open: 5, behind: 5})
				run("", "group unsubscribe g --topic jobs --yes")
				want("g", progress{})

				b.stop()
				b.start()
				time.Sleep(time.Second)
				run(numbers(3), "send --topic jobs")
				want("g", progress{behind: 3})
				if rules != "--assigned" {
					refused(exitError, "has unsubscribed", "pop --group g --topic jobs")
				}
				for _, show := range []string{"group show g", "group filter g --topic jobs"} {
					if got := run("", show); !strings.Contains(got, "g has unsubscribed from jobs") {
						t.Errorf("%s prints %q", show, got)
					}
				}
				time.Sleep(time.Minute)
				want("g", progress{})
				want("other", progress{open: 8, behind: 8})

				run("", "group filter g --topic jobs --all")
				run(numbers(2), "send --topic jobs")
				time.Sleep(time.Minute)
				want("g", progress{open: 2, behind: 2})
			})
		})
	}
}
