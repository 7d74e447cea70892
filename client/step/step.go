package step

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"runtime"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/overrun"
	"github.com/leasemq/leasemq/client/internal/taskjson"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/worktime"
	"github.com/leasemq/leasemq/internal/work/attempt"
	"github.com/leasemq/leasemq/internal/work/declare"
)

// declineFor is how long a plain handler postpones a job whose saved steps do not fit its code.
const declineFor = 30 * time.Second

// Handler declares that h uses steps, as task.WithSteps does for a task. Put it outside all wrappers of h. It needs a
// client.Consumer, whose group must not have assigned queues. Batch handlers have no steps. Warnings go to slog.Default.
func Handler(h client.Handler) client.Handler {
	var warnings attempt.Warnings
	return func(ctx context.Context, d *client.Delivery) error {
		return attempt.Handle(ctx, d, h, func(why error) error {
			return fmt.Errorf("%w: %w: %w", task.ErrCannotRun, why, client.ErrPostpone(declineFor))
		}, attempt.Options{OnWarning: warnings.For(slog.Default(), d)})
	}
}

// Declared reports whether ctx belongs to a job that may use steps.
func Declared(ctx context.Context) bool { return attempt.FromContext(ctx) != nil }

// deliveries returns the messages of the handler that got ctx, whether it has declared steps or not.
func deliveries(ctx context.Context) []*client.Delivery {
	if a := attempt.FromContext(ctx); a != nil {
		return []*client.Delivery{a.Delivery()}
	}
	return clienthook.Of[*client.Delivery](nil).OfHandler(ctx)
}

// begin waits until a step with a name may begin. Unless it returns an error, the caller must call End.
func begin(ctx context.Context, name string) (*attempt.Call, error) {
	caller := markedCaller()
	switch a := attempt.FromContext(ctx); {
	case a == nil && len(deliveries(ctx)) == 0:
		return nil, fmt.Errorf("step %q needs the context of a job: in a test, run the task with package tasktest", name)
	case a == nil:
		err := client.ErrReject(fmt.Sprintf("step %q is in a job that declares no steps: "+
			"give its task the option task.WithSteps, or wrap its handler in step.Handler", name))
		for _, d := range deliveries(ctx) {
			clienthook.Of(d).ForceOutcome(err)
		}
		return nil, err
	case a.Panicked() != nil: // a deferred call still has the function that has panicked on its stack
		return nil, a.Panicked()
	case ctx.Value(clienthook.RunningStep{}) != nil || caller == callFunctionName:
		return nil, a.Reject("step %q is inside the function of another step: call it before or after that step", name)
	case caller == callBranchName && a == a.Root:
		return nil, a.Reject("step %q is in a branch of step.Parallel, but does not use the context that the branch has received", name)
	default:
		return a.BeginCall(ctx, name, caller != handleName)
	}
}

// callFunction and callBranch mark the stack for markedCaller.
func callFunction(f func()) { f() }
func callBranch(f func())   { f() }

var (
	callFunctionName = runtime.FuncForPC(reflect.ValueOf(callFunction).Pointer()).Name()
	callBranchName   = runtime.FuncForPC(reflect.ValueOf(callBranch).Pointer()).Name()
	handleName       = runtime.FuncForPC(reflect.ValueOf(attempt.Handle).Pointer()).Name()
)

// markedCaller returns callFunctionName if this goroutine is running the function of a step. The context does not show
// that if the function uses the job's context instead of its own. Otherwise it returns handleName in the handler's
// goroutine, callBranchName in a branch of Parallel, and any other name in a goroutine that the job's code has started.
func markedCaller() string {
	for frames := callerFrames(); ; {
		if f, more := frames.Next(); f.Function == callFunctionName || f.Function == callBranchName || f.Function == handleName || !more {
			return f.Function
		}
	}
}

// callerFrames returns the stack of this goroutine, innermost frame first.
func callerFrames() *runtime.Frames {
	callers := make([]uintptr, 64)
	n := runtime.Callers(0, callers)
	for n == len(callers) {
		callers = make([]uintptr, 4*n)
		n = runtime.Callers(0, callers)
	}
	return runtime.CallersFrames(callers[:n])
}

// Run returns the value that is saved under name. If there is none, it calls f and saves its value, as durably as an ack.
// Run always returns the value as it is decoded from JSON, also the first time.
//
// While the step has retries left, an error of f ends the attempt as a suspension does, and f runs again after the step's
// back-off or client.RetryAfter. Until then, the step suspends its branch. It has task.StepRetries, or else the retries of its
// job, or else 25 tries. To react to a particular error, inspect it inside f, and return a value or a client.ErrReject.
//
// The deadline of ctx counts as a time-out of the try. A panic fails the job's attempt as usual. If the job's own code cancels
// ctx while f runs, Run returns what f returns. Any further new step then rejects the job, unless f has succeeded in the
// handler's own goroutine.
//
// Errors: a *FailedError after the last try or a client.ErrReject, which is the same in every replay. It does not wrap the
// error of f.
func Run[T any](ctx context.Context, name string, f func(context.Context) (T, error)) (T, error) {
	return run(ctx, name, f, settings{})
}

// Try is Run with the options Retries and Timeout. A value that f returns after its time-out is still saved.
func Try[T any](ctx context.Context, name string, f func(context.Context) (T, error), options ...Option) (T, error) {
	s := settingsOf(options)
	s.isTry = true
	return run(ctx, name, f, s)
}

func run[T any](ctx context.Context, name string, f func(context.Context) (T, error), s settings) (T, error) {
	var value, zero T
	if len(deliveries(ctx)) == 0 {
		value, err := f(ctx)
		if attempt.IsFailure(err) {
			return zero, failedRun(name, new(describe(err)))
		}
		return value, err
	}
	a, err := begin(ctx, name)
	if err != nil {
		return zero, err
	}
	defer a.End()
	s.retries = cmp.Or(s.retries, a.StepRetries)
	switch n, t := s.retries, reflect.TypeFor[T](); {
	case s.keepOpen:
		return zero, a.Reject("step %q cannot have KeepOpen, which is an option of Receive", name)
	case n != nil && (*n < 0 || *n > declare.MaxRetries):
		return zero, a.Reject("step %q has %d retries, but must have 0 to %d", name, *n, declare.MaxRetries)
	case taskjson.IsOpaque(t):
		return zero, a.Reject("step %q: %v has no exported fields, so its value would not be saved", name, t)
	}
	if part := taskjson.UnsavablePart(reflect.TypeFor[T]()); part != nil {
		return zero, a.Reject("step %q: JSON cannot hold a %v: read it inside the function, and return its data", name, part)
	}
	a.FollowOutput(inspectCaller)
	text, saved, err := a.BeginRun(name)
	if err == nil && !saved {
		text, err = runAndSave(ctx, a, name, f, s)
	}
	if failed, ok := err.(*attempt.RunError); ok {
		if failed.MayBePlain && !s.isTry && s.retries == nil { // the code could take another path than it did then
			return zero, a.Reject("step %.60q failed under 0.11, where the job got the function's own error: test for a step.FailedError, "+
				"call the step with step.Try, and resume the job with dlq retry", name)
		}
		return zero, a.Raise(failedRun(name, failed))
	}
	if err != nil {
		return zero, err
	}
	if err := taskjson.DecodeSaved(text, &value); err != nil {
		return zero, a.Decline(fmt.Errorf("cannot decode the saved value of step %q: %w", name, err))
	}
	return value, nil
}

func runAndSave[T any](ctx context.Context, a *attempt.Call, name string, f func(context.Context) (T, error), s settings) ([]byte, error) {
	defer a.AbandonRun(name) // also after a panic; it has no effect after Save or Fail
	var value T
	try := attempt.FailedTry{SavesFailure: true, Retries: s.retries, HadNoTime: ctx.Err() == context.DeadlineExceeded}
	wasCancelled := a.RunFunction(s.retries, func(ctx context.Context) {
		ctx, began := context.WithValue(ctx, clienthook.RunningStep{}, name), time.Now()
		call := func() { callMarked(a.Mark(), func() { value, try.Err = f(ctx) }) }
		if s.timeout > 0 {
			var release context.CancelFunc
			ctx, release = worktime.WithTimeout(ctx, s.timeout, nil)
			defer release()
			overrun.Watch(ctx, s.timeout, call, func(attrs ...any) {
				a.Warn("a step is still running after its timeout", append([]any{"step", name}, attrs...)...)
			})
		} else {
			call()
		}
		if try.Ran = time.Since(began); try.Err == nil {
			return
		}
		try.RunError = describe(try.Err)
		if deadline, _ := ctx.Deadline(); ctx.Err() == context.DeadlineExceeded && !errors.As(try.Err, new(client.ErrReject)) {
			timeout := deadline.Sub(began).Round(time.Millisecond)
			if s.timeout > 0 { // the deadline includes the waits for a budget
				timeout = min(timeout, s.timeout)
			}
			try.RunError = attempt.TimeoutError(timeout)
		}
	})
	switch err := try.Err; {
	case err != nil && wasCancelled:
		a.NoteCancelledFailure()
		return nil, err
	case attempt.IsFailure(err), errors.As(err, new(client.ErrPostpone)):
		return nil, a.Fail(name, try)
	case err != nil:
		return nil, err
	}
	text, err := taskjson.EncodeStepValue(value)
	if err != nil {
		return nil, a.Reject("cannot save the value of step %q: %v", name, err)
	}
	if text, err = a.Save(name, text, try.Ran); err != nil {
		return nil, err
	}
	return text, a.RestartIfAsked()
}

func describe(err error) attempt.RunError {
	return attempt.RunError{Type: fmt.Sprintf("%T", err), Text: fmt.Sprint(err)}
}

// Do is Run for a function without a value.
func Do(ctx context.Context, name string, f func(context.Context) error) error {
	_, err := Run(ctx, name, func(ctx context.Context) (*task.None, error) { return nil, f(ctx) })
	return err
}

// Key returns an idempotency key for a provider, as a UUID. With the context that the function of Run or Do has received,
// it identifies that step of the job. With the job's own context, it identifies the job, which need not declare steps. It
// is the same in every attempt, and also for a child that its parent sends again after a restore. The keys of steps
// and children change when an operator retries the job from a step.
//
// Outside a job and in a batch handler, Key returns a random key.
func Key(ctx context.Context) string {
	name, _ := ctx.Value(clienthook.RunningStep{}).(string)
	if a := attempt.FromContext(ctx); a != nil && name != "" {
		return a.Key(name)
	}
	if list := deliveries(ctx); len(list) == 1 {
		return attempt.Key(list[0], name)
	}
	return attempt.Key(new(client.Delivery), rand.Text())
}

// Sleep suspends the job until d has passed since the step first began. No worker needs to run meanwhile.
func Sleep(ctx context.Context, name string, d time.Duration) error {
	a, err := begin(ctx, name)
	if err != nil {
		return err
	}
	defer a.End()
	return a.Sleep(name, d)
}

// Wait returns the signal with a name, and suspends the job until there is one; see task.Job.Signal. The signal may have
// arrived before the step. timeout counts from when the step first began. With 0 there is none, and a negative one has
// already passed. Wait[task.None] accepts any value. The signal null has the wrong type, unless T can be nil or has no
// content.
//
// Errors: a *FailedError if the signal is not a T, or if the time-out has passed. The latter matches ErrTimeout.
func Wait[T any](ctx context.Context, name string, timeout time.Duration) (T, error) {
	return Receive[T](ctx, name, name, Timeout(timeout))
}

// Receive is like Wait, but returns the oldest unread signal with the name signal. Several steps can thus read the signals
// of task.Job.SignalWithKey in order. It takes the options Timeout and KeepOpen.
//
// After a time-out without KeepOpen, the broker refuses signals with that name until another step waits for one.
func Receive[T any](ctx context.Context, name, signal string, options ...Option) (T, error) {
	var value, zero T
	a, err := begin(ctx, name)
	if err != nil {
		return zero, err
	}
	defer a.End()
	s := settingsOf(options)
	if s.retries != nil {
		return zero, a.Reject("step %q cannot have Retries, which is an option of Try", name)
	}
	switch text, timedOut, err := a.Wait(name, attempt.Signal{Name: signal, Timeout: s.timeout, KeepOpen: s.keepOpen}); {
	case err != nil || isNone[T]() && !timedOut:
		return zero, err
	case timedOut:
		return zero, a.Raise(&FailedError{Step: name, TimedOut: true})
	default:
		if err := taskjson.DecodeValue(text, &value); err != nil {
			a.Misfit(name, true)
			return zero, a.Raise(&FailedError{Step: name, badSignal: err})
		}
		return value, nil
	}
}

func isNone[T any]() bool { return reflect.TypeFor[T]() == reflect.TypeFor[task.None]() }
