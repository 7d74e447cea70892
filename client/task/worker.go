package task

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/overrun"
	"github.com/leasemq/leasemq/client/internal/taskjson"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/worktime"
	"github.com/leasemq/leasemq/internal/work/attempt"
)

// ErrCannotRun is matched by the error that middleware sees if the Mux does not know a job's task, or cannot decode its
// arguments or its saved steps.
var ErrCannotRun = errors.New("this worker cannot run the job")

const (
	warnEvery      = time.Minute
	maxWarnedNames = 1000 // senders choose the names, so their number needs a limit
)

// The advice in the log for a job that a worker cannot run.
const (
	hintUnknownTask = "start a worker that has the task, or cancel the job"
	hintSteps       = "deploy a version of the task that can continue the job, or cancel the job"
	hintArguments   = "the sender's arguments do not fit the task; correct the sender, and cancel the job"
)

// worker is the innermost handler of a Mux.
type worker struct {
	routes map[string]*route
	log    *slog.Logger

	stepWarnings attempt.Warnings

	mu          sync.Mutex
	warned      map[string]bool // the names that were logged since warnedSince
	warnedSince time.Time
}

func (w *worker) handle(ctx context.Context, d *client.Delivery) error {
	body, err := d.Body()
	if err != nil {
		return err
	}
	r := w.routes[d.Tag()]
	if r == nil {
		delay, _ := clienthook.DeclinedDelay(int(d.Attempt)) // the job waits for its worker, however long that takes
		return w.postpone(d, fmt.Errorf("unknown task %q", d.Tag()), hintUnknownTask, delay)
	}
	if d.HasSteps && !r.hasSteps {
		return w.decline(d, r.wrap(attempt.ErrUndeclared), hintSteps)
	}
	return r.call(ctx, d, body, w)
}

func (w *worker) handleWithSteps(ctx context.Context, d *client.Delivery, h client.Handler, stepRetries *int) error {
	decline := func(why error) error { return w.decline(d, fmt.Errorf("task %q: %w", d.Tag(), why), hintSteps) }
	err := attempt.Handle(ctx, d, h, decline, attempt.Options{OnWarning: w.stepWarnings.For(w.log, d), StepRetries: stepRetries})
	if !clienthook.Of(d).StepSupport().Admitted && w.shouldWarn(d.Tag()) {
		w.log.Warn("postponed a job that needs steps", "topic", d.Topic, "task", d.Tag(), "id", d.ID, "error", err)
	}
	return err
}

// callWithTimeout calls f with a context that ends after timeout, unless that is 0, and logs if f ignores the end.
func (w *worker) callWithTimeout(ctx context.Context, d *client.Delivery, timeout time.Duration, f func(context.Context)) {
	if timeout <= 0 {
		f(ctx)
		return
	}
	ctx, cancel := worktime.WithTimeout(ctx, timeout, nil)
	defer cancel()
	topic, name, id := d.Topic, d.Tag(), d.ID // d may be reused while the warning is written
	overrun.Watch(ctx, timeout, func() { f(ctx) }, func(attrs ...any) {
		if w.shouldWarn("timeout of " + name) {
			w.log.With("topic", topic, "task", name, "id", id).Warn("a task is still running after its timeout", attrs...)
		}
	})
}

// decline returns the error for a job that this worker cannot run, but that a newer worker perhaps can.
func (w *worker) decline(d *client.Delivery, why error, hint string) error {
	delay, ok := attempt.PostponeDeclined(d)
	if !ok {
		return &declined{why, []error{ErrCannotRun}}
	}
	return w.postpone(d, why, hint, delay)
}

func (w *worker) postpone(d *client.Delivery, why error, hint string, delay time.Duration) error {
	if w.shouldWarn(d.Tag()) {
		w.log.Warn("postponed a job that this worker cannot run", "topic", d.Topic, "id", d.ID, "error", why,
			"hint", "this is normal during a deployment; otherwise, "+hint)
	}
	return &declined{why, []error{ErrCannotRun, client.ErrPostpone(delay)}}
}

// declined has the text of one error, and matches others.
type declined struct {
	error
	matches []error
}

func (e *declined) Unwrap() []error { return e.matches }

// shouldWarn reports true once per name in each period of warnEvery.
func (w *worker) shouldWarn(name string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.warnedSince) >= warnEvery {
		w.warned, w.warnedSince = map[string]bool{}, time.Now()
	}
	if w.warned[name] || len(w.warned) == maxWarnedNames {
		return false
	}
	w.warned[name] = true
	return true
}

// storeResult attaches a result, or the reason why it cannot be stored, to the ack of d.
func storeResult[R any](w *worker, d *client.Delivery, result R) {
	encode := taskjson.EncodeResult[R]
	if taskjson.HasWriteOnlyPart(reflect.TypeFor[R]()) { // a waiter in Go checks it instead
		encode = func(result R) ([]byte, error) { return taskjson.Encode(&result, "result") }
	}
	text, err := encode(result)
	if err != nil {
		clienthook.Of(d).DiscardResult("cannot encode the result: " + err.Error())
	} else {
		err = d.SetResult(text)
	}
	if err != nil {
		w.log.Warn("discarded the result of a task", "task", d.Tag(), "id", d.ID, "error", err)
	}
}
