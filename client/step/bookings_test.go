package step_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

// bookInStep runs a step with a timeout and no retry, which books units and uses one more.
func (w *world) bookInStep(ctx context.Context, name string, units int) error {
	_, err := step.Try(ctx, name, func(ctx context.Context) (int, error) {
		booking, err := task.Delivery(ctx).Book(ctx, units)
		if err != nil {
			return 0, err
		}
		return w.count(name), booking.Correct(ctx, units+1)
	}, step.Timeout(10*time.Second), step.Retries(0))
	return err
}

func TestStepThatWaitsForBudgetUsesNoTryAndRepeatsNoEarlierStep(t *testing.T) {
	onBroker(t, func(w *world) {
		w.rules = client.GroupOptions{Budget: 100, BudgetPer: time.Minute}
		job := w.start(func(ctx context.Context) (string, error) {
			if err := w.bookInStep(ctx, "first", 60); err != nil {
				return "", err
			}
			return "done", w.bookInStep(ctx, "second", 60)
		})
		w.wantResult(job, "done")
		w.wantCount("parent", 1)
		w.wantCount("first", 1)
		w.wantCount("second", 1)
	})
}

func TestAWaitForBudgetDoesNotCountForTheTimeoutOfAStepThatHasBookedBefore(t *testing.T) {
	onBroker(t, func(w *world) {
		w.rules = client.GroupOptions{Budget: 100, BudgetPer: time.Minute}
		job := w.start(func(ctx context.Context) (string, error) {
			return step.Try(ctx, "two calls", func(ctx context.Context) (string, error) {
				for range 2 {
					if _, err := task.Delivery(ctx).Book(ctx, 90); err != nil {
						return "", err
					}
					w.count("call")
					time.Sleep(4 * time.Second)
				}
				return "done", ctx.Err()
			}, step.Timeout(10*time.Second), step.Retries(0))
		})
		w.wantResult(job, "done")
		w.wantCount("call", 2)
	})
}

func TestQueueListsBookingsAndRefusesOneAboveTheBudget(t *testing.T) {
	inMemory(t, func(w *world) {
		w.queue.Rules, w.queue.NoRestarts = client.GroupOptions{Budget: 100, BudgetPer: time.Minute}, false
		job := w.start(func(ctx context.Context) (string, error) {
			if _, err := task.Delivery(ctx).Book(ctx, 101); !errors.Is(err, client.ErrBookingTooLarge) {
				w.Errorf("101 units: %v", err)
			}
			if err := w.bookInStep(ctx, "first", 100); err != nil {
				return "", err
			}
			return "done", w.bookInStep(ctx, "second", 60)
		})
		w.wantResult(job, "done")
		want := []clienttest.Booking{{Units: 100, Used: 101}, {Units: 60, Used: 61}}
		if got := w.queue.Jobs()[0].Attempts[0].Bookings; !slices.Equal(got, want) {
			w.Errorf("booked %v, want %v", got, want)
		}
	})
}
