package task_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
)

var errBusy = errors.New("busy")

type outcomeCase struct {
	name         string
	options      []task.Option
	otherRetries int   // of another task of the topic
	middleware   error // is returned instead of running the task
	run          func(context.Context, *client.Delivery) (any, error)

	attempts, failures int    // what the last attempt sees
	end                string // see describeEnd
	output             string // of the last attempt
}

func always(result any, err error) func(context.Context, *client.Delivery) (any, error) {
	return func(context.Context, *client.Delivery) (any, error) { return result, err }
}

// afterErrors returns each error once, and then the result "ok".
func afterErrors(errs ...error) func(context.Context, *client.Delivery) (any, error) {
	return func(_ context.Context, d *client.Delivery) (any, error) {
		if d.Attempt <= len(errs) {
			return "too early", errs[d.Attempt-1]
		}
		return "ok", nil
	}
}

func retries(n int) []task.Option { return []task.Option{task.Retries(n)} }

var outcomeCases = []outcomeCase{
	{name: "result", run: always(map[string]int{"n": 7}, nil), attempts: 1, end: "result map[n:7]"},
	{name: "nil result", run: always(nil, nil), attempts: 1, end: "result <nil>"},
	{name: "duplicate", run: always("ok", client.ErrDuplicate), attempts: 1, end: "result ok"},
	{name: "duplicate beside an error", run: afterErrors(errors.Join(client.ErrDuplicate, errBusy)), attempts: 2, failures: 1, end: "result ok"},
	{name: "delayed", options: []task.Option{task.Delay(time.Minute)}, run: afterErrors(), attempts: 1, end: "result ok"},
	{name: "two failures", run: afterErrors(errBusy, errBusy), attempts: 3, failures: 2, end: "result ok"},
	{name: "success at the last retry", options: retries(1), run: afterErrors(errBusy), attempts: 2, failures: 1, end: "result ok"},
	{name: "no retries", options: retries(0), run: always(nil, errBusy), attempts: 1, end: "dead: busy"},
	{name: "two retries", options: retries(2), run: always(nil, errBusy), attempts: 3, failures: 2, end: "dead: busy"},
	{name: "default limit", run: always(nil, errBusy), attempts: 25, failures: 24, end: "dead: busy"},
	{name: "above the default limit", options: retries(30), run: always(nil, errBusy), attempts: 31, failures: 30, end: "dead: busy"},
	{name: "most retries", options: retries(253), run: always(nil, errBusy), attempts: 254, failures: 253, end: "dead: busy"},
	{name: "limit raised by another task", otherRetries: 27, run: always(nil, errBusy), attempts: 28, failures: 27, end: "dead: busy"},
	{
		name: "RetryAfter is counted", options: retries(1), run: always(nil, client.RetryAfter(errBusy, time.Second)),
		attempts: 2, failures: 1, end: "dead: busy",
	},
	{
		name: "RetryAfter meets the default limit", run: always(nil, client.RetryAfter(errBusy, time.Second)),
		attempts: 25, failures: 24, end: "dead: busy",
	},
	{
		name: "ErrPostpone is not counted", options: retries(0),
		run:      afterErrors(slices.Repeat([]error{client.ErrPostpone(time.Second)}, 30)...),
		attempts: 31, end: "result ok",
	},
	{
		name: "rejection", options: retries(5), run: always(nil, fmt.Errorf("hook 7: %w", client.ErrReject("gone"))),
		attempts: 1, end: "dead: hook 7: gone",
	},
	{
		name: "long error", options: retries(0), run: always(nil, errors.New(strings.Repeat("ä", 200))),
		attempts: 1, end: "dead: " + strings.Repeat("ä", 127),
	},
	{
		name: "panic", options: retries(1), run: func(context.Context, *client.Delivery) (any, error) { panic("bug") },
		attempts: 2, failures: 1, end: "dead: panic: bug [at outcomes_test.go]",
	},
	{name: "error of middleware", options: retries(1), middleware: errBusy, attempts: 2, failures: 1, end: "dead: busy"},
	{
		name: "timeout", options: []task.Option{task.Retries(1), task.Timeout(time.Second)},
		run: func(ctx context.Context, _ *client.Delivery) (any, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		},
		attempts: 2, failures: 1, end: "dead: context deadline exceeded",
	},
	{
		name: "result that cannot be encoded", run: always(math.Inf(1), nil),
		attempts: 1, end: "lost: cannot encode the result: json: unsupported value: +Inf",
	},
	{
		name: "result that is too large", run: always(strings.Repeat("x", client.MaxResultBytes-1), nil),
		attempts: 1, end: "lost: the result has 262145 bytes, but the limit is 262144: store it elsewhere and return its name",
	},
	{
		name: "checkpoints and output",
		run: func(ctx context.Context, d *client.Delivery) (any, error) {
			switch err := d.Emit(fmt.Append(nil, "attempt ", d.Attempt)); {
			case err != nil:
				return nil, err
			case d.Attempt == 1:
				return nil, errors.Join(d.SaveCheckpoint(ctx, []byte("half")), errBusy)
			case d.Attempt == 2:
				return nil, errBusy
			}
			return string(d.Checkpoint), nil
		},
		attempts: 3, failures: 2, end: "result half", output: "attempt 3",
	},
	{
		name: "checkpoint that is too large",
		run: func(ctx context.Context, d *client.Delivery) (any, error) {
			return errors.Is(d.SaveCheckpoint(ctx, make([]byte, 1<<20)), client.ErrTooLarge), nil
		},
		attempts: 1, end: "result true",
	},
	{
		name: "history",
		run: func(ctx context.Context, d *client.Delivery) (any, error) {
			if _, err := afterErrors(errBusy, client.ErrPostpone(time.Second), errors.New("down"))(ctx, d); err != nil {
				return nil, err
			}
			history, err := d.Attempts(ctx)
			list := []string{d.Group(), d.Topic, d.Tag()}
			for _, a := range history {
				list = append(list, fmt.Sprint(a.Number, " ", a.End, " ", a.Error))
			}
			return strings.Join(list, ", "), err
		},
		attempts: 4, failures: 2, end: "result tasks, tasks, subject, 3 failed down, 1 failed busy",
	},
}

func TestOutcomesAreTheSameInTasktestAndOnABroker(t *testing.T) {
	for _, c := range outcomeCases {
		t.Run(c.name+"/tasktest", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var mux task.Mux
				q := tasktest.New(t, &mux)
				q.AllowFailures = true
				c.verify(t, &mux, q, func() {}, func(client.JobRef) []byte {
					attempts := q.Jobs()[0].Attempts
					return attempts[len(attempts)-1].Output
				})
			})
		})
		t.Run(c.name+"/broker", func(t *testing.T) {
			withBroker(t, func(t *testing.T, b *testBroker) {
				var mux task.Mux
				start := func() {
					b.startWorker(&mux)
					b.shortenBackOff(task.DefaultTopic)
				}
				c.verify(t, &mux, b.producer, start, func(ref client.JobRef) []byte {
					view, err := b.client.InspectJob(t.Context(), ref)
					check(t, err)
					return view.Output
				})
			})
		})
	}
}

func (c *outcomeCase) verify(t *testing.T, mux *task.Mux, s task.Sender, start func(), output func(client.JobRef) []byte) {
	subject := task.NewWithResult[task.None, any]("subject", c.options...)
	task.HandleWithResult(mux, subject, func(ctx context.Context, _ task.None) (any, error) {
		return c.run(ctx, task.Delivery(ctx))
	})
	task.Handle(mux, task.New[task.None]("other", task.Retries(c.otherRetries)), doNothing)
	var attempts, failures int
	mux.Use(func(next client.Handler) client.Handler {
		return func(ctx context.Context, d *client.Delivery) error {
			if attempts++; d.Attempt != attempts {
				t.Errorf("attempt %d has the number %d", attempts, d.Attempt)
			}
			if failures = d.Failures; c.middleware != nil {
				return c.middleware
			}
			return next(ctx, d)
		}
	})
	start()

	job := send(t, s, subject, task.None{})
	if end := describeEnd(job.Wait(t.Context())); end != c.end {
		t.Errorf("the job ended with %q, want %q", end, c.end)
	}
	if attempts != c.attempts || failures != c.failures {
		t.Errorf("attempt %d was the last, after %d failures; want %d and %d", attempts, failures, c.attempts, c.failures)
	}
	if got := string(output(job.Ref())); got != c.output {
		t.Errorf("the output is %q, want %q", got, c.output)
	}
}

func doNothing(context.Context, task.None) error { return nil }

var lineNumber = regexp.MustCompile(`\.go:\d+`)

func describeEnd(result any, err error) string {
	if ended, ok := errors.AsType[*task.JobError](err); ok {
		return fmt.Sprint(ended.Ending, ": ", lineNumber.ReplaceAllString(ended.Reason, ".go"))
	}
	if errors.Is(err, client.ErrResultLost) {
		_, reason, _ := strings.Cut(err.Error(), client.ErrResultLost.Error())
		return "lost" + reason
	}
	if err != nil {
		return "error: " + err.Error()
	}
	return fmt.Sprint("result ", result)
}
