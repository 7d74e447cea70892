package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// The commands of the outage in the manual print what the manual shows.
func TestManualTellsTheStoryOfAnOutage(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const jobs = 600
		b := newBroker(t)
		at(t, b, "", "group", "create", "mail", "--back-off", "fixed", "--back-off-min", "2h")
		at(t, b, numbers(jobs), "send", "--topic", "emails")
		var fixed atomic.Bool
		settled, stopped := make(chan struct{}, 2*jobs), make(chan error)
		ctx, stop := context.WithCancel(within(t))
		worker := dial(t, b).Consumer("mail", "emails", client.ConsumerOptions{
			OnSettled: func(*client.Delivery, error) { settled <- struct{}{} },
		})
		go func() {
			stopped <- worker.Run(ctx, func(context.Context, *client.Delivery) error {
				if fixed.Load() {
					return nil
				}
				return errors.New("dial tcp 10.0.0.7:25: connection refused")
			})
		}()
		defer func() { stop(); <-stopped }()
		awaitAttempts := func() {
			for range jobs {
				select {
				case <-settled:
				case <-ctx.Done():
					t.Fatal("the worker has not attempted all jobs")
				}
			}
		}

		// Remarks go to standard error, so the order of lines is not compared. Times differ from those on the page.
		times := regexp.MustCompile(`in \d\S*( to \S+)?|\d{4}-\d\d-\d\d \S+`)
		lines := func(text string) []string {
			return slices.Sorted(slices.Values(columns(times.ReplaceAllString(text, "TIME"))))
		}
		story := codeBlocks(read(t, "../../docs/failed-jobs.md"), "console")
		if len(story) != 3 {
			t.Fatalf("the page has %d transcripts, want the outage, the retry and the result", len(story))
		}
		for step, before := range []func(){awaitAttempts, func() { fixed.Store(true) }, awaitAttempts} {
			before()
			for _, example := range strings.Split(story[step], "$ leasemq ")[1:] {
				command, want, _ := strings.Cut(example, "\n")
				r := at(t, b, "", strings.Fields(command)...)
				if got := r.stdout + r.stderr; !slices.Equal(lines(got), lines(strings.TrimSpace(want)+"\n")) {
					t.Errorf("the page shows:\n%s\nbut leasemq %s prints:\n%s", want, command, got)
				}
			}
		}
	})
}

// startWithRetrying starts a broker where billing has 20 retrying jobs. Two of them have an error with escape codes.
func startWithRetrying(t *testing.T, backOff string) *simulatedBroker {
	b := newBroker(t)
	at(t, b, "", "group", "create", "billing", "--back-off", "fixed", "--back-off-min", backOff)
	at(t, b, "", "topic", "create", "orders", "--queues", "1") // so that lists are in the order of the numbers
	at(t, b, numbers(20), "send", "--topic", "orders", "--key", "k\x1b[2J")
	failAll(t, b, "orders", func(body string) string {
		if strings.HasSuffix(body, "7") {
			return "<b>no address</b>\x1b[2J\nfor " + body
		}
		return "port " + body + ": connection refused"
	})
	return b
}

func TestRetryCommands(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := startWithRetrying(t, "1h")
		retry := func(args string) result {
			t.Helper()
			return at(t, b, "", append(strings.Fields("retry "+args), "--group", "billing")...)
		}
		kinds := list(t, retry("list -o json").stdout)
		if len(kinds) != 2 || kinds[0]["count"] != 18.0 || kinds[1]["first_in_s"].(float64) > kinds[1]["last_in_s"].(float64) {
			t.Fatalf("%v", kinds)
		}
		kind := kinds[1]["kind"].(string)
		for _, args := range []string{"list", "list --all"} {
			if text := retry(args).stdout; strings.Contains(text, "\x1b") || !strings.Contains(text, "<b>no address</b>") {
				t.Errorf("%s: %q", args, text)
			}
		}
		jobs := list(t, retry("list -o json --kind "+kind).stdout)
		if len(jobs) != 2 || jobs[0]["failed_at"] == nil || jobs[0]["died_at"] != nil || jobs[0]["next_in_s"] == nil {
			t.Fatalf("%v", jobs)
		}
		id := jobs[1]["id"].(string)
		for _, x := range [][2]string{
			{"now --error REFUSED --dry-run", "18 retrying jobs of billing match\n"},
			{"now --topic orders --newer-than 1h --dry-run", "20 retrying jobs of billing match\n"},
			{"now --older-than 1h", "0 retrying jobs of billing match\n"},
			{"cancel --key other", "0 retrying jobs of billing match\n"},
			{"now --id " + id, "retried 1 of 1 retrying job of billing\n"},
			{"now --id " + id, "retried 1 of 1 retrying job of billing\n"},
			{"cancel --kind " + kind + " -o json", `{"matched":2,"done":2,"gone":0,"failed":0}` + "\n"},
		} {
			if got := retry(x[0]).stdout; got != x[1] {
				t.Errorf("retry %s: %q, want %q", x[0], got, x[1])
			}
		}
		for _, verb := range []string{"now", "cancel"} {
			command := []string{"--addr", b.Addr, "retry", verb, "--group", "billing"}
			fails(t, exitError, "no retrying job of group billing with the id "+id, append(command, "--id", id)...)
			fails(t, exitUsage, "would select all retrying jobs", command...)
			fails(t, exitUsage, "--error needs a value", append(command, "--error", "")...)
		}
		at(t, b, "", "group", "pause", "billing")
		if r := retry("now --everything --rate 1000"); !strings.HasPrefix(r.stdout, "retried 18 of 18") ||
			!strings.Contains(r.stderr, "billing is paused") {
			t.Errorf("%+v", r)
		}
		at(t, b, "", "group", "resume", "billing")
		got := strings.Fields(at(t, b, "", "pop", "--topic", "orders", "--group", "billing", "--until-empty").stdout)
		if len(got) != 18 || slices.Contains(got, "7") {
			t.Errorf("billing gets %v", got)
		}
		if log := at(t, b, "", "actions").stdout; !strings.Contains(log, "retry now") || !strings.Contains(log, "retry cancel") {
			t.Errorf("the action log:\n%s", log)
		}
	})
}

func TestRetryCommandsCoverJobsWhoseBackOffHasPassed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := startWithRetrying(t, "1m")
		run := func(args string) string { return at(t, b, "", strings.Fields(args)...).stdout }
		run("group pause billing")
		time.Sleep(2 * time.Minute)
		oldest := simulationStart.Local().Format(time.DateTime)
		if got := run("retry list --group billing"); !strings.Contains(got, " 18     "+oldest+"  now ") {
			t.Errorf("retry list:\n%s", got)
		}
		if got := list(t, run("group list -o json"))[0]; got["ready"] != 20.0 || got["retrying"] != nil {
			t.Errorf("group list: %v", got)
		}
		for _, x := range [][2]string{
			{"retry now --group billing --everything", "retried 20 of 20 retrying jobs of billing\n"},
			{"retry cancel --group billing --everything", "cancelled 20 of 20 retrying jobs of billing\n"},
		} {
			if got := run(x[0]); got != x[1] {
				t.Errorf("%s: %q, want %q", x[0], got, x[1])
			}
		}
		run("group resume billing")
		if got := run("pop --topic orders --group billing --until-empty"); got != "" {
			t.Errorf("billing gets %q", got)
		}
	})
}

func TestCancelManyCommand(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		send := func(body string, flags ...string) {
			at(t, b, "", slices.Concat([]string{"send", "--topic", "orders"}, flags, []string{body})...)
		}
		send("1", "--tag", "acme", "--order-key", "x")
		send("2", "--tag", "acme", "--order-key", "y")
		send("3", "--tag", "other", "--order-key", "y")
		send("4", "--tag", "other", "--order-key", "z")
		send("5", "--tag", "acme", "--delay", "1h")
		at(t, b, "", "group", "create", "billing", "--topic", "orders")
		at(t, b, "", "group", "create", "shipping", "--topic", "orders")
		cancel := []string{"--addr", b.Addr, "message", "cancel"}
		for args, says := range map[string]string{
			"--tag acme": "need --group", "--group billing --tag=": "--tag needs a value",
			"--group billing --tag acme --topic=":       "--topic needs a value",
			"--group billing --tag acme --unique-key k": "cannot be combined",
			"--topic orders --unique-key k --dry-run":   "need --tag or --order-key",
			"--group billing --order-key y --rate 0":    "at least 1",
		} {
			fails(t, exitUsage, says, append(cancel, strings.Fields(args)...)...)
		}
		fails(t, exitUsage, "256 bytes", append(cancel, "--group", "billing", "--tag", strings.Repeat("x", 256))...)
		for _, x := range [][2]string{
			{"--tag acme --dry-run", "2 open jobs of billing match\n"},
			{"--tag acme --order-key y --dry-run", "1 open job of billing matches\n"},
			{"--tag acme", "cancelled 2 of 2 open jobs of billing\n"},
			{"--tag acme", "0 open jobs of billing match\n"},
			{"--order-key y --topic orders", "cancelled 1 of 1 open job of billing\n"},
		} {
			r := at(t, b, "", strings.Fields("message cancel --group billing "+x[0])...)
			advises := strings.Contains(r.stderr, "1 matching delayed message of orders; to recall for all groups, "+
				"run: leasemq delay recall --topic orders --tag acme\n")
			if r.stdout != x[1] || advises == strings.Contains(x[0], "--order-key") {
				t.Errorf("%s: %+v, want %q", x[0], r, x[1])
			}
		}
		for group, want := range map[string]string{"billing": "[4]", "shipping": "[1 2 3 4]"} {
			got := strings.Fields(at(t, b, "", "pop", "--topic", "orders", "--group", group, "--until-empty").stdout)
			if slices.Sort(got); fmt.Sprint(got) != want {
				t.Errorf("%s gets %v, want %s", group, got, want)
			}
		}

		// A running handler is stopped, and a message that is sent after the call has begun is not touched.
		send("running", "--tag", "acme")
		c, started, stopped := dial(t, b), make(chan struct{}), make(chan error, 1)
		ctx, stop := context.WithCancel(within(t))
		handle := func(ctx context.Context, d *client.Delivery) error {
			if body, _ := d.Body(); string(body) == "running" {
				close(started)
				<-ctx.Done()
				stopped <- context.Cause(ctx)
			}
			return client.ErrPostpone(time.Hour)
		}
		ended := make(chan error)
		go func() { ended <- c.Consumer("billing", "orders", client.ConsumerOptions{}).Run(ctx, handle) }()
		defer func() { stop(); <-ended }()
		select {
		case <-started:
		case <-ctx.Done():
			t.Fatal("the job has not started")
		}
		r, err := c.CancelMessages(ctx, "billing", client.CancelQuery{Tag: "acme"}, client.BulkOptions{
			Found: func(client.BulkResult) error { send("later", "--tag", "acme"); return nil },
		})
		if cause := <-stopped; err != nil || r != (client.BulkResult{Matched: 1, Done: 1}) || !errors.Is(cause, client.ErrCancelled) {
			t.Errorf("%+v, %v; the handler ended with %v", r, err, cause)
		}
		if _, err := c.CancelMessages(ctx, "billing", client.CancelQuery{}, client.BulkOptions{}); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("without a tag or an order key: %v", err)
		}
	})
}
