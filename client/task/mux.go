package task

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/internal/taskinfo"
	"github.com/leasemq/leasemq/client/internal/taskjson"
	"github.com/leasemq/leasemq/internal/system/errtree"
	"github.com/leasemq/leasemq/internal/work/declare"
)

// Mux holds the functions of a worker, and calls the right one for each job. The zero value is ready to use. Add all
// functions and middleware before the Mux runs. It is then safe for concurrent use.
type Mux struct {
	muxInfo
	routes     map[string]*route // by the task's name
	middleware []func(client.Handler) client.Handler
}

type muxInfo = taskinfo.Mux

// route is a task and its function.
type route struct {
	*declaration
	call func(ctx context.Context, d *client.Delivery, body []byte, w *worker) error
}

// Handle makes f the function of a task without a result. It panics if mux already has a task with that name.
// It logs a warning to slog.Default if A has a field of an interface type with methods, which JSON cannot fill.
func Handle[A any](mux *Mux, t *Task[A, None], f func(context.Context, A) error) {
	var withResult func(context.Context, A) (None, error)
	if f != nil {
		withResult = func(ctx context.Context, args A) (None, error) { return None{}, f(ctx, args) }
	}
	HandleWithResult(mux, t, withResult)
}

// HandleWithResult is like Handle, for a task with a result. The result is stored if f returns nil or
// client.ErrDuplicate. If the result does not survive its encoding, or has more than client.MaxResultBytes, the job is done all the
// same, and Job.Wait returns client.ErrResultLost with the reason.
func HandleWithResult[A, R any](mux *Mux, t *Task[A, R], f func(context.Context, A) (R, error)) {
	switch {
	case f == nil:
		panic(t.wrap(errors.New("the function is nil")))
	case mux.routes[t.name] != nil:
		panic(t.wrap(errors.New("the Mux already has a task with this name")))
	case mux.routes == nil:
		mux.routes = map[string]*route{}
	}
	t.warnIfUndecodable("arguments", reflect.TypeFor[A]())
	t.warnIfUndecodable("result", reflect.TypeFor[R]())
	taskinfo.NoteTask(&mux.muxInfo, t.topic, t.retries)
	taskinfo.NoteKeyRule(&mux.muxInfo, t.topic, declare.KeyRule{Task: t.name, For: t.uniqueFor, Until: t.uniqueUntil})
	hasResult := !isNone[R]()
	mux.routes[t.name] = &route{&t.declaration, func(ctx context.Context, d *client.Delivery, body []byte, w *worker) error {
		var args A
		if err := taskjson.DecodeArguments(body, &args); err != nil {
			err = t.wrap(fmt.Errorf("cannot decode the arguments: %w", err))
			if !taskjson.IsEmptyOrObject(body) { // no version of the task can run the job
				return &declined{err, []error{ErrCannotRun, client.ErrReject(err.Error())}}
			}
			return w.decline(d, err, hintArguments)
		}
		var result R
		var err error
		w.callWithTimeout(ctx, d, t.timeout, func(ctx context.Context) {
			result, err = f(context.WithValue(ctx, deliveryKey{}, d), args)
		})
		if hasResult && (err == nil || errtree.IsOnly(err, client.ErrDuplicate)) {
			storeResult(w, d, result)
		}
		return err
	}}
}

// warnIfUndecodable does not refuse the type, because a job whose field is nil does work.
func (t *declaration) warnIfUndecodable(what string, of reflect.Type) {
	if path, found := taskjson.UndecodableField(of, what, map[reflect.Type]bool{}); found != nil {
		slog.Warn("a task has a field of an interface type, which cannot be decoded unless it is nil",
			"task", t.name, "field", path, "type", found.String(),
			"hint", "use a concrete type, or give the enclosing type an UnmarshalJSON method")
	}
}

type deliveryKey struct{}

// Delivery returns the delivery of the job whose function got ctx, for its id, attempt, fencing token, progress,
// checkpoint, output and bookings. For any other context it returns an empty delivery whose methods work, so the
// function can also be called directly.
func Delivery(ctx context.Context) *client.Delivery {
	if d, ok := ctx.Value(deliveryKey{}).(*client.Delivery); ok {
		return d
	}
	return &client.Delivery{Attempt: 1}
}

// Use adds middleware, which surrounds every job of the Mux. The first that is added is the outermost. In middleware, the
// task's name is the delivery's Tag.
//
// Middleware also surrounds the jobs that this worker cannot run. It must return an error that matches ErrCannotRun
// unchanged, or wrapped with %w. Otherwise such a job is not postponed for a newer worker.
func (mux *Mux) Use(middleware ...func(next client.Handler) client.Handler) {
	mux.middleware = append(mux.middleware, middleware...)
}

// Handler returns a handler that runs the middleware and the tasks, for clienttest or for a client.Consumer that the
// program sets up itself. It logs to slog.Default. Most programs call Work instead.
func (mux *Mux) Handler() client.Handler { return mux.handler(slog.Default()) }

func (mux *Mux) handler(log *slog.Logger) client.Handler {
	w := &worker{routes: mux.routes, log: log}
	h := w.handle
	for _, wrap := range slices.Backward(mux.middleware) {
		h = wrap(h)
	}
	return func(ctx context.Context, d *client.Delivery) error {
		// The limit is set before the middleware runs, because an error of the middleware is a failure too.
		r := w.routes[d.Tag()]
		if r != nil && r.retries != nil {
			d.LimitRetries(*r.retries)
		}
		if r != nil && r.hasSteps { // outside the middleware, which must not be able to change a suspension
			return w.handleWithSteps(ctx, d, h, r.stepRetries)
		}
		return h(ctx, d)
	}
}
