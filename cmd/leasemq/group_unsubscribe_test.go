package main

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/testing/crashfs"
	"github.com/leasemq/leasemq/mmaplog"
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

func TestRetryDoesNotLoseTheDeadLettersOfAnUnsubscribedGroup(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := startWithDead(t, 3)
		run := func(args string) string { return at(t, b, "", strings.Fields(args)...).stdout }
		run("group unsubscribe billing --topic orders --yes")
		fails(t, exitError, "unsubscribed from the topic orders",
			"dlq", "retry", "--group", "billing", "--everything", "--addr", b.Addr)
		time.Sleep(2 * time.Minute)
		run("group filter billing --topic orders --all")
		run("dlq retry --group billing --everything")
		if got := run("pop --group billing --topic orders --until-empty"); got != numbers(3) {
			t.Errorf("the group got %q", got)
		}
	})
}

func TestWaitWithoutAGroupIgnoresAnUnsubscribedOne(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		for _, args := range []string{
			"topic create jobs", "group create old --topic jobs", "group create new --topic jobs",
			"group unsubscribe old --topic jobs --yes",
			"send --topic jobs --unique-key k", "pop --group new --topic jobs",
			"message wait --topic jobs --unique-key k",
		} {
			at(t, b, "job\n", strings.Fields(args)...)
		}
	})
}

func TestApplyWarnsAboutADeclaredTopicThatIsUnsubscribed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const file = "{topics: {jobs: {}}, groups: {g: {topics: [jobs]}}}"
		b := newBroker(t)
		at(t, b, file, "apply", "-")
		at(t, b, "", "group", "unsubscribe", "g", "--topic", "jobs", "--yes")
		if got := at(t, b, file, "apply", "-").stderr; !strings.Contains(got, "write jobs: {tags: []}") {
			t.Errorf("apply warns %q", got)
		}
		at(t, b, "groups: {g: {topics: {jobs: {tags: []}}}}", "apply", "-")
		if got := at(t, b, file, "apply", "-").stderr; got != "" {
			t.Errorf("after the group has subscribed again, apply warns %q", got)
		}
	})
}

func TestCommandInTheErrorOfASendFreesAFullDisk(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t, "--segment-size", "1MiB", "--watermark", "90")
		b.stop()
		disk := crashfs.New[mmaplog.File, mmaplog.Mapping]()
		disk.SetSpace(16 << 20)
		b.options.Internal.FS = disk
		b.start()
		run := func(input, args string) string { return at(t, b, input, strings.Fields(args)...).stdout }
		for _, args := range []string{
			"topic create orders", "topic create mails", "group create forgotten --topic orders,mails",
			"group create billing --topic orders", "group create mailer --topic mails",
		} {
			run("", args)
		}
		run(numbers(3), "send --topic mails")
		send := func() result {
			time.Sleep(time.Second)
			jobs := strings.NewReader(strings.Repeat(strings.Repeat("x", 10_000)+"\n", 50))
			return leasemq(t, jobs, "send", "--topic", "orders", "--compress", "none", "--addr", b.Addr)
		}
		var refused result
		for inARow := 0; inARow < 2; { // the first refusal starts the review that finds the cause
			if refused = send(); refused.code == exitOK {
				inARow = 0
			} else {
				inARow++
			}
			run("", "pop --topic orders --group billing --until-empty")
		}
		const command = "group unsubscribe forgotten --topic orders --yes"
		if !strings.Contains(refused.stderr, "leasemq "+command) || !strings.Contains(run("", "topic list"), command) {
			t.Fatalf("the send's error, or the list of topics, lacks the command: %s", refused.stderr)
		}
		run("", command)
		time.Sleep(10 * time.Second)
		if r := send(); r.code != exitOK {
			t.Errorf("after the command, a send fails: %s", r.stderr)
		}
		if got := strings.Fields(run("", "pop --topic mails --group mailer --until-empty")); len(got) != 3 {
			t.Errorf("another group got %q of its 3 jobs", got)
		}
	})
}

func TestOnlyAStatedRetentionHoldsOnAFullDisk(t *testing.T) {
	for flag, want := range map[string]time.Duration{"--fsync=always": 0, "--retention=72h": 72 * time.Hour, "--retention=0": -1} {
		t.Run(flag, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				if got := newBroker(t, flag).options.Retention.Age; got != want {
					t.Errorf("the broker's age is %v, want %v", got, want)
				}
			})
		})
	}
}
