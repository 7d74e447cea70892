package task_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

func TestRunRefusesAFilterThatOmitsATask(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		mux := addingMux()
		task.Handle(mux, task.New[task.None]("gpu"), doNothing)
		run := func(tags ...string) string {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return fmt.Sprint(mux.Work(ctx, b.client, func(o *client.ConsumerOptions) { o.FilterTags = tags }))
		}
		job := send(t, b.producer, add, pair{1, 2})
		if got := run("gpu"); !strings.Contains(got, `omits the task "add"`) || !strings.Contains(got, "task.Topic") {
			t.Fatalf("with a filter of the worker: %s", got)
		}
		check(t, b.client.CreateGroupWith(t.Context(), "tasks", client.GroupOptions{}))
		_, err := b.client.Subscribe(t.Context(), "tasks", "tasks", client.SubscribeOptions{Tags: []string{"gpu"}})
		check(t, err)
		if got := run(); !strings.Contains(got, "leasemq group filter tasks --topic tasks --all") {
			t.Fatalf("with a filter of the group: %s", got)
		}
		_, err = b.client.SetFilter(t.Context(), "tasks", "tasks", client.FilterOptions{Tags: []string{"gpu", "add"}})
		check(t, err)
		if got := run("add", "gpu"); got != "<nil>" {
			t.Fatalf("with a filter that has all tasks: %s", got)
		}
		wantResult(t, job, 3)
	})
}

// cleanupMux has the cron task "cleanup" on a topic, and a task on each other topic.
func cleanupMux(topic string, others []string, options ...task.Option) *task.Mux {
	var mux task.Mux
	task.Handle(&mux, task.New[task.None]("cleanup", append(options, task.Topic(topic), task.Cron("@daily", ""))...), doNothing)
	for _, other := range others {
		task.Handle(&mux, task.New[task.None]("on-"+other, task.Topic(other)), doNothing)
	}
	return &mux
}

// deploy starts a worker, and returns when it has put its schedules.
func (b *testBroker) deploy(mux *task.Mux) (stop func()) {
	defer time.Sleep(time.Second)
	return b.startWorker(mux)
}

func (b *testBroker) schedules() []client.ScheduleInfo {
	b.t.Helper()
	list, err := b.client.Schedules(b.t.Context(), "")
	check(b.t, err)
	return list
}

func (b *testBroker) wantSchedules(want ...string) {
	b.t.Helper()
	var got []string
	for _, s := range b.schedules() {
		got = append(got, s.Name+" on "+s.Message.Topic)
	}
	if !slices.Equal(got, want) {
		b.t.Errorf("the schedules are %q, want %q", got, want)
	}
}

func TestTwoProgramsKeepTheirSchedules(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		stopA, stopB := b.deploy(cleanupMux("a", nil)), b.deploy(cleanupMux("b", nil))
		b.wantSchedules("cleanup on a", "cleanup.b on b")
		stopA()
		stopB()
		b.deploy(cleanupMux("b", nil))()
		b.deploy(cleanupMux("a", nil))()
		b.wantSchedules("cleanup on a", "cleanup.b on b")
	})
}

func TestScheduleThatIsReplacedRightAfterItsCreationIsPutAgain(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.startWorker(cleanupMux("a", nil))
		other := b.schedules()[0].Schedule
		other.Message.Topic = "b"
		_, err := b.client.PutSchedule(t.Context(), other, client.PutScheduleOptions{Create: true})
		check(t, err)
		time.Sleep(time.Second)
		b.wantSchedules("cleanup on b", "cleanup.a on a")
	})
}

func TestATaskThatMovesLeavesItsOldScheduleAndSaysSo(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.deploy(cleanupMux("a", nil))()
		b.deploy(cleanupMux("b", []string{"a"}))
		b.wantSchedules("cleanup on a", "cleanup.b on b")
		if !b.schedules()[0].Undeclared || !strings.Contains(b.log.String(), "leasemq schedule delete cleanup") {
			t.Errorf("nothing points to the old schedule:\n%s", &b.log)
		}
	})
}

func TestWorkerKeepsSkipIfOpenUnlessTheTaskStatesIt(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		want := func(skip bool, options ...task.Option) {
			t.Helper()
			if b.deploy(cleanupMux("a", nil, options...))(); b.schedules()[0].SkipIfOpen != skip {
				t.Errorf("SkipIfOpen is not %v", skip)
			}
		}
		want(false)
		want(true, task.SkipIfOpen(true))
		want(true)
		want(false, task.SkipIfOpen(false))
	})
}

func TestEverySendsATaskAtAnInterval(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		var mux task.Mux
		var runs atomic.Int32
		task.Handle(&mux, task.New[task.None]("poll", task.Every(10*time.Second), task.SkipIfOpen(true)), func(context.Context, task.None) error {
			runs.Add(1)
			return nil
		})
		b.startWorker(&mux)
		if time.Sleep(35 * time.Second); runs.Load() < 3 || runs.Load() > 4 {
			t.Errorf("the task has run %d times", runs.Load())
		}
	})
}

func TestUniqueForAppliesWhoeverCreatesTheTopic(t *testing.T) {
	for _, senderFirst := range []bool{false, true} {
		withBroker(t, func(t *testing.T, b *testBroker) {
			if senderFirst {
				send(t, b.producer, add, pair{})
			}
			mux := addingMux()
			long := task.New[task.None]("long", task.UniqueFor(time.Hour))
			task.Handle(mux, long, doNothing)
			b.deploy(mux)
			send(t, b.producer, long, task.None{}, task.UniqueKey("k"), task.Priority(client.PriorityHigh))
			time.Sleep(11 * time.Minute)
			if !isDuplicate(t, b.producer, long) {
				t.Errorf("sender first %v: the topic has forgotten the key", senderFirst)
			}
		})
	}
}

func TestUniqueUntilDecidesWhichSendsAreDuplicates(t *testing.T) {
	type duplicates struct{ beforeStart, whileRunning, afterEnd bool }
	for until, want := range map[client.UniqueUntil]duplicates{
		client.UniqueUntilWindow:  {beforeStart: true, whileRunning: true, afterEnd: true},
		client.UniqueUntilEnded:   {beforeStart: true, whileRunning: true},
		client.UniqueUntilStarted: {beforeStart: true},
	} {
		unique := task.New[task.None]("unique", task.UniqueUntil(until))
		try := func(t *testing.T, mux *task.Mux, s task.Sender, start, drain func()) {
			var got duplicates
			isDuplicate := func(key string) bool {
				return send(t, s, unique, task.None{}, task.UniqueKey(key), task.Delay(time.Minute)).Duplicate
			}
			task.Handle(mux, unique, func(ctx context.Context, _ task.None) error {
				if task.Delivery(ctx).UniqueKey() == "unique:running" {
					got.whileRunning = isDuplicate("running")
				}
				return nil
			})
			start()
			isDuplicate("running")
			isDuplicate("k")
			got.beforeStart = isDuplicate("k")
			drain()
			if got.afterEnd = isDuplicate("k"); got != want {
				t.Errorf("until %s with a %T: got %+v, want %+v", until, s, got, want)
			}
		}
		for _, senderFirst := range []bool{false, true} {
			withBroker(t, func(t *testing.T, b *testBroker) {
				if senderFirst {
					send(t, b.producer, add, pair{})
				}
				mux := addingMux()
				try(t, mux, b.producer, func() { b.startWorker(mux) }, func() { time.Sleep(90 * time.Second) })
			})
		}
		mux := addingMux()
		q := tasktest.New(t, mux)
		try(t, mux, q, func() {}, q.DrainDelayed)
	}
}

func TestAGroupHasRoomForTheTimeoutOfATask(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		deploy := func(timeout, want time.Duration) {
			t.Helper()
			var mux task.Mux
			task.Handle(&mux, task.New[task.None]("train", task.Timeout(timeout)), doNothing)
			b.deploy(&mux)()
			rules, err := clienthook.Of(b.client).GroupRules(t.Context(), "tasks")
			if check(t, err); rules.MaxTotalMs != uint64(want.Milliseconds()) {
				t.Errorf("with a timeout of %v, the group allows %d ms, want %v", timeout, rules.MaxTotalMs, want)
			}
		}
		deploy(48*time.Hour, 48*time.Hour)
		deploy(72*time.Hour, 72*time.Hour)
		deploy(time.Hour, 24*time.Hour)
		check(t, b.client.UpdateGroupWith(t.Context(), "tasks", client.GroupOptions{MaxTotal: 6 * time.Hour}))
		deploy(72*time.Hour, 6*time.Hour)
		if log := b.log.String(); strings.Count(log, "leasemq group update tasks --hand-back max-total") != 1 {
			t.Errorf("the worker does not report the operator's limit once:\n%s", log)
		}
	})
}
