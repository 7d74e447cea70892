package tasktest_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
)

type number struct{ N int }

var (
	step   = task.New[number]("step")
	square = task.NewWithResult[number, int]("square")
)

// recorder collects the errors with which a queue would fail a test.
type recorder struct {
	testing.TB
	errors []string
}

func (r *recorder) Errorf(format string, args ...any) {
	r.errors = append(r.errors, fmt.Sprintf(format, args...))
}

func send[R any](t *testing.T, q *tasktest.Queue, to *task.Task[number, R], n int, options ...task.SendOption) *task.Job[R] {
	t.Helper()
	job, err := to.Send(t.Context(), q, number{n}, options...)
	if err != nil {
		t.Fatal(err)
	}
	return job
}

func wantStates(t *testing.T, q *tasktest.Queue, want ...string) {
	t.Helper()
	var got []string
	for _, j := range q.Jobs() {
		got = append(got, j.State)
	}
	if !slices.Equal(got, want) {
		t.Errorf("the jobs are %v, want %v", got, want)
	}
}

func TestAHundredTestsNeedNoBroker(t *testing.T) {
	for n := range 100 {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			var mux task.Mux
			task.HandleWithResult(&mux, square, func(ctx context.Context, a number) (int, error) {
				if task.Delivery(ctx).Attempt == 1 {
					return 0, client.RetryAfter(errors.New("busy"), time.Hour)
				}
				return a.N * a.N, nil
			})
			if got, err := send(t, tasktest.New(t, &mux), square, n).Wait(t.Context()); got != n*n || err != nil {
				t.Errorf("got %d, %v", got, err)
			}
		})
	}
}

func TestDrainRunsTheJobsThatJobsSend(t *testing.T) {
	var mux task.Mux
	q := tasktest.New(t, &mux)
	task.Handle(&mux, step, func(ctx context.Context, a number) (err error) {
		if a.N > 0 {
			_, err = step.Send(ctx, q, number{a.N - 1})
		}
		return err
	})
	send(t, q, step, 2)
	wantStates(t, q, "ready")
	q.Drain()
	wantStates(t, q, "done", "done", "done")
	if got := tasktest.Sent(q, step); !slices.Equal(got, []number{{2}, {1}, {0}}) || len(tasktest.Sent(q, square)) > 0 {
		t.Errorf("sent %v", got)
	}
}

func TestDelayedAndPostponedJobsWaitUntilTheTestAsks(t *testing.T) {
	var mux task.Mux
	task.Handle(&mux, step, func(ctx context.Context, a number) error {
		if task.Delivery(ctx).Attempt <= a.N {
			return client.ErrPostpone(time.Minute)
		}
		return nil
	})
	q := tasktest.New(t, &mux)
	send(t, q, step, 0, task.Delay(time.Hour))
	send(t, q, step, 0, task.At(time.Now().Add(time.Hour)))
	send(t, q, step, 0, task.At(time.Now().Add(-time.Hour)))
	send(t, q, step, 2)
	q.Drain()
	wantStates(t, q, "delayed", "delayed", "done", "retrying")
	q.DrainDelayed()
	wantStates(t, q, "done", "done", "done", "retrying")
	q.DrainDelayed()
	wantStates(t, q, "done", "done", "done", "done")

	if _, err := send(t, q, step, 1e9).Wait(t.Context()); !strings.Contains(fmt.Sprint(err), "has not ended after") {
		t.Errorf("a job that is postponed forever: %v", err)
	}
}

func TestOnlyUnexpectedFailuresFailTheTest(t *testing.T) {
	for _, c := range []struct {
		run      func() error
		want     string // in the test's error
		attempts int
	}{
		{func() error { return errors.New("bug") }, `task "step" failed with the arguments {"N":7}: bug`, 1},
		{func() error { panic("bug") }, "tasktest_test.go:", 1},
		{func() error { return client.ErrReject("no") }, "", 1},
		{func() error { return client.RetryAfter(errors.New("busy"), 0) }, "", 25},
	} {
		var mux task.Mux
		task.Handle(&mux, step, func(context.Context, number) error { return c.run() })
		r := &recorder{TB: t}
		q := tasktest.New(r, &mux)
		send(t, q, step, 7)
		q.Drain()
		if got := strings.Join(r.errors, "\n"); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("the test failed with %q, want %q", got, c.want)
		}
		if dead := q.Dead(); len(dead) != 1 || len(dead[0].Attempts) != c.attempts {
			t.Errorf("the dead jobs are %+v, want one with %d attempts", dead, c.attempts)
		}
	}
}

func TestUnknownTaskFailsTheTestEvenIfFailuresAreAllowed(t *testing.T) {
	var mux task.Mux
	task.HandleWithResult(&mux, square, func(context.Context, number) (int, error) { return 0, nil })
	r := &recorder{TB: t}
	q := tasktest.New(r, &mux)
	q.AllowFailures = true
	send(t, q, step, 0)
	q.Drain()
	if !slices.Equal(r.errors, []string{`tasktest: unknown task "step"`}) {
		t.Errorf("the test failed with %q", r.errors)
	}
}

func TestSendRefusesAndDeduplicatesLikeAProducer(t *testing.T) {
	q := tasktest.New(t, nil)
	if _, err := step.Send(t.Context(), q, number{}, task.OrderKey(strings.Repeat("x", 256))); err == nil {
		t.Error("a key that is too long was accepted")
	}
	first, again := send(t, q, step, 1, task.UniqueKey("k")), send(t, q, step, 2, task.UniqueKey("k"))
	if first.Duplicate || !again.Duplicate || again.ID != first.ID || send(t, q, square, 1, task.UniqueKey("k")).Duplicate {
		t.Errorf("the jobs are %+v and %+v", first, again)
	}
	wantStates(t, q, "ready", "ready")
}

func TestMiddlewareKeepsItsStateBetweenJobs(t *testing.T) {
	var mux task.Mux
	q := tasktest.New(t, &mux)
	task.Handle(&mux, step, func(context.Context, number) error { return nil })
	mux.Use(func(next client.Handler) client.Handler {
		quota := 1
		return func(ctx context.Context, d *client.Delivery) error {
			if quota--; quota < 0 {
				return client.ErrReject("over the quota")
			}
			return next(ctx, d)
		}
	})
	send(t, q, step, 1)
	send(t, q, step, 2)
	q.Drain()
	wantStates(t, q, "done", "dead")
}

func TestDrainLeavesTheJobsOfAnotherProgram(t *testing.T) {
	var mux task.Mux
	task.Handle(&mux, step, func(context.Context, number) error { return nil })
	remote := task.New[number]("images.resize", task.Topic("images"))
	q := tasktest.New(t, &mux)
	job := send(t, q, remote, 1)
	send(t, q, step, 2)
	q.Drain()
	wantStates(t, q, "ready", "done")
	if _, err := job.Wait(t.Context()); !strings.Contains(fmt.Sprint(err), "no task of the topic images") {
		t.Errorf("Wait returns %v", err)
	}
}

func TestConcurrentWaitsRunAJobOnce(t *testing.T) {
	var mux task.Mux
	task.HandleWithResult(&mux, square, func(_ context.Context, a number) (int, error) { return a.N * a.N, nil })
	q := tasktest.New(t, &mux)
	job := send(t, q, square, 3)
	var waiters sync.WaitGroup
	for range 8 {
		waiters.Go(func() {
			if got, err := job.Wait(t.Context()); got != 9 || err != nil {
				t.Errorf("got %d, %v", got, err)
			}
		})
	}
	q.Drain()
	waiters.Wait()
	if n := len(q.Jobs()[0].Attempts); n != 1 {
		t.Errorf("the job ran %d times", n)
	}
}

func TestReplaceCancelsOnlyADelayedJob(t *testing.T) {
	var mux task.Mux
	task.HandleWithResult(&mux, square, func(_ context.Context, a number) (int, error) { return a.N * a.N, nil })
	q := tasktest.New(t, &mux)
	for n, delay := range []time.Duration{0, time.Hour, time.Hour} {
		send(t, q, square, n, task.UniqueKey("k"), task.Replace(), task.Delay(delay))
	}
	q.DrainDelayed()
	wantStates(t, q, "done", "cancelled", "done")
	if got, err := square.JobByKey(q, "k").Wait(t.Context()); got != 4 {
		t.Errorf("the key's job gives %d, %v", got, err)
	}
	if _, err := square.Send(t.Context(), q, number{}, task.Replace()); !errors.Is(err, client.ErrInvalid) {
		t.Errorf("without a key, the error is %v", err)
	}
}
