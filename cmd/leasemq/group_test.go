package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/advice"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

// popJobs returns the bodies of the messages that a group gets of the topic jobs, separated by spaces.
func popJobs(t *testing.T, b *simulatedBroker, group string) string {
	t.Helper()
	return strings.Join(strings.Fields(commandLine(t, b, "pop --topic jobs --create --until-empty --group "+group).stdout), " ")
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
		if got, err := admin.Subscriptions(within(t), c, "all"); err != nil || !slices.Equal(got, []string{"jobs"}) {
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
			if topics, err := admin.Subscriptions(within(t), c, group); err != nil || len(topics) > 0 {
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

func TestGroupPause(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g")
		at(t, b, "", "send", "--topic", "jobs", "--unique-key", "k", "x")
		if r := leasemq(t, nil, "group", "pause", "g", "--for", "0", "--addr", b.Addr); r.code != 2 {
			t.Errorf("a pause of no length: exit code %d, %s", r.code, r.stderr)
		}
		at(t, b, "", "group", "pause", "g", "--for", "1h")
		eventually(t, "the pause counts down", func() error {
			if text := at(t, b, "", "group", "show", "g").stdout; !regexp.MustCompile(`pause.* 59m`).MatchString(text) {
				return fmt.Errorf("a paused group is shown as\n%s", text)
			}
			return nil
		})
		r := at(t, b, "", "pop", "--topic", "jobs", "--group", "g")
		if r.stdout != "" || !strings.Contains(r.stderr, "group g is paused until 2") || !strings.Contains(r.stderr, "1 is ready") {
			t.Errorf("a paused group got %q and was told %q", r.stdout, r.stderr)
		}
		at(t, b, "", "group", "create", "unread")
		at(t, b, "", "group", "pause", "unread")
		r = at(t, b, "", "pop", "--topic", "jobs", "--group", "unread", "--await", "1ms", "--no-ack")
		if n := strings.Count(r.stderr, "group unread is paused, until leasemq group resume unread"); n != 2 {
			t.Errorf("before and after its wait a paused group was told %q", r.stderr)
		}
		at(t, b, "", "group", "create", "idle") // it has read no topic
		at(t, b, "", "group", "pause", "idle")
		for _, x := range []struct{ args, text, json string }{
			{"group list", "idle    0         0       0         0      0     0        resumed", `"name":"idle","id":3,"sessions":0,"leased":0,"waiting":0,"ready":0,"open":0,"delayed":0,"pause_ms":-1}`},
			{"group list", "g       0         0       0         1      1     0        2", `,"pause_ms":3`},
			{"topic list", "g: 1 ready, paused", `,"pause_ms":3`},
			{"message show --topic jobs --unique-key k", "unread  ready  0        0         -      -     -         resumed", `"session_losses":0,"pause_ms":3`},
		} {
			if got := at(t, b, "", strings.Fields(x.args)...).stdout; !strings.Contains(got, x.text) {
				t.Errorf("%s:\n%swant in it %s", x.args, got, x.text)
			}
			if got := at(t, b, "", append(strings.Fields(x.args), "-o", "json")...).stdout; !strings.Contains(got, x.json) {
				t.Errorf("%s:\n%swant in it %s", x.args, got, x.json)
			}
		}
		at(t, b, "", "group", "resume", "g")
		if got := at(t, b, "", "pop", "--topic", "jobs", "--group", "g").stdout; got != "x\n" {
			t.Errorf("a group that goes on got %q", got)
		}
	})
}

func TestPauseOfZeroEndsThePause(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "x\n", "send", "--topic", "t")
		at(t, b, "", "group", "create", "g", "--pause", "forever")
		at(t, b, "", "group", "update", "g", "--pause", "0")
		if r := leasemq(t, nil, "pop", "--topic", "t", "--group", "g", "--addr", b.Addr); r.stdout != "x\n" {
			t.Errorf("the group delivers %q; %s", r.stdout, r.stderr)
		}
	})
}

// startOfGroup returns the start time of a group that was created with --from latest. That time separates the messages
// before the creation from those after it. The test's own clock cannot do that: the broker's stamps have whole
// milliseconds and may be slightly ahead.
func startOfGroup(t *testing.T, b *simulatedBroker, group string) time.Time {
	t.Helper()
	rules, err := clienthook.Of(dial(t, b)).GroupRules(within(t), group)
	if err != nil {
		t.Fatal(err)
	}
	return time.UnixMilli(int64(rules.From))
}

// A group that begins with what is new, is put back to a time and to an offset, and gets other tags.
func TestGroupsAreMoved(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "topic", "create", "jobs", "--queues", "1")
		at(t, b, "", "send", "--topic", "jobs", "--tag", "a", "old")
		at(t, b, "", "group", "create", "new", "--from", "latest")
		begin := startOfGroup(t, b, "new")
		at(t, b, "", "send", "--topic", "jobs", "--tag", "a", "one")
		at(t, b, "", "send", "--topic", "jobs", "--tag", "b", "two")
		pop := func(args ...string) string {
			t.Helper()
			out := at(t, b, "", append([]string{"pop", "--topic", "jobs", "--create", "--until-empty", "--group"}, args...)...).stdout
			return strings.Join(strings.Fields(out), " ")
		}
		for _, x := range []struct{ args, want string }{
			{"new", "one two"}, {"all", "old one two"}, {"late --from latest", ""}, {"early --from " + begin.UTC().Format(time.RFC3339Nano), "one two"},
		} {
			if got := pop(strings.Fields(x.args)...); got != x.want {
				t.Errorf("--group %s gets %q, want %q", x.args, got, x.want)
			}
		}
		reset := func(args ...string) map[string]any {
			t.Helper()
			return object(t, at(t, b, "", append([]string{"group", "reset", "all", "-o", "json"}, args...)...).stdout)
		}
		to := begin.UTC().Format(time.RFC3339Nano)
		if got := reset("--to", to, "--dry-run"); got["again"] != 2.0 || got["passed"] != 0.0 || got["dry_run"] != true {
			t.Errorf("a dry run tells %v", got)
		}
		if got := pop("all"); got != "" {
			t.Errorf("a dry run brings %q", got)
		}
		reset("--to", to)
		if got := pop("all"); got != "one two" {
			t.Errorf("a reset brings %q", got)
		}
		reset("--to", "2", "--topic", "jobs", "--queue", "0")
		if got := pop("all"); got != "two" {
			t.Errorf("a reset to an offset brings %q", got)
		}
		reset("--to", "earliest")
		if got := object(t, at(t, b, "", "group", "filter", "all", "--topic", "jobs", "--tag", "a", "-o", "json").stdout); got["changed"] != true {
			t.Errorf("a changed filter: %v", got)
		}
		if got := pop("all"); got != "old one" {
			t.Errorf("with a filter %q come", got)
		}
		for _, x := range []struct {
			args, want string
			code       int
		}{
			{"group reset all --to 1", "name it with --topic and --queue", exitUsage},
			{"group reset all --to yesterday", "earliest, latest, an offset", exitUsage},
			{"group reset all --to 9 --topic jobs --queue 0", "offset 9 is past the end of queue 0, which is 3", exitUsage},
			{"group reset all --to 2099-01-01", "the time is in the future", exitUsage},
			{"group reset nobody --to latest", "no group nobody", exitError},
			{"group reset all --to latest --topic none", "no topic none", exitError},
			{"group filter all --topic jobs --all --tag a", "either --tag", exitUsage},
			{"pop --topic jobs --group all --tag b", "leasemq group filter changes it", exitError},
			{"pop --topic jobs --group all --from 1", "not at an offset", exitUsage},
		} {
			r := leasemq(t, strings.NewReader(""), append(strings.Fields(x.args), "--addr", b.Addr)...)
			if r.code != x.code || !strings.Contains(r.stderr, x.want) {
				t.Errorf("%s: exit code %d, %s", x.args, r.code, r.stderr)
			}
		}
	})
}

func TestFilterIsCheckedAndShown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		filter := []string{"group", "filter", "g", "--topic", "t"}
		shows := func(want string) {
			t.Helper()
			if got := at(t, b, "", filter...).stdout; !strings.Contains(got, want) {
				t.Errorf("%q, want %q", got, want)
			}
		}
		at(t, b, "", "send", "--topic", "t", "--tag", "paid", "x")
		if r := at(t, b, "", "pop", "--topic", "t", "--group", "g", "--tag", "paid, refund", "--create"); !strings.Contains(r.stderr, "with commas") {
			t.Errorf("pop does not warn: %+v", r)
		}
		for _, tag := range []string{"paid, refund", "*", "paid || refund", "paid|refund", "order.*", ""} {
			fails(t, exitUsage, "--all", append(filter, "--tag", tag, "--addr", b.Addr)...)
		}
		shows(`tags: "paid", 1 tag of unknown name`)
		at(t, b, "", append(filter, "--tag", "refund,on hold")...)
		shows(`tags: "on hold", "refund"` + "\n")
		at(t, b, "", append(filter, "--all")...)
		shows("g gets every message of t")
	})
}

func TestSlowGroupSaysWhy(t *testing.T) {
	for _, x := range []struct {
		name, rules  string
		starts       int // of a worker, each of which takes what it can and replaces the previous one
		cause, words string
		because      string // in the error of a wait for the last job
	}{
		{"no consumers", "", 0, "[no_consumers]", "no consumers", "the group g has no workers"},
		{"pause", "", 1, "[paused]", "a pause", "the group g is paused"},
		{"drain", "", 1, "[drain]", "a drain", "the broker is draining"},
		{"suspects", "", 3, "[suspects]", "suspects", "jobs that lost their worker twice"},
		{"rate", "--max-rate 1 --rate-per 1m", 1, "[rate]", "its rate", "the group g starts jobs only as fast as --max-rate"},
		{"max in flight", "--max-in-flight 2", 1, "[max_in_flight]", "max in flight", "a queue has as many leases"},
		{"key limit", "--max-per-key 1", 1, "[keys]", "key limits", "jobs are blocked"},
		{"busy workers", "", 1, "<nil>", "", "all handlers of the group g are busy"},
	} {
		t.Run(x.name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				b := newBroker(t)
				run := func(input, args string) string { return at(t, b, input, strings.Fields(args)...).stdout }
				run("", "topic create jobs --queues 1")
				run("", "group create g --topic jobs --back-off none --invisible 1h "+x.rules)
				run(numbers(9), "send --topic jobs --order-key k")
				last := object(t, run("", "send --topic jobs --order-key k -o json last"))["id"].(string)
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
				if x.name == "drain" {
					if err := plumbing.PrepareStop(t.Context(), dial(t, b), time.Minute); err != nil {
						t.Fatal(err)
					}
				}
				fails(t, exitError, "because "+x.because, "message", "wait", last, "--max-wait", "100ms", "--addr", b.Addr)
				if text := run("", "group show g"); x.name == "key limit" && !strings.Contains(text, "; 9 blocked") {
					t.Errorf("group show does not count the blocked jobs:\n%s", text)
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

// TestGroupAdvise: without work nothing is known, few messages are too few, and the command that advice ends with makes
// the settings such that there is no more to advise.
func TestGroupAdvise(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "billing")
		for group, want := range map[string]string{"billing": "group billing has acked no message since the broker started", "biling": "biling"} {
			if got := leasemq(t, strings.NewReader(""), "group", "advise", group, "--addr", b.Addr); got.code != 1 || !strings.Contains(got.stderr, want) || got.stdout != "" {
				t.Errorf("%s: exit code %d, %s%s", group, got.code, got.stdout, got.stderr)
			}
		}
		at(t, b, strings.Repeat("x\n", 1000), "send", "--topic", "orders")
		at(t, b, "", "pop", "--topic", "orders", "--group", "billing", "--max", "10")
		if got := at(t, b, "", "group", "advise", "billing").stdout; !strings.Contains(got, "1000 messages are needed, there are 10.") || strings.Contains(got, "group update") {
			t.Error(got)
		}
		at(t, b, "", "pop", "--topic", "orders", "--group", "billing", "--max", "990")
		text := at(t, b, "", "group", "advise", "billing", "--network", "1s", "--margin", "1s").stdout
		if !strings.Contains(text, "Of 1000 messages in the last ") || !strings.Contains(text, "\n--invisible is 30s and should be ") || !strings.Contains(text, "the network (1s) and a margin (1s)") {
			t.Error(text)
		}
		var x advice.Advice
		if err := json.Unmarshal([]byte(at(t, b, "", "group", "advise", "billing", "-o", "json").stdout), &x); err != nil {
			t.Fatal(err)
		}
		command, ok := strings.CutPrefix(x.Command, "leasemq ")
		if !ok || x.Measured.Acks != 1000 || len(x.Changes) != 1 || x.Changes[0].Flag != "invisible" || !strings.Contains(text, x.Command[:30]) {
			t.Fatalf("%+v", x)
		}
		at(t, b, "", strings.Fields(command)...)
		if got := at(t, b, "", "group", "advise", "billing").stdout; !strings.Contains(got, "The current settings suit these times.") {
			t.Error(got)
		}

		// A message that nobody acks is known all the same.
		at(t, b, "", "topic", "create", "late")
		at(t, b, "x\n", "send", "--topic", "late")
		c := dial(t, b)
		s, err := c.Register(within(t), "billing", client.RegisterOptions{})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Pop(within(t), client.PopOptions{Topic: "late", Await: time.Minute, Invisible: time.Minute}); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the advice names the lease", func() error {
			got := at(t, b, "", "group", "advise", "billing").stdout
			if !strings.Contains(got, "A message has been leased for ") || !strings.Contains(got, "leasemq lease list --group billing --sort held") {
				return errors.New(got)
			}
			return nil
		})
	})
}
