package task_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
)

type pair struct {
	A int `json:"a"`
	B int `json:"b"`
}

var add = task.NewWithResult[pair, int]("add", task.Retries(0))

func addingMux() *task.Mux {
	var mux task.Mux
	task.HandleWithResult(&mux, add, func(_ context.Context, p pair) (int, error) { return p.A + p.B, nil })
	return &mux
}

func wantResult[R comparable](t *testing.T, job *task.Job[R], want R) {
	t.Helper()
	if got, err := job.Wait(t.Context()); got != want || err != nil {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

func TestJobsOfANewerDeploymentWaitForItsWorkers(t *testing.T) {
	type triple struct {
		pair
		C int `json:"c"`
	}
	addThree := task.NewWithResult[triple, int]("add", task.Retries(0))
	negate := task.NewWithResult[pair, int]("negate", task.Retries(0))
	withBroker(t, func(t *testing.T, b *testBroker) {
		stopOld := b.startWorker(addingMux())
		newArgument := send(t, b.producer, addThree, triple{pair{1, 2}, 4})
		newTask := send(t, b.producer, negate, pair{A: 5})
		wantResult(t, send(t, b.producer, add, pair{1, 2}), 3)
		time.Sleep(9*time.Minute + 50*time.Second)
		view, err := b.client.InspectJob(t.Context(), newArgument.Ref())
		if err != nil || view.State != "retrying" || view.Attempt <= 25 {
			t.Errorf("before the deployment, a job is %s after %d attempts, %v", view.State, view.Attempt, err)
		}
		log := b.log.Take()
		for _, text := range []string{`unknown task \"negate\"`, `task \"add\": cannot decode the arguments: json: unknown field \"c\"`} {
			if n := strings.Count(log, text); n < 1 || n > 10 {
				t.Errorf("the log has %s %d times in 10 minutes:\n%s", text, n, log)
			}
		}

		stopOld()
		oldArguments := send(t, b.producer, add, pair{3, 3})
		var mux task.Mux
		task.HandleWithResult(&mux, addThree, func(ctx context.Context, a triple) (int, error) {
			return a.A + a.B + a.C + 100*task.Delivery(ctx).Failures, nil
		})
		task.HandleWithResult(&mux, negate, func(_ context.Context, p pair) (int, error) { return -p.A, nil })
		b.startWorker(&mux)
		wantResult(t, newArgument, 7)
		wantResult(t, newTask, -5)
		wantResult(t, oldArguments, 6)
	})
}

func TestJobThatNoWorkerCanRunIsDeadAfterAnHourAndTheGroupsLimit(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.startWorker(addingMux())
		b.shortenBackOff(task.DefaultTopic)
		began := time.Now()
		jobs := map[string]*task.Job[task.None]{
			`task "add": cannot decode the arguments`: send(t, b.producer, task.New[map[string]string]("add"), map[string]string{"a": "x"}),
		}
		for reason, job := range jobs {
			_, err := job.Wait(t.Context())
			if ended, ok := errors.AsType[*task.JobError](err); !ok || !strings.HasPrefix(ended.Reason, reason) {
				t.Errorf("got %v, want a dead job with %s", err, reason)
			}
			letter, _, err := admin.ShowDead(t.Context(), b.client, task.DefaultTopic, job.ID)
			check(t, err)
			if took := letter.DiedAt.Sub(began); letter.Failures != 25 || took < time.Hour || took > 62*time.Minute {
				t.Errorf("%s: dead after %v and %d failures", reason, took, letter.Failures)
			}
		}
	})
}

func TestJobOfAnUnknownTaskWaitsForItsWorkerAndUsesUpNothing(t *testing.T) {
	negate := task.NewWithResult[pair, string]("negate", task.Retries(0))
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.startWorker(addingMux())
		b.shortenBackOff(task.DefaultTopic)
		time.Sleep(time.Second)
		job := send(t, b.producer, negate, pair{})
		time.Sleep(65 * time.Minute)
		list, err := b.client.Tasks(t.Context(), client.TaskQuery{Troubled: true})
		if check(t, err); len(list.Tasks) != 1 || list.Tasks[0].Name != "negate" || !list.Tasks[0].Unknown {
			t.Errorf("the troubled tasks are %+v", list.Tasks)
		}

		var mux task.Mux
		task.HandleWithResult(&mux, negate, func(ctx context.Context, _ pair) (string, error) {
			d := task.Delivery(ctx)
			return fmt.Sprintf("attempt %d, %d failures", d.Attempt, d.Failures), nil
		})
		began := time.Now()
		b.startWorker(&mux)
		wantResult(t, job, "attempt 1, 0 failures")
		if took := time.Since(began); took > time.Second {
			t.Errorf("the job was done %v after its worker had started", took)
		}
	})
}

func TestTopicsHavePrioritiesWhoeverCreatesThem(t *testing.T) {
	for _, workerFirst := range []bool{false, true} {
		withBroker(t, func(t *testing.T, b *testBroker) {
			var order []int
			note := task.New[pair]("note")
			var mux task.Mux
			task.Handle(&mux, note, func(_ context.Context, p pair) error {
				order = append(order, p.A)
				return nil
			})
			if workerFirst {
				b.startWorker(&mux)()
			}
			send(t, b.producer, note, pair{A: 2})
			last := send(t, b.producer, note, pair{A: 3}, task.Priority(client.PriorityLow))
			send(t, b.producer, note, pair{A: 1}, task.Priority(client.PriorityHigh))
			b.startWorker(&mux)
			wantResult(t, last, task.None{})
			if !slices.Equal(order, []int{1, 2, 3}) {
				t.Errorf("worker first %v: the jobs ran in the order %v", workerFirst, order)
			}
		})
	}
}

func TestEachTopicHasItsOwnWorkers(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		mux, slow := addingMux(), task.New[task.None]("slow", task.Topic("videos"))
		release := make(chan struct{})
		task.Handle(mux, slow, func(context.Context, task.None) error {
			<-release
			return nil
		})
		b.startWorker(mux)
		job := send(t, b.producer, slow, task.None{})
		synctest.Wait()
		wantResult(t, send(t, b.producer, add, pair{1, 1}), 2)
		close(release)
		wantResult(t, job, task.None{})
	})
}

func TestExistingGroupKeepsItsLimitAndRunWarns(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		check(t, b.client.CreateGroupWith(t.Context(), task.DefaultTopic, client.GroupOptions{MaxFailures: 2}))
		var mux task.Mux
		task.Handle(&mux, task.New[task.None]("a", task.Retries(1)), doNothing)
		b.startWorker(&mux)()
		if log := b.log.Take(); strings.Contains(log, "does not apply") {
			t.Errorf("a warning although the limit is enough: %s", log)
		}
		task.Handle(&mux, task.New[task.None]("b", task.Retries(2)), doNothing)
		b.startWorker(&mux)
		if log := b.log.Take(); !strings.Contains(log, "group update tasks --hand-back max-failures") {
			t.Errorf("no warning: %s", log)
		}
	})
}

func TestShutdownUsesUpNoRetry(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		var mux task.Mux
		task.HandleWithResult(&mux, add, func(ctx context.Context, _ pair) (int, error) {
			<-ctx.Done()
			return 0, ctx.Err()
		})
		stop := b.startWorker(&mux)
		job := send(t, b.producer, add, pair{1, 2})
		synctest.Wait()
		stop()
		b.startWorker(addingMux())
		wantResult(t, job, 3)
	})
}

func TestCronSendsOneJobPerTickAndKeepsAPause(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		var ticks atomic.Int32
		var mux task.Mux
		task.Handle(&mux, task.New[task.None]("tick", task.Cron("* * * * *", "Europe/Berlin")), func(context.Context, task.None) error {
			ticks.Add(1)
			return nil
		})
		stop := b.startWorker(&mux)
		time.Sleep(90 * time.Second)
		b.startWorker(&mux)
		stop()
		time.Sleep(2 * time.Minute)
		_, err := admin.PauseSchedule(t.Context(), b.client, "tick")
		check(t, err)
		b.startWorker(&mux)
		time.Sleep(2 * time.Minute)
		if n := ticks.Load(); n != 3 {
			t.Errorf("%d jobs ran, want 3", n)
		}
	})
}

func TestRunRefusesWhatCannotWork(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		var badCron task.Mux
		task.Handle(&badCron, task.New[task.None]("tick", task.Cron("61 * * * *", "")), doNothing)
		for want, err := range map[string]error{
			"has no tasks":    new(task.Mux).Work(t.Context(), b.client),
			"schedule tick":   badCron.Work(t.Context(), b.client),
			"unknown profile": addingMux().Work(t.Context(), b.client, func(o *client.ConsumerOptions) { o.Profile = "job" }),
		} {
			if !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	})
}

func TestWaitFindsItsJob(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		first := send(t, b.producer, add, pair{1, 2}, task.UniqueKey("k"), task.Delay(time.Minute))
		again := send(t, b.producer, add, pair{5, 5}, task.UniqueKey("k"), task.Delay(time.Minute))
		other := send(t, b.producer, task.New[pair]("other"), pair{}, task.UniqueKey("k"))
		if first.Duplicate || !again.Duplicate || again.ID != first.ID || other.Duplicate {
			t.Errorf("the jobs are %+v, %+v and %+v", first, again, other)
		}
		b.startWorker(addingMux())
		wantResult(t, again, 3)
		wantResult(t, add.Job(b.producer, first.ID), 3)

		// A second group of the topic does not change whose result counts.
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		check(t, b.client.Consumer("audit", task.DefaultTopic, client.ConsumerOptions{Create: true}).Run(ctx,
			func(_ context.Context, d *client.Delivery) error { return d.SetResult([]byte("0")) }))
		wantResult(t, first, 3)
	})
}

func TestJobIsNotDoneBecauseAnotherGroupHasAckedIt(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		job := send(t, b.producer, add, pair{1, 2})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		check(t, b.client.Consumer("audit", task.DefaultTopic, client.ConsumerOptions{Create: true}).Run(ctx,
			func(_ context.Context, d *client.Delivery) error { return d.SetResult([]byte("0")) }))
		if sum, err := job.Wait(t.Context()); !errors.Is(err, client.ErrGroupNotFound) {
			t.Errorf("got %d, %v before the task has run", sum, err)
		}

		// The other group never acks this job, and its wait begins before the task's group exists.
		job = send(t, b.producer, add, pair{1, 2})
		var waiter sync.WaitGroup
		waiter.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if sum, err := job.Wait(ctx); sum != 3 || err != nil {
				t.Errorf("got %d, %v", sum, err)
			}
		})
		time.Sleep(5 * time.Second)
		b.startWorker(addingMux())
		waiter.Wait()
	})
}

func TestNumberInAnInterfaceKeepsAllDigits(t *testing.T) {
	type object = map[string]any
	echo := task.NewWithResult[object, object]("echo")
	var mux task.Mux
	task.HandleWithResult(&mux, echo, func(_ context.Context, a object) (object, error) { return a, nil })
	q := tasktest.New(t, &mux)
	result, err := send(t, q, echo, object{"id": int64(1<<62 + 1)}).Wait(t.Context())
	check(t, err)
	for _, got := range []object{result, tasktest.Sent(q, echo)[0]} {
		if got["id"] != json.Number("4611686018427387905") {
			t.Errorf("got %#v", got)
		}
	}
}

func TestWaitSaysWhyThereIsNoResult(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		mux := addingMux()
		task.Handle(mux, task.New[task.None]("silent"), doNothing)
		b.startWorker(mux)

		_, err := send(t, b.producer, task.NewWithResult[task.None, int]("silent"), task.None{}).Wait(t.Context())
		if !errors.Is(err, task.ErrNoResult) {
			t.Errorf("a missing result: %v", err)
		}
		_, err = send(t, b.producer, task.NewWithResult[task.None, *int]("silent"), task.None{}).Wait(t.Context())
		if !errors.Is(err, task.ErrNoResult) {
			t.Errorf("a missing result was taken for a nil pointer: %v", err)
		}
		wantResult(t, send(t, b.producer, task.NewWithResult[task.None, any]("silent"), task.None{}), nil)

		_, err = send(t, b.producer, task.NewWithResult[pair, string]("add"), pair{}).Wait(t.Context())
		if !strings.Contains(fmt.Sprint(err), "cannot decode the result") {
			t.Errorf("a result of another type: %v", err)
		}

		job := send(t, b.producer, add, pair{}, task.Delay(time.Hour))
		_, err = b.client.CancelJob(t.Context(), client.JobRef{ID: job.ID})
		check(t, err)
		_, err = job.Wait(t.Context())
		if ended, ok := errors.AsType[*task.JobError](err); !ok || ended.Ending != client.EndingCancelled {
			t.Errorf("a cancelled job: %v", err)
		}
	})
}

func blockWithoutContext() { time.Sleep(time.Minute) }

func TestTaskThatIgnoresItsTimeoutIsLoggedOnceWithItsStack(t *testing.T) {
	limited := task.NewWithResult[pair, int]("limited", task.Timeout(2*time.Second))
	withBroker(t, func(t *testing.T, b *testBroker) {
		var mux task.Mux
		task.HandleWithResult(&mux, limited, func(ctx context.Context, p pair) (int, error) {
			if p.A == 0 {
				<-ctx.Done()
			} else {
				blockWithoutContext()
			}
			return task.Delivery(ctx).Attempt, nil
		})
		b.startWorker(&mux)
		b.log.Take()
		wantResult(t, send(t, b.producer, limited, pair{}), 1)
		time.Sleep(5 * time.Second)
		if log := b.log.Take(); log != "" {
			t.Errorf("a task that obeyed its timeout was logged: %s", log)
		}

		job := send(t, b.producer, limited, pair{A: 1})
		time.Sleep(4 * time.Second)
		log := b.log.Take()
		for _, want := range []string{"after its timeout", "task=limited", "timeout=2s", "--on-stalled", "blockWithoutContext"} {
			if strings.Count(log, want) != 1 {
				t.Errorf("want %q once in the log: %s", want, log)
			}
		}
		wantResult(t, job, 1)
		if log := b.log.Take(); log != "" {
			t.Errorf("the log continues: %s", log)
		}
	})
}
