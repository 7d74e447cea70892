package step

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/taskinfo"
	"github.com/leasemq/leasemq/client/internal/taskjson"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/work/attempt"
)

type beforeSendKey struct{}

type beforeSend = func(context.Context, *client.Message)

// BeforeSend returns a context whose steps let f change each child before it is sent, for example to add a trace context.
// It is meant for middleware. f gets the context of the step, and is also called for children that were sent before.
func BeforeSend(ctx context.Context, f func(context.Context, *client.Message)) context.Context {
	outer, _ := ctx.Value(beforeSendKey{}).([]beforeSend)
	return context.WithValue(ctx, beforeSendKey{}, append(slices.Clip(outer), f))
}

func newChild[A, R any](ctx context.Context, key string, t *task.Task[A, R], args A, options []task.SendOption) (attempt.Child, error) {
	m, err := t.Message(args, options...)
	if err != nil {
		return attempt.Child{}, err
	}
	hooks, _ := ctx.Value(beforeSendKey{}).([]beforeSend)
	for _, f := range hooks {
		f(ctx, m)
	}
	return attempt.Child{
		Key: key, Message: m,
		InheritsPriority: m.Priority == client.PriorityNormal && !taskinfo.StatesPriority(t, options),
		InheritsOrderKey: m.OrderKey == "" && !taskinfo.StatesOrderKey(t, options),
	}, nil
}

// Send sends a job exactly once, and returns its id without waiting for it. The job goes on when its sender ends. It cannot
// have a delay or a unique key.
func Send[A, R any](ctx context.Context, name string, t *task.Task[A, R], args A, options ...task.SendOption) (client.MessageID, error) {
	a, err := begin(ctx, name)
	if err != nil {
		return client.MessageID{}, err
	}
	defer a.End()
	child, err := newChild(ctx, "", t, args, options)
	if err != nil {
		return client.MessageID{}, a.Reject("step %q: %v", name, err)
	}
	return a.Send(name, child)
}

// Call sends a child job exactly once, suspends this job until the child has ended, and returns its result. The child is
// cancelled if this job finishes first.
//
// Errors: a *FailedError if the child has ended without an ack or without its result, or if the Timeout has passed.
func Call[A, R any](ctx context.Context, name string, t *task.Task[A, R], args A, options ...Option) (R, error) {
	results, err := Gather(ctx, name, t, map[string]A{"": args}, options...)
	return results[""], err
}

// ChildKey is the type of the keys of Gather and Parallel.
type ChildKey interface {
	~string | ~int | ~int8 | ~int16 | ~int32 | ~int64 | ~uint | ~uint8 | ~uint16 | ~uint32 | ~uint64
}

// keyText ignores a String method, whose results need not be distinct or stay the same.
func keyText[K ChildKey](key K) string {
	if v := reflect.ValueOf(key); v.Kind() == reflect.String {
		return v.String()
	}
	return fmt.Sprintf("%d", any(key))
}

// Gather is like Call for up to 10,000 children, which run concurrently. It returns their results under the keys of their
// arguments, when all have ended. Keys have at most 255 bytes, and identify children as names identify steps. Without
// arguments, Gather returns at once.
//
// With a *FailedError, Gather also returns the results of the children that are done.
func Gather[K ChildKey, A, R any](ctx context.Context, name string, t *task.Task[A, R], args map[K]A, options ...Option) (map[K]R, error) {
	results, children := make(map[K]R, len(args)), make([]Child, 0, len(args))
	for _, key := range slices.Sorted(maps.Keys(args)) {
		children = append(children, childOf(func(result R) { results[key] = result }, keyText(key), t, args[key], nil))
	}
	err := All(ctx, name, children, options...)
	if _, failed := err.(*FailedError); err != nil && !failed {
		return nil, err
	}
	return results, err
}

// Child is one job of All. Into returns it.
type Child struct {
	build   func(context.Context, []task.SendOption) (attempt.Child, error)
	deliver func(*client.Step) error
}

// Into returns a child whose result All stores in *result, unless that pointer is nil. The key is as in Gather. The options
// override those of With.
func Into[A, R any](result *R, key string, t *task.Task[A, R], args A, options ...task.SendOption) Child {
	return childOf(func(r R) { *cmp.Or(result, new(R)) = r }, key, t, args, options)
}

func childOf[A, R any](store func(R), key string, t *task.Task[A, R], args A, own []task.SendOption) Child {
	return Child{
		build: func(ctx context.Context, common []task.SendOption) (attempt.Child, error) {
			return newChild(ctx, key, t, args, slices.Concat(common, own))
		},
		deliver: func(ended *client.Step) error {
			result, err := resultOf[R](ended)
			if err == nil {
				store(result)
			}
			return err
		},
	}
}

// All is like Gather for children of different tasks:
//
//	err := step.All(ctx, "book", []step.Child{
//		step.Into(&seat, "flight", BookFlight, trip),
//		step.Into(&room, "hotel", BookHotel, trip),
//	})
//
// With a *FailedError, All has stored the results of the children that are done.
func All(ctx context.Context, name string, children []Child, options ...Option) error {
	a, err := begin(ctx, name)
	if err != nil {
		return err
	}
	defer a.End()
	s := settingsOf(options)
	if s.retries != nil || s.keepOpen {
		return a.Reject("step %q cannot have Retries or KeepOpen: a child has the retries of its task", name)
	}
	built := make([]attempt.Child, len(children))
	for i, c := range children {
		if c.build == nil {
			return a.Reject("child %d of step %q does not come from step.Into", i, name)
		}
		if built[i], err = c.build(ctx, s.send); err != nil {
			return a.Reject("step %q: %v", name, err)
		}
	}
	ended, timedOut, err := a.Gather(name, built, s.timeout)
	if err != nil {
		return err
	}
	failed := &FailedError{Step: name, TimedOut: timedOut}
	for i, c := range ended {
		switch c.State {
		case client.StepDone:
			if err := children[i].deliver(&c); errors.Is(err, task.ErrNoResult) { // no deployment can supply it
				a.Misfit(name, false)
				failed.Children = append(failed.Children, FailedChild{c.Key, c.ID, client.EndingDone, noResultReason})
			} else if err != nil {
				return a.Decline(fmt.Errorf("cannot decode the result of child %s of step %q: %w", c.ID, name, err))
			}
		case client.StepTimedOut:
			failed.Children = append(failed.Children, FailedChild{c.Key, c.ID, client.EndingCancelled, string(c.Value)})
		default:
			failed.Children = append(failed.Children, FailedChild{c.Key, c.ID, c.Ending, string(c.Value)})
		}
	}
	if len(failed.Children) > 0 {
		return a.Raise(failed)
	}
	return nil
}

const noResultReason = "it has no result, for example because it was acked as a duplicate"

// resultOf follows task.Job.Wait.
func resultOf[R any](child *client.Step) (result R, err error) {
	switch {
	case isNone[R](), !child.HasValue && reflect.TypeFor[R]().Kind() == reflect.Interface:
	case !child.HasValue:
		err = task.ErrNoResult
	default:
		if err = taskjson.CheckReadable[R](child.Value); err == nil {
			err = taskjson.DecodeValue(child.Value, &result)
		}
	}
	return result, err
}
