package main

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
)

// deployTask runs a worker with the task "report" of the topic "tasks" until stop is called.
func deployTask(t *testing.T, b *simulatedBroker, options ...task.Option) (stop func()) {
	var mux task.Mux
	task.Handle(&mux, task.New[task.None]("report", options...), func(context.Context, task.None) error { return nil })
	return deployMux(t, b, &mux)
}

func deployMux(t *testing.T, b *simulatedBroker, mux *task.Mux) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	c, ended := dial(t, b), make(chan error)
	go func() { ended <- mux.Work(ctx, c) }()
	time.Sleep(time.Minute)
	return func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}
}

func wantMatch(t *testing.T, text, pattern string) {
	t.Helper()
	if !regexp.MustCompile("(?m)" + pattern).MatchString(text) {
		t.Errorf("nothing matches %q in\n%s", pattern, text)
	}
}

func TestAScheduleMovesFromTheCodeIntoTheDefinitions(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		deployTask(t, b, task.Every(time.Hour), task.Retries(30))()
		file := exported(t, b)
		wantMatch(t, applied(t, b, file).stdout, `\Aupdated schedule report\n  source: workers -> operator\n\z`)
		defer deployTask(t, b, task.Retries(40))()
		listed := at(t, b, "", "schedule", "list")
		wantMatch(t, listed.stdout, `^report .* operator$`)
		if listed.stderr != "" {
			t.Errorf("the operator's schedule is not left over, but the list says: %s", listed.stderr)
		}
		wantMatch(t, at(t, b, "", "group", "show", "tasks").stdout, `session losses +41, 5, 3$`)

		at(t, b, "", "schedule", "put", "report", "--hand-back")
		if list := at(t, b, "", "schedule", "list").stdout; strings.Contains(list, "report") {
			t.Errorf("no worker declares the schedule, but it stays:\n%s", list)
		}
	})
}

func TestPruningKeepsTheScheduleOfAStoppedProgramBesideARunningOne(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		deployTask(t, b, task.Every(time.Hour))()
		var other task.Mux
		task.Handle(&other, task.New[task.None]("other"), func(context.Context, task.None) error { return nil })
		defer deployMux(t, b, &other)()
		wantMatch(t, at(t, b, "schedules: {}", "apply", "-", "--prune-schedules").stdout, `\Anothing to change$`)
	})
}

func TestCommandsShowTheSourcesAndHandSettingsBack(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		at(t, b, "", "group", "create", "tasks", "--max-failures", "2", "--ordered")
		defer deployTask(t, b, task.Retries(30), task.UniqueUntil(client.UniqueUntilEnded))()
		at(t, b, "", "topic", "unique", "tasks", "--tag", "report", "--unique-for", "1h")
		shown := func() string {
			return at(t, b, "", "group", "show", "tasks").stdout + at(t, b, "", "topic", "show", "tasks").stdout
		}
		wantMatch(t, shown(), `^set by an operator +max-failures, ordered$`)
		wantMatch(t, shown(), `^from the workers' profile +max-renewals, max-total, `)
		wantMatch(t, shown(), `"report" +1h \(operator\)$`)

		at(t, b, "", "group", "update", "tasks", "--hand-back", "max-failures")
		at(t, b, "", "topic", "unique", "tasks", "--tag", "report", "--hand-back")
		wantMatch(t, shown(), `^declared by workers +max-failures$`)
		wantMatch(t, shown(), `"report" +until ended \(workers\)$`)
		wantMatch(t, at(t, b, "", "actions").stdout, `--max-failures 31 \(declared by workers\)`)
		wantMatch(t, at(t, b, "", "topic", "unique", "tasks", "--tag", "report", "--remove").stderr, `running workers declare a rule`)
	})
}

func TestTheCommandsInTheRefusalOfAWorkerWithoutTagsLetItStart(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for flag, want := range map[string]uint64{"--keep": 1, "--all": 2} {
			b := newBroker(t)
			work := func(tags ...string) (handled uint64, err error) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				k := dial(t, b).Consumer("billing", "orders", client.ConsumerOptions{Create: true, FilterTags: tags})
				err = k.Run(ctx, func(context.Context, *client.Delivery) error { return nil })
				return k.Stats().Handled, err
			}
			if _, err := work("paid"); err != nil {
				t.Fatal(err)
			}
			at(t, b, "", "send", "--topic", "orders", "--tag", "paid", "1")
			at(t, b, "", "send", "--topic", "orders", "--tag", "refund", "2")
			command := "group filter billing --topic orders " + flag
			if _, err := work(); err == nil || !strings.Contains(err.Error(), "leasemq "+command) {
				t.Fatalf("the worker without tags ended with %v", err)
			}
			at(t, b, "", strings.Fields(command)...)
			if handled, err := work(); err != nil || handled != want {
				t.Errorf("after %s, the worker handled %d jobs, want %d: %v", flag, handled, want, err)
			}
		}
	})
}

func TestExportKeepsTheValuesOfAProfileFromBecomingTheOperators(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, other := newBroker(t), newBroker(t)
		at(t, b, "", "group", "create", "g", "--profile", "events", "--max-failures", "3")
		file := exported(t, b)
		wantMatch(t, file, `^  g:\n    profile: events\n    max-failures: 3\n\z`)
		applied(t, other, file)
		got, _, _ := strings.Cut(at(t, other, "", "group", "show", "g").stdout, "idle")
		want, _, _ := strings.Cut(at(t, b, "", "group", "show", "g").stdout, "idle")
		if got != want {
			t.Errorf("the copy shows\n%s\nand the original\n%s", got, want)
		}
	})
}

// deployTags runs a worker of the group "g" on the topic "t" until stop is called.
func deployTags(t *testing.T, b *simulatedBroker, tags ...string) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	consumer, ended := dial(t, b).Consumer("g", "t", client.ConsumerOptions{Create: true, FilterTags: tags}), make(chan struct{})
	go func() {
		defer close(ended)
		if err := consumer.Run(ctx, func(context.Context, *client.Delivery) error { return nil }); err != nil && ctx.Err() == nil {
			t.Error(err)
		}
	}()
	time.Sleep(time.Minute)
	return func() {
		cancel()
		<-ended
	}
}

func TestAnExportedFileKeepsTheTagsThatWorkersAddLater(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, restored := newBroker(t), newBroker(t)
		at(t, b, "x\n", "send", "--topic", "t", "--tag", "paid")
		deployTags(t, b, "paid")()
		file := exported(t, b)
		applied(t, restored, file)
		wantMatch(t, exported(t, restored), `t: \{initial-tags: \[paid\]\}$`)

		for _, broker := range []*simulatedBroker{b, restored} {
			deployTags(t, broker, "paid", "refund")()
			wantMatch(t, applied(t, broker, file).stdout, `\Anothing to change$`)
			wantMatch(t, exported(t, broker), `t: \{initial-tags: \[paid, refund\]\}$`)
		}
	})
}

func TestTheTagsInAFileAreTheOperatorsEvenIfTheFilterHasThemAlready(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b := newBroker(t)
		deployTags(t, b, "paid")()
		const file = "groups: {g: {topics: {t: {tags: [paid]}}}}"
		wantMatch(t, applied(t, b, file).stdout, `tags: \[paid\] \(workers\) -> \[paid\]$`)
		deployTags(t, b, "paid", "refund")()
		wantMatch(t, applied(t, b, file).stdout, `\Anothing to change$`)
		wantMatch(t, exported(t, b), `t: \{tags: \[paid\]\}$`)
	})
}
