package task_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

type plainTask = task.Task[task.None, task.None]

func muxOf(tasks ...*plainTask) *task.Mux {
	var mux task.Mux
	for _, x := range tasks {
		task.Handle(&mux, x, doNothing)
	}
	return &mux
}

func isDuplicate(t *testing.T, s task.Sender, of *plainTask) bool {
	t.Helper()
	return send(t, s, of, task.None{}, task.UniqueKey("k")).Duplicate
}

func TestEachTaskOfATopicFollowsItsOwnDeclaration(t *testing.T) {
	month := task.New[task.None]("month", task.UniqueFor(30*24*time.Hour))
	hour := task.New[task.None]("hour", task.UniqueFor(time.Hour))
	minute := task.New[task.None]("minute", task.UniqueFor(time.Minute))
	started := task.New[task.None]("started", task.UniqueUntil(client.UniqueUntilStarted))
	plain := task.New[task.None]("plain")
	all := []*plainTask{month, hour, minute, started, plain}
	check := func(t *testing.T, s task.Sender, when string, want ...bool) {
		t.Helper()
		for i, x := range all {
			if got := isDuplicate(t, s, x); got != want[i] {
				t.Errorf("%s, the send of task %d is a duplicate: %t", when, i, got)
			}
		}
	}
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.deploy(muxOf(all...))
		check(t, b.producer, "at first", false, false, false, false, false)
		time.Sleep(2 * time.Minute)
		check(t, b.producer, "after 2 minutes", true, true, false, false, true)
		time.Sleep(9 * time.Minute)
		check(t, b.producer, "after 11 minutes", true, true, false, false, false)
	})
	q := tasktest.New(t, muxOf(all...))
	check(t, q, "at first", false, false, false, false, false)
	q.Drain()
	check(t, q, "in a test queue", true, true, true, false, true)
}

func TestStoredRuleFollowsDeploysAndRollbacks(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		other := task.New[task.None]("other", task.UniqueFor(time.Minute))
		b.deploy(muxOf(other))
		stopOld := func() {}
		for _, window := range []time.Duration{time.Hour, 0, time.Hour, time.Second} {
			stop := b.deploy(muxOf(task.New[task.None]("charge", task.UniqueFor(window))))
			stopOld()
			stopOld = stop
			time.Sleep(time.Minute)
			rules, err := plumbing.UniqueRules(t.Context(), b.client, "tasks")
			check(t, err)
			got := rules.Of("charge")
			if window == 0 && got != rules.Topic || window != 0 && int64(got.ForMs) != window.Milliseconds() || rules.Of("other").ForMs != 60_000 {
				t.Errorf("after a deploy with %v, the rules are %+v", window, rules)
			}
		}
	})
}

func TestWorkerThatMayNotStoreItsRuleStartsOnlyIfItGetsIt(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		check(t, b.client.CreateTopicWith(t.Context(), "tasks", client.TopicOptions{Queues: 1, UniqueKeyFor: time.Hour, Priorities: true}))
		check(t, b.client.CreateGroupWith(t.Context(), "tasks", client.GroupOptions{}))
		check(t, plumbing.SetUniqueRules(t.Context(), b.client, "tasks", []plumbing.UniqueRule{{Tag: "preset", ForMs: 1000}}))
		const password = "a password for a test"
		topic, _ := admin.ParseRight("consume topic:tasks")
		group, _ := admin.ParseRight("consume group:tasks")
		check(t, admin.AddUser(t.Context(), b.client, "root", password, nil))
		check(t, admin.AddUser(t.Context(), b.dialAs("root", password), "shop", password, nil, topic, group))
		worker := b.dialAs("shop", password)
		run := func(name string, window time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return muxOf(task.New[task.None](name, task.UniqueFor(window))).Work(ctx, worker)
		}
		check(t, errors.Join(run("charge", time.Hour), run("preset", time.Second), run("preset", 0)))
		const command = "leasemq topic unique tasks --tag charge --unique-until window --unique-for 1m"
		if err := run("charge", time.Minute); !errors.Is(err, client.ErrNotAllowed) || !strings.Contains(err.Error(), command) {
			t.Errorf("Run returns %v", err)
		}
		err := muxOf(task.New[task.None]("sweep", task.Every(time.Minute))).Work(t.Context(), worker)
		if !errors.Is(err, client.ErrNotAllowed) || !strings.Contains(err.Error(), "run: leasemq schedule put sweep --topic tasks --every 1m --tag sweep") {
			t.Errorf("without its schedule, Run returns %v", err)
		}
	})
}

func TestAWorkerKeepsTheRuleThatAnOperatorHasSetForItsTask(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		own := plumbing.UniqueRule{Tag: "charge", ForMs: 3_600_000}
		check(t, b.client.CreateTopicWith(t.Context(), "tasks", client.TopicOptions{Queues: 1}))
		check(t, plumbing.SetUniqueRules(t.Context(), b.client, "tasks", []plumbing.UniqueRule{own}))
		b.deploy(muxOf(task.New[task.None]("charge")))
		rules, err := plumbing.UniqueRules(t.Context(), b.client, "tasks")
		if check(t, err); rules.Of("charge") != own {
			t.Errorf("the rules are %+v", rules)
		}
	})
}
