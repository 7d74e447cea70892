package manual

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
)

type Trip struct{ Items []string }

func TestATripUndoesItsBookingsIfOneFails(t *testing.T) {
	for _, f := range []func(context.Context, Trip) ([]string, error){trip, tripInGoroutines} {
		undone = nil
		var mux task.Mux
		bookTrip := task.NewWithResult[Trip, []string]("trip", task.WithSteps())
		task.HandleWithResult(&mux, bookTrip, f)
		job, err := bookTrip.Send(t.Context(), tasktest.New(t, &mux), Trip{Items: []string{"car", "suite", "flight"}})
		must(t, err)
		if bookings, err := job.Wait(t.Context()); err == nil {
			t.Errorf("the trip has the bookings %q, although the suite is sold out", bookings)
		}
		if !slices.Equal(undone, []string{"booked car", "booked flight"}) {
			t.Errorf("the bookings %q were undone", undone)
		}
	}
}

func TestStepsPageShowsTheTestedCode(t *testing.T) {
	checkPageShowsTestedCode(t, "steps-go.md", "steps_test.go")
}

var undone []string

func book(_ context.Context, item string) (string, error) {
	if item == "suite" {
		return "", client.ErrReject("sold out")
	}
	return "booked " + item, nil
}

func undo(_ context.Context, booking string) error {
	undone = append(undone, booking)
	return nil
}

func trip(ctx context.Context, t Trip) ([]string, error) {
	branches := map[string]func(context.Context) (string, error){}
	for _, item := range t.Items {
		branches[item] = func(ctx context.Context) (string, error) {
			return step.Run(ctx, item, func(ctx context.Context) (string, error) { return book(ctx, item) })
		}
	}
	booked, err := step.Parallel(ctx, branches)
	bookings := slices.Sorted(maps.Values(booked))
	if _, hasFailed := errors.AsType[*step.FailedError](err); !hasFailed {
		return bookings, err
	}
	for _, booking := range bookings {
		if err := step.Do(ctx, "undo "+booking, func(ctx context.Context) error { return undo(ctx, booking) }); err != nil {
			return nil, err
		}
	}
	return nil, err
}

func tripInGoroutines(ctx context.Context, t Trip) ([]string, error) {
	var branches errgroup.Group
	bookings := make([]string, len(t.Items))
	for i, item := range t.Items {
		branches.Go(func() (err error) {
			bookings[i], err = step.Run(ctx, item, func(ctx context.Context) (string, error) { return book(ctx, item) })
			return err
		})
	}
	err := branches.Wait()
	if _, hasFailed := errors.AsType[*step.FailedError](err); !hasFailed {
		return bookings, err
	}
	for _, booking := range bookings {
		if booking == "" {
			continue
		}
		if err := step.Do(ctx, "undo "+booking, func(ctx context.Context) error { return undo(ctx, booking) }); err != nil {
			return nil, err
		}
	}
	return nil, err
}

type Order struct {
	ID int `json:"id"`
}

var Checkout = task.NewWithResult[Order, string]("shop.checkout", task.WithSteps(), task.Retries(5))

func checkout(ctx context.Context, o Order) (string, error) {
	tellWarehouse := func(action string) error {
		return step.Do(ctx, action, func(ctx context.Context) error { return warehouse(ctx, action, o, step.Key(ctx)) })
	}
	if _, err := step.Wait[string](ctx, "approved", 72*time.Hour); err != nil {
		return "", err // the job is suspended, or nobody has approved the order in time
	}
	if err := tellWarehouse("reserve"); err != nil {
		return "", err
	}
	payment, err := step.Try(ctx, "charge", func(ctx context.Context) (string, error) {
		return chargeCard(ctx, o, step.Key(ctx))
	}, step.Retries(3), step.Timeout(30*time.Second))
	if _, hasFailed := errors.AsType[*step.FailedError](err); hasFailed { // only after the last try
		return "", cmp.Or(tellWarehouse("release"), err)
	}
	if err != nil {
		return "", err
	}
	if err := step.Sleep(ctx, "cooling-off", time.Second); err != nil {
		return "", err
	}
	return payment, tellWarehouse("ship")
}

var warehouseCalls []string

func warehouse(_ context.Context, action string, _ Order, _ string) error {
	warehouseCalls = append(warehouseCalls, action)
	return nil
}

func chargeCard(_ context.Context, o Order, _ string) (string, error) {
	if o.ID == 13 {
		return "", client.ErrReject("the card was declined")
	}
	return fmt.Sprint("payment ", o.ID), nil
}

func TestAnApprovedOrderIsShippedOnce(t *testing.T) {
	warehouseCalls = nil
	var mux task.Mux
	task.HandleWithResult(&mux, Checkout, checkout)
	task.HandleWithResult(&mux, Bill, bill)
	ctx, _, producer := startWorker(t, &mux)
	first, err := Bill.Send(ctx, producer, BillArgs{Count: 1})
	must(t, err)
	_, err = first.Wait(ctx) // the broker refuses signals until the topic has had a worker
	must(t, err)

	example := func() (string, error) {
		job, err := Checkout.Send(ctx, producer, Order{ID: 17})
		if err != nil {
			return "", err
		}
		if err := job.Signal(ctx, "approved", "ann"); err != nil {
			return "", err
		}
		return job.Wait(ctx)
	}

	payment, err := example()
	must(t, err)
	wantEqual(t, append(warehouseCalls, payment), "reserve", "ship", "payment 17")
}

func TestADeclinedOrderIsReleased(t *testing.T) {
	warehouseCalls = nil // the test's fake warehouse appends to this list
	var mux task.Mux
	task.HandleWithResult(&mux, Checkout, checkout)
	q := tasktest.New(t, &mux)
	job, err := Checkout.Send(t.Context(), q, Order{ID: 13}) // the fake bank declines this order
	if err != nil {
		t.Fatal(err)
	}
	if err := job.Signal(t.Context(), "approved", "ann"); err != nil {
		t.Fatal(err)
	}
	q.Drain()
	if !slices.Equal(warehouseCalls, []string{"reserve", "release"}) || len(q.Dead()) != 1 {
		t.Errorf("the warehouse got %q, and the jobs are %+v", warehouseCalls, q.Jobs())
	}
}

type Cart struct {
	Lines map[string]BillArgs `json:"lines"`
}

var BillCart = task.NewWithResult[Cart, int]("billing.cart", task.WithSteps())

func billCart(ctx context.Context, cart Cart) (int, error) {
	totals, err := step.Gather(ctx, "lines", Bill, cart.Lines, step.Timeout(time.Hour))
	if err != nil {
		return 0, err
	}
	sum := 0
	for _, total := range totals {
		sum += total
	}
	return sum, nil
}

// The worker has one handler, so the children can run only if their parent has freed it.
func TestAParentGathersItsChildren(t *testing.T) {
	var mux task.Mux
	task.HandleWithResult(&mux, BillCart, billCart)
	task.HandleWithResult(&mux, Bill, bill)
	ctx, _, producer := startWorker(t, &mux)
	job, err := BillCart.Send(ctx, producer, Cart{Lines: map[string]BillArgs{"tea": {300, 2}, "cake": {450, 1}}})
	must(t, err)
	if sum, err := job.Wait(ctx); sum != 1050 || err != nil {
		t.Errorf("got %d, %v", sum, err)
	}
}
