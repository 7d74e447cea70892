package manual

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"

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
	checkPageShowsTestedCode(t, "reference/step-branches.md", "steps_test.go")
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
