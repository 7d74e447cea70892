package task_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
)

var report = task.New[task.None]("report")

// endlessReports returns a Mux whose function runs until it is cancelled.
func endlessReports() *task.Mux {
	var mux task.Mux
	task.Handle(&mux, report, func(ctx context.Context, _ task.None) error {
		<-ctx.Done()
		return ctx.Err()
	})
	return &mux
}

func cancelAndWait(t *testing.T, job *task.Job[task.None]) {
	t.Helper()
	check(t, job.Cancel(t.Context()))
	_, err := job.Wait(t.Context())
	if e, ok := errors.AsType[*task.JobError](err); !ok || e.Ending != client.EndingCancelled {
		t.Errorf("Wait returned %v, want a cancelled job", err)
	}
}

func TestCancelEndsARunningJobOnlyInItsGroup(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.startWorker(endlessReports())
		check(t, b.client.CreateGroupWith(t.Context(), "audit", client.GroupOptions{}))
		_, err := b.client.Subscribe(t.Context(), "audit", task.DefaultTopic, client.SubscribeOptions{})
		check(t, err)
		job, err := report.Send(t.Context(), b.producer, task.None{})
		check(t, err)
		synctest.Wait()
		cancelAndWait(t, job)
		if audit, err := b.client.InspectJob(t.Context(), client.JobRef{ID: job.ID, Group: "audit"}); err != nil || audit.State != "ready" {
			t.Errorf("the other group has the state %q and the error %v, want ready", audit.State, err)
		}
	})
}

func TestCancelRecallsADelayedJobBeforeAndAfterTheFirstWorker(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		early, err := report.Send(t.Context(), b.producer, task.None{}, task.Delay(time.Hour))
		check(t, err)
		check(t, early.Cancel(t.Context()))
		b.startWorker(endlessReports())
		late, err := report.Send(t.Context(), b.producer, task.None{}, task.Delay(time.Hour))
		check(t, err)
		check(t, late.Cancel(t.Context()))
		if pending, err := admin.CountDelayed(t.Context(), b.client, task.DefaultTopic); err != nil || pending != 0 {
			t.Errorf("%d jobs are still delayed, and the error is %v", pending, err)
		}
	})
}

func TestCancelFailsForAReadyJobWithoutItsGroup(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		job, err := report.Send(t.Context(), b.producer, task.None{})
		check(t, err)
		if job.Cancel(t.Context()) == nil {
			t.Error("Cancel returned nil, although the first worker will run the job")
		}
	})
}

func TestCancelWorksWithoutABroker(t *testing.T) {
	job, err := report.Send(t.Context(), tasktest.New(t, endlessReports()), task.None{})
	check(t, err)
	cancelAndWait(t, job)
}
