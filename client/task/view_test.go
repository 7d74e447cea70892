package task_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

type order struct {
	ID int `json:"id"`
}

func succeed[A any](context.Context, A) error { return nil }

func TestAWaitThatTimesOutSaysWhyItsJobHasNotRun(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		slow := task.New[order]("slow")
		var mux task.Mux
		task.Handle(&mux, slow, func(context.Context, order) error {
			time.Sleep(10 * time.Second)
			return nil
		})
		b.startWorker(&mux)
		wantTimeout := func(job *task.Job[task.None], err error, why string) {
			t.Helper()
			check(t, err)
			ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
			defer cancel()
			if _, err := job.Wait(ctx); !errors.Is(err, context.DeadlineExceeded) || !strings.HasSuffix(err.Error(), why) {
				t.Errorf("got %v, want the reason %s", err, why)
			}
		}
		job, err := task.New[order]("resize").Send(t.Context(), b.producer, order{})
		wantTimeout(job, err, `a worker has postponed the job: unknown task "resize"`)
		job, err = slow.Send(t.Context(), b.producer, order{})
		wantTimeout(job, err, "deadline exceeded")
		job, err = slow.Send(t.Context(), b.producer, order{})
		wantTimeout(job, err, "all handlers of the group tasks are busy")
	})
}

func TestOnlyAJobWhoseBodyIsNoJSONObjectIsRejectedAtOnce(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		var mux task.Mux
		task.Handle(&mux, task.New[order]("charge"), succeed)
		b.startWorker(&mux)
		for body, want := range map[string]string{
			"": "done", "17": "dead", "[17]": "dead", `{"id":`: "dead", "{} {}": "dead", `{"id":"17"}`: "retrying", `{"new":1}`: "retrying",
		} {
			sent, err := b.producer.Send(t.Context(), &client.Message{Topic: "tasks", Tag: "charge", Body: []byte(body)})
			check(t, err)
			if job, err := clienthook.Of(b.client).PollJob(t.Context(), client.JobRef{ID: sent.ID}, 100*time.Millisecond); err != nil || job.State != want {
				t.Errorf("%s: the job is %s, want %s (%v)", body, job.State, want, err)
			}
		}
		if log := b.log.String(); !strings.Contains(log, "arguments do not fit") || strings.Contains(log, "different topics") {
			t.Errorf("the log's advice is wrong:\n%s", log)
		}
	})
}

func TestAScheduleReportsItsLastRunAndThatNoWorkerDeclaresIt(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		var before, after task.Mux
		task.Handle(&before, task.New[task.None]("cleanup", task.Cron("* * * * *", "")), func(context.Context, task.None) error {
			return client.ErrReject("disk full")
		})
		task.Handle(&after, task.New[task.None]("another"), succeed)
		want := func(lastRun string, undeclared bool) {
			t.Helper()
			time.Sleep(61 * time.Second)
			synctest.Wait()
			list, err := b.client.Schedules(t.Context(), "")
			if check(t, err); list[0].LastRun != lastRun || list[0].Undeclared != undeclared {
				t.Errorf("got %+v, want %s and %t", list[0], lastRun, undeclared)
			}
		}
		stop := b.startWorker(&before)
		want("dead", false)
		stop()
		want("ready", false)
		b.startWorker(&after)
		want("ready", true) // the job of the unknown task waits for a worker
	})
}
