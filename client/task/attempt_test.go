package task_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
)

// failingMux returns a Mux whose task always fails, and records the numbers of the attempts that knew they were the last.
func failingMux(failing *task.Task[pair, task.None], last *[]int) *task.Mux {
	var mux task.Mux
	task.Handle(&mux, failing, func(ctx context.Context, _ pair) error {
		if d := task.Delivery(ctx); d.IsLastAttempt() {
			*last = append(*last, d.Attempt)
		}
		return client.RetryAfter(errors.New("down"), time.Second)
	})
	return &mux
}

func TestOnlyTheLastAttemptKnowsThatItIsTheLast(t *testing.T) {
	for want, failing := range map[int]*task.Task[pair, task.None]{
		3:  task.New[pair]("own-limit", task.Retries(2)),
		25: task.New[pair]("limit-of-the-group"),
	} {
		var onBroker, inMemory []int
		withBroker(t, func(t *testing.T, b *testBroker) {
			b.startWorker(failingMux(failing, &onBroker))
			send(t, b.producer, failing, pair{}).Wait(t.Context())
			synctest.Wait()
			time.Sleep(time.Minute) // the log combines similar lines
			if log := b.log.Take(); strings.Contains(log, "rejected") || want == 3 && !strings.Contains(log, "no retries left") {
				t.Errorf("the log should not say that the job was rejected:\n%s", log)
			}
		})
		send(t, tasktest.New(t, failingMux(failing, &inMemory)), failing, pair{}).Wait(t.Context())
		if !slices.Equal(onBroker, []int{want}) || !slices.Equal(inMemory, onBroker) {
			t.Errorf("the last attempts are %v on a broker and %v in tasktest, want %d", onBroker, inMemory, want)
		}
	}
}

func TestTheLastAttemptFollowsAChangeOfTheGroupsLimit(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		var last []int
		failing := task.New[pair]("failing")
		b.startWorker(failingMux(failing, &last))
		job := send(t, b.producer, failing, pair{})
		time.Sleep(1500 * time.Millisecond)
		check(t, b.client.UpdateGroupWith(t.Context(), task.DefaultTopic, client.GroupOptions{MaxFailures: 5}))
		job.Wait(t.Context())
		if !slices.Equal(last, []int{5}) {
			t.Errorf("the last attempts are %v, want 5", last)
		}
	})
}

func TestCallerSeesProgressWithinASecond(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		long := task.New[pair]("long")
		var mux task.Mux
		task.Handle(&mux, long, func(ctx context.Context, _ pair) error {
			for step := range 10 {
				task.Delivery(ctx).Progress(fmt.Sprint("step ", step))
				time.Sleep(time.Second)
			}
			return nil
		})
		b.startWorker(&mux)
		job := send(t, b.producer, long, pair{})
		time.Sleep(900 * time.Millisecond)
		for step := range 10 {
			if view, err := b.client.InspectJob(t.Context(), job.Ref()); err != nil || view.Progress != fmt.Sprint("step ", step) {
				t.Errorf("in step %d, the caller sees %q, %v", step, view.Progress, err)
			}
			time.Sleep(time.Second)
		}
	})
}

func TestRunSaysWhatItsShutdownWaitsFor(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		ctx, stop := context.WithCancel(t.Context())
		long := task.New[pair]("long")
		var mux task.Mux
		task.Handle(&mux, long, func(context.Context, pair) error {
			stop()
			time.Sleep(time.Second)
			return nil
		})
		send(t, b.producer, long, pair{})
		check(t, mux.Work(ctx, b.client, func(o *client.ConsumerOptions) { o.FinishWithin = time.Minute }))
		if log := b.log.Take(); !strings.Contains(log, `waiting for the running jobs to finish" jobs=1 at_most=1m0s`) {
			t.Errorf("the log is:\n%s", log)
		}
	})
}
