package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// failAll has group billing fail every message that is ready, once, with what reason says.
func failAll(t *testing.T, b *simulatedBroker, topic string, reason func(body string) string) {
	t.Helper()
	ctx := within(t)
	s, err := dial(t, b).Register(ctx, "billing", client.RegisterOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close(ctx)
	for {
		batch, err := s.Pop(ctx, client.PopOptions{Topic: topic, Max: 256})
		if err != nil {
			t.Fatal(err)
		}
		if len(batch.Deliveries) == 0 {
			return
		}
		var changes []client.Change
		for _, d := range batch.Deliveries {
			body, err := d.Body()
			if err != nil {
				t.Fatal(err)
			}
			changes = append(changes, client.Change{Delivery: d, Cause: client.CauseFailed, Reason: reason(string(body))})
		}
		if _, err := s.ChangeInvisible(ctx, changes); err != nil {
			t.Fatal(err)
		}
	}
}

// numbers are messages with the bodies 0 to n-1.
func numbers(n int) string {
	var lines strings.Builder
	for i := range n {
		fmt.Fprintln(&lines, i)
	}
	return lines.String()
}

// startWithDead starts a broker where billing has n dead letters of topic orders, in the order of their numbers. Every
// tenth one has a bad address.
func startWithDead(t *testing.T, n int) *simulatedBroker {
	t.Helper()
	b := newBroker(t)
	at(t, b, "", "topic", "create", "orders", "--queues", "1")
	at(t, b, "", "group", "create", "billing", "--max-failures", "1")
	at(t, b, numbers(n), "send", "--topic", "orders", "--key", "k")
	failAll(t, b, "orders", func(body string) string {
		if strings.HasSuffix(body, "7") {
			return "no address for customer " + body
		}
		return "dial tcp 10.0.0." + body + ":5432: connection refused"
	})
	return b
}

// What has failed is seen by its error, and is tried again by this group alone.
func TestDeadLettersFromTheShell(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := startWithDead(t, 2500)
		dlq := func(args string) string {
			t.Helper()
			return at(t, b, "", append(strings.Fields("dlq "+args), "--group", "billing")...).stdout
		}
		kinds := list(t, dlq("list -o json"))
		if len(kinds) != 2 || kinds[0]["count"] != 2250.0 || kinds[1]["count"] != 250.0 || !strings.Contains(kinds[1]["error"].(string), "no address") {
			t.Fatalf("%v", kinds)
		}
		kind := kinds[1]["kind"].(string)
		if text := dlq("list"); !strings.Contains(text, kind+"  250 ") || !strings.Contains(text, "connection refused\n") {
			t.Errorf("%s", text)
		}
		for args, want := range map[string]int{
			"--all": 2500, "--kind " + kind: 250, "--error 10.0.0.12": 100 + 10 + 1 - 11, "--topic orders": 2500, "--key k": 2500, "--key other": 0, "--older-than 1h": 0,
			"--newer-than 1h": 2500, "--newer-than 1h --error refused": 2250,
		} {
			if got := len(list(t, dlq("list -o json "+args))); got != want {
				t.Errorf("list %s has %d rows, want %d", args, got, want)
			}
		}
		if text := at(t, b, "", "group", "show", "billing").stdout; !strings.Contains(text, "  2500, see leasemq dlq list --group billing\n") {
			t.Errorf("%s", text)
		}
		first := list(t, dlq("list -o json --kind "+kind))[0]
		id := first["id"].(string)
		if rows := list(t, dlq("list -o json --id "+id)); len(rows) != 1 || fmt.Sprint(rows[0]) != fmt.Sprint(first) {
			t.Errorf("%s is listed as %v, not %v", id, rows, first)
		}
		if rows := columns(dlq("list --id " + id)); len(rows) != 2 || !strings.HasSuffix(rows[1], " orders - k 1 no address for customer 7") {
			t.Errorf("%q", rows)
		}
		shown := object(t, dlq("show -o json "+id))
		if history := shown["history"].([]any); len(history) != 1 || shown["message"].(map[string]any)["body"] != "7" || shown["attempts"] != 1.0 {
			t.Errorf("%v", shown)
		}
		if text := dlq("show " + id); !strings.Contains(text, "1: 1 failure, 0 expiries, 0 session losses\n") || !strings.HasSuffix(text, "no address for customer 7\n\n7\n") {
			t.Errorf("%s", text)
		}

		if text := at(t, b, "", "message", "show", id).stdout; !strings.Contains(text, "\nbilling  dead   1 ") || !strings.HasSuffix(text, "  no address for customer 7\n") {
			t.Errorf("%s", text)
		}

		if got := dlq("retry --dry-run --kind " + kind); got != "250 dead letters of billing match\n" {
			t.Errorf("%s", got)
		}
		began := time.Now()
		if got := dlq("retry --rate 200 --kind " + kind); got != "retried 250 of 250 dead letters of billing\n" {
			t.Errorf("%s", got)
		}
		if took := time.Since(began); took < 1100*time.Millisecond {
			t.Errorf("250 letters at 200 a second took %v", took)
		}
		got := strings.Fields(at(t, b, "", "pop", "--topic", "orders", "--group", "billing", "--until-empty").stdout)
		if len(got) != 250 || got[0] != "7" || got[249] != "2497" {
			t.Errorf("billing gets %d messages again: %v", len(got), got)
		}
		if got := dlq("drop --everything -o json"); got != `{"matched":2250,"done":2250,"gone":0,"failed":0}`+"\n" {
			t.Errorf("%s", got)
		}
		if rows := list(t, dlq("list -o json")); len(rows) != 0 {
			t.Errorf("there is still %v", rows)
		}
		if got := dlq("drop --everything"); got != "0 dead letters of billing match\n" {
			t.Errorf("%s", got)
		}
		if got := at(t, b, "", "pop", "--topic", "orders", "--group", "billing").stdout; got != "" {
			t.Errorf("a dropped message comes: %s", got)
		}
	})
}

func TestWrongDeadLetterCommands(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := startWithDead(t, 3)
		at(t, b, "", "topic", "create", "refunds")
		id := list(t, at(t, b, "", "dlq", "list", "--all", "--group", "billing", "-o", "json").stdout)[0]["id"].(string)
		for _, x := range []struct {
			args string
			code int
			says string
		}{
			{"drop --everything", exitUsage, `"group" not set`},
			{"list billing", exitUsage, "did you mean --group billing?"},
			{"list --group biling", exitError, "did you mean billing?"},
			{"list --group billing --topic nowhere", exitError, "TOPIC_NOT_FOUND"},
			{"list --group billing --kind 12", exitUsage, "invalid error kind"},
			{"list --group billing --older-than 5", exitUsage, "a duration like"},
			{"list --group billing --older-than 0s", exitUsage, "--older-than needs a value"},
			{"list --group billing --id x", exitUsage, "x"},
			{"retry --group billing", exitUsage, "--everything"},
			{"retry --group billing --error=", exitUsage, "--error needs a value"},
			{"drop --group billing --topic orders --error=", exitUsage, "--error needs a value"},
			{"drop --group billing", exitUsage, "--everything"},
			{"drop --group billing --everything --to refunds", exitUsage, "unknown flag: --to"},
			{"retry --group billing --everything --to=", exitUsage, "--to needs a value"},
			{"retry --group billing --everything --to nowhere", exitError, "nowhere"},
			{"retry --group billing --everything --rate 0", exitUsage, "at least 1 per second"},
			{"retry --group billing --everything --rate fast", exitUsage, "a whole number"},
			{"retry --group nobody --everything", exitError, "GROUP_NOT_FOUND"},
			{"show --group billing", exitUsage, "arg"},
			{"show --group billing 6b2ce2d1-0000000000000130", exitError, "NOT_DEAD"},
			{"show --group nobody " + id, exitError, "GROUP_NOT_FOUND"},
		} {
			r := leasemq(t, nil, append(strings.Fields("dlq "+x.args), "--addr", b.Addr)...)
			if r.code != x.code || !strings.Contains(r.stderr, x.says) || strings.Contains(r.stderr, "process the rest") {
				t.Errorf("dlq %s: exit code %d, %s", x.args, r.code, r.stderr)
			}
		}
		if rows := list(t, at(t, b, "", "dlq", "list", "--all", "--group", "billing", "-o", "json").stdout); len(rows) != 3 {
			t.Errorf("%d dead letters are left of 3", len(rows))
		}
	})
}

// An interrupted retry tells how far it came, and the same command does the rest.
func TestInterruptedRetry(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := startWithDead(t, 2000)
		ctx, interrupt := context.WithCancel(within(t))
		defer interrupt()
		command := []string{"dlq", "retry", "--group", "billing", "--everything", "--addr", b.Addr}
		var stdout, stderr bytes.Buffer
		watched := dial(t, b)
		go func() {
			defer interrupt()
			for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
				if n, err := admin.CountDead(ctx, watched, "billing", ""); err == nil && n < 1900 {
					return
				}
			}
		}()
		code := run(ctx, t, append(command, "--rate", "200"), nil, &stdout, &stderr)
		left, err := admin.CountDead(within(t), watched, "billing", "")
		if err != nil {
			t.Fatal(err)
		}
		if want := fmt.Sprintf("retried %d of 2000 dead letters of billing\n", 2000-left); code != exitError || stdout.String() != want || left == 0 {
			t.Errorf("exit code %d, %q, want %q", code, stdout.String(), want)
		}
		if want := "2000 dead letters of billing match\nrun the same command again to process the rest\nleasemq: interrupted\n"; stderr.String() != want {
			t.Errorf("%q", stderr.String())
		}
		if got := at(t, b, "", command...).stdout; got != fmt.Sprintf("retried %d of %d dead letters of billing\n", left, left) {
			t.Errorf("%q", got)
		}
		if got := strings.Fields(at(t, b, "", "pop", "--topic", "orders", "--group", "billing", "--until-empty").stdout); len(got) != 2000 {
			t.Errorf("%d messages come again", len(got))
		}
	})
}

// New messages take the place of the dead letters, for everybody who reads the topic.
func TestRetryToATopic(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := startWithDead(t, 30)
		at(t, b, "", "topic", "create", "refunds", "--queues", "1")
		r := at(t, b, "", "dlq", "retry", "--group", "billing", "--error", "no address", "--to", "refunds")
		if r.stdout != "retried 3 of 3 dead letters of billing\n" {
			t.Errorf("%s", r.stdout)
		}
		if got := at(t, b, "", "pop", "--topic", "refunds", "--group", "office", "--until-empty").stdout; got != "7\n17\n27\n" {
			t.Errorf("office gets %q", got)
		}
		if rows := list(t, at(t, b, "", "dlq", "list", "--all", "--group", "billing", "-o", "json").stdout); len(rows) != 27 {
			t.Errorf("%d dead letters are left", len(rows))
		}
	})
}

// Errors and bodies are texts of users: they do not move the cursor, and a line stays a line.
func TestDeadLettersWithControlCharacters(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "billing", "--max-failures", "1")
		at(t, b, "body \x1b[2J\n", "send", "--topic", "orders", "--key", "k\x1b[1m")
		failAll(t, b, "orders", func(string) string { return "größer\x1b[31m\nthan\t5 \"€\"" })
		for _, args := range []string{"list", "list --all", "show"} {
			command := append(strings.Fields("dlq "+args), "--group", "billing")
			if args == "show" {
				command = append(command, list(t, at(t, b, "", "dlq", "list", "--all", "--group", "billing", "-o", "json").stdout)[0]["id"].(string))
			}
			text := at(t, b, "", command...).stdout
			if strings.Contains(text, "\x1b") || !strings.Contains(text, ` than 5 "€"`+"\n") ||
				args == "list --all" && !strings.Contains(text, ` k\x1b[1m `) || args == "show" && !strings.Contains(text, `body \x1b[2J`+"\n") {
				t.Errorf("%s says %q", args, text)
			}
		}
	})
}

// A list that nobody can read is an error.
func TestDeadLettersThatCannotBePrinted(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := startWithDead(t, 3)
		nobody, stdout := io.Pipe()
		nobody.Close()
		if code := run(within(t), t, []string{"dlq", "list", "--all", "--group", "billing", "--addr", b.Addr}, nil, stdout, io.Discard); code != exitError {
			t.Errorf("exit code %d", code)
		}
	})
}

// Who is to be told of dead letters can begin before there are any.
func TestTopicOfDeadLettersFromTheShell(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		early := at(t, b, "", "pop", "--topic", "%DLQ%billing", "--group", "alarms", "--until-empty")
		if !strings.Contains(early.stderr, "for the dead letters of group billing") {
			t.Errorf("%s", early.stderr)
		}
		at(t, b, "", "group", "create", "billing", "--max-failures", "1")
		sent := object(t, at(t, b, "", "send", "--topic", "orders", "charge", "-o", "json").stdout)
		failAll(t, b, "orders", func(string) string { return "card declined" })
		told := list(t, "["+at(t, b, "", "pop", "--topic", "%DLQ%billing", "--group", "alarms", "--max", "1", "--await", "10s", "-o", "json").stdout+"]")
		if len(told) != 1 || told[0]["body"] != "charge" {
			t.Fatalf("%v", told)
		}
		if p := told[0]["properties"].(map[string]any); p["leasemq-dead-id"] != sent["id"] || p["leasemq-dead-error"] != "card declined" {
			t.Errorf("%v, sent as %v", p, sent["id"])
		}
		if shown := at(t, b, "", "group", "show", "billing").stdout; !strings.Contains(shown, "DEAD\n") {
			t.Errorf("%s", shown)
		}
		cursors := object(t, at(t, b, "", "group", "show", "billing", "-o", "json").stdout)["cursors"].([]any)
		dead := 0.0
		for _, c := range cursors {
			if n, ok := c.(map[string]any)["dead"].(float64); ok {
				dead += n
			}
		}
		if dead != 1 {
			t.Errorf("%v dead letters in the queues: %v", dead, cursors)
		}
	})
}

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

func TestDLQRetryOfAnIDThatIsNoDeadLetterFails(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "g")
		const id = "6553f100-0000000000000f80"
		for _, verb := range []string{"retry", "drop"} {
			r := leasemq(t, nil, "dlq", verb, "--group", "g", "--id", id, "--addr", b.Addr)
			if r.code != exitError || !strings.Contains(r.stderr, id) {
				t.Errorf("%s: exit code %d, %q", verb, r.code, r.stderr)
			}
		}
	})
}

func TestDLQListStopsAtMax(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "billing", "--max-failures", "1")
		at(t, b, numbers(3), "send", "--topic", "orders")
		failAll(t, b, "orders", func(string) string { return "no address" })
		r := at(t, b, "", "dlq", "list", "--group", "billing", "--max", "2")
		if strings.Count(r.stdout, "no address") != 2 || !strings.Contains(r.stderr, "stopped after 2 dead letters") {
			t.Errorf("%s%s", r.stdout, r.stderr)
		}
	})
}
