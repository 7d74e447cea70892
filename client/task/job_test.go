package task_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
)

// withBothSenders runs f with a broker and with a tasktest.Queue.
func withBothSenders(t *testing.T, mux *task.Mux, f func(*testing.T, task.Sender)) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.startWorker(mux)
		f(t, b.producer)
	})
	q := tasktest.New(t, mux)
	q.AllowFailures = true
	f(t, q)
}

func TestJobOfAnotherTaskIsNotFound(t *testing.T) {
	other := task.NewWithResult[pair, int]("other")
	withBothSenders(t, addingMux(), func(t *testing.T, s task.Sender) {
		for _, delay := range []time.Duration{0, time.Minute} {
			id := send(t, s, add, pair{1, 2}, task.Delay(delay)).ID
			for range 2 { // before and after the job has run
				if got, err := other.Job(s, id).Wait(t.Context()); !errors.Is(err, client.ErrMessageNotFound) {
					t.Errorf("got %d, %v", got, err)
				}
				wantResult(t, add.Job(s, id), 3)
			}
		}
	})
}

func TestRefOfAnotherTaskDoesNotCancelTheJob(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		job := send(t, b.producer, add, pair{1, 2}, task.Delay(time.Minute))
		_, err := b.client.CancelJob(t.Context(), task.New[pair]("other").Job(b.producer, job.ID).Ref())
		if !errors.Is(err, client.ErrMessageNotFound) {
			t.Errorf("got %v", err)
		}
		b.startWorker(addingMux())
		wantResult(t, job, 3)
	})
}

func TestKeyNamesAJobBeforeItIsSent(t *testing.T) {
	withBothSenders(t, addingMux(), func(t *testing.T, s task.Sender) {
		job := add.JobByKey(s, "row-7")
		if _, err := job.Wait(t.Context()); !errors.Is(err, client.ErrMessageNotFound) {
			t.Errorf("before the send: %v", err)
		}
		send(t, s, add, pair{1, 2}, task.UniqueKey("row-7"))
		wantResult(t, job, 3)
	})
}

func TestWaiterGetsTheTracebackOfADeadJob(t *testing.T) {
	var mux task.Mux
	crash := task.New[task.None]("crash", task.Retries(1))
	task.Handle(&mux, crash, func(context.Context, task.None) error { panic("no tea") })
	withBothSenders(t, &mux, func(t *testing.T, s task.Sender) {
		_, err := send(t, s, crash, task.None{}).Wait(t.Context())
		if dead, ok := errors.AsType[*task.JobError](err); !ok || !strings.Contains(dead.Traceback, "job_test.go") {
			t.Errorf("got %#v", dead)
		}
	})
}
