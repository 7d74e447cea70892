package step

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime/debug"
	"slices"
	"sync"

	"github.com/leasemq/leasemq/internal/work/attempt"
)

// Parallel runs each branch in a goroutine of its own, lets all of them end, and returns their values under their keys:
//
//	bookings, err := step.Parallel(ctx, map[string]func(context.Context) (Booking, error){
//		"flight": bookFlight,
//		"hotel":  bookHotel,
//	})
//
// A branch is like the job's function: it may call several steps, with the context that it receives, and it starts again in
// every replay. Parallel itself saves nothing, and the names of steps must be unique in the whole job.
//
// If a branch must wait or has a step to retry, the others go on, and Parallel then returns that error. The job resumes
// when any of its branches can continue.
//
// Errors: a *FailedError if branches have returned one, which is the same in every replay. Its field Branches has their
// errors, and Parallel also returns the values of the other branches. Any other error of a branch is returned instead, without
// values. A panic is raised again in the caller.
func Parallel[K ChildKey, T any](ctx context.Context, branches map[K]func(context.Context) (T, error)) (map[K]T, error) {
	keys, caller := slices.Sorted(maps.Keys(branches)), attempt.FromContext(ctx)
	ended, started := make([]branchEnd[T], len(keys)), make([]*attempt.Branch, len(keys))
	var running sync.WaitGroup
	for i, key := range keys {
		branchCtx := ctx
		if caller != nil {
			started[i] = caller.NewBranch()
			branchCtx = attempt.NewContext(ctx, started[i])
		}
		running.Go(func() { ended[i].run(branchCtx, keyText(key), branches[key]) })
	}
	running.Wait()

	values, failures := make(map[K]T, len(keys)), []branchError{}
	var other error
	for i, end := range ended {
		switch name := keyText(keys[i]); {
		case end.panicked != nil:
			panic(end.panicked)
		case caller != nil && started[i].IsPausedAlone(): // Join returns the reason, even if the branch has dropped it
		case end.err == nil:
			values[keys[i]] = end.value
		case errors.As(end.err, new(*FailedError)):
			failures = append(failures, branchError{name, end.err})
		case other == nil:
			other = branchError{name, end.err}
		}
	}
	if caller != nil {
		other = caller.Join(started, other)
	}
	switch {
	case other != nil:
		return nil, other
	case len(failures) > 0:
		return values, failedBranches(failures)
	}
	return values, nil
}

// branchEnd is how a branch has ended.
type branchEnd[T any] struct {
	value    T
	err      error
	panicked error
}

func (e *branchEnd[T]) run(ctx context.Context, name string, f func(context.Context) (T, error)) {
	hasReturned := false
	defer func() {
		if hasReturned {
			return
		}
		if b := attempt.FromContext(ctx); b != nil {
			b.NotePanic(fmt.Sprintf("branch %q", name))
		}
		e.panicked = fmt.Errorf("branch %q: %v\n\n%s", name, recover(), debug.Stack())
	}()
	callBranch(func() { e.value, e.err = f(ctx) })
	hasReturned = true
}

// branchError is the error that a branch has returned.
type branchError struct {
	name string
	err  error
}

func (e branchError) Error() string { return fmt.Sprintf("branch %q: %v", e.name, e.err) }
func (e branchError) Unwrap() error { return e.err }

func failedBranches(failures []branchError) *FailedError {
	first, _ := errors.AsType[*FailedError](failures[0].err)
	all := *first
	all.Branches, all.branches = make(map[string]error, len(failures)), failures
	for _, f := range failures {
		all.Branches[f.name] = f.err
	}
	return &all
}
