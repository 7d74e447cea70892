package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
)

func TestOneCommandAnswersEachQuestionAboutTasks(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		type order struct {
			ID int `json:"order_id"`
		}
		var mux task.Mux
		add := func(name string, takes time.Duration, err error, options ...task.Option) {
			task.Handle(&mux, task.New[order](name, options...), func(ctx context.Context, _ order) error {
				select {
				case <-time.After(takes):
				case <-ctx.Done():
				}
				return err
			})
		}
		add("charge", 0, errors.New("no route \x1b[2J"), task.Retries(0))
		add("render", 30*time.Second, nil)
		add("hang", time.Hour, nil)
		add("crop", 0, nil)
		add("nightly", 0, client.ErrReject("disk full"), task.Cron("* * * * *", ""))
		ctx, stop := context.WithCancel(t.Context())
		c, ended := dial(t, b), make(chan error)
		go func() {
			ended <- mux.Work(ctx, c, client.Handlers(4), func(o *client.ConsumerOptions) { o.Logger = slog.New(slog.DiscardHandler) })
		}()
		defer func() { stop(); <-ended }()
		time.Sleep(time.Second)
		for i, name := range []string{"charge", "render", "hang", "resize"} {
			at(t, b, fmt.Sprintf(`{"order_id":%d}`, 17+i), "send", "--topic", "tasks", "--tag", name)
		}
		at(t, b, "{}", "send", "--topic", "tasks", "--tag", "render", "--delay", "1h")
		at(t, b, `{"size":1}`, "send", "--topic", "tasks", "--tag", "crop")
		time.Sleep(80 * time.Second)

		want := func(pattern string, args ...string) {
			t.Helper()
			if out := at(t, b, "", args...).stdout; !regexp.MustCompile(pattern).MatchString(out) {
				t.Errorf("%q does not match %s:\n%s", args, pattern, out)
			}
		}
		want(`tasks +charge +0 +0 +0 +1 +0 +1 .*\n  Failing since \S+ \S+: no route`, "task", "list")
		want(`WAIT\nrender +0 +0 +0 +0 +1 +0 +0 +0 +30s +30s`, "task", "list", "--group", "tasks", "--sort", "slow")
		want(`resize .*\n  No running worker knows this task`, "task", "list")
		want(`"task":"hang","workers":1,"ready":0,"blocked":0,"leased":1`, "task", "list", "-o", "json")
		want(` hang `, "lease", "list")
		want(` render `, "delay", "list", "--topic", "tasks")
		want(`crop +task "crop": cannot decode`, "retry", "list")
		want(`^\S+ .* tasks  charge  tasks: dead  {"order_id":17}\n$`, "message", "search", "order_id:17", "--topic", "tasks")
		want(`%DLQ%tasks  charge  copy of a dead letter`, "message", "search", "order_id:17")
		id, _, _ := strings.Cut(at(t, b, "", "message", "search", "order_id:18").stdout, " ")
		want(`render  tasks: done  {"order_id":18}`, "message", "search", id)
		want(`nightly .* dead +\w+\n`, "schedule", "list")

		b.stop()
		b.start()
		time.Sleep(5 * time.Second)
		want(`"task":"charge","workers":1,.*?"dead":1,"since":"[^"]+","done":0,"failed":0,`, "task", "list", "-o", "json")
	})
}

func TestTaskListSaysWhyNoJobStarts(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		for _, topic := range []string{"tasks", "gpu"} {
			at(t, b, "{}", "send", "--topic", topic, "--tag", "render")
		}
		at(t, b, "x", "send", "--topic", "plain")
		at(t, b, "", "group", "create", "gpu", "--topic", "gpu")
		at(t, b, "", "group", "create", "plain", "--topic", "plain")
		at(t, b, "", "group", "pause", "gpu")

		r := at(t, b, "", "task", "list")
		if !regexp.MustCompile(`gpu +render +1 `).MatchString(r.stdout) || strings.Contains(r.stdout+r.stderr, "plain") {
			t.Errorf("want only the task of gpu:\n%s%s", r.stdout, r.stderr)
		}
		for _, says := range []string{"gpu is held up by a pause", "gpu is held up by no consumers", "no group reads the topic tasks"} {
			if !strings.Contains(r.stderr, says) {
				t.Errorf("the notes lack %q:\n%s", says, r.stderr)
			}
		}
	})
}

func TestTaskListHasALeasedTaskAfterARestart(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "{}", "send", "--topic", "videos", "--tag", "render")
		s, err := dial(t, b).Register(t.Context(), "videos", client.RegisterOptions{Create: true})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Pop(t.Context(), client.PopOptions{Topic: "videos", Await: time.Second, Invisible: time.Hour}); err != nil {
			t.Fatal(err)
		}
		b.stop()
		b.start()
		if out := at(t, b, "", "task", "list").stdout; !regexp.MustCompile(`videos +render +0 +1 `).MatchString(out) {
			t.Errorf("want the leased job of render:\n%s", out)
		}
	})
}

func TestTaskListTimesAndDatesAnOutage(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		c := dial(t, b)
		at(t, b, "1\n2\n3\n", "send", "--topic", "tasks", "--tag", "charge")
		s, err := c.Register(t.Context(), "tasks", client.RegisterOptions{Create: true})
		if err != nil {
			t.Fatal(err)
		}
		failAfter := func(d time.Duration, reason string) time.Time {
			batch, err := s.Pop(t.Context(), client.PopOptions{Topic: "tasks", Max: 1, Await: time.Second})
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(d)
			if err := s.Reject(t.Context(), batch.Deliveries[0], reason); err != nil {
				t.Fatal(err)
			}
			return time.Now()
		}
		failAfter(0, "no such card")
		time.Sleep(2 * time.Minute)
		began := failAfter(8*time.Second, "timed out")
		failAfter(8*time.Second, "timed out")

		if out := at(t, b, "", "task", "list").stdout; !strings.Contains(out, "Failing since "+shownMoment(began)) || !strings.Contains(out, " 8") {
			t.Errorf("want attempts of 8s that fail since %v:\n%s", began, out)
		}
		if out := at(t, b, "", "task", "list", "-o", "json").stdout; !strings.Contains(out, `"attempt":{"p50_s":8`) || strings.Contains(out, `"run"`) {
			t.Errorf("want the times of attempts, and none of acks: %s", out)
		}
	})
}
