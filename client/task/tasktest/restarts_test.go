package tasktest_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/leasemq/client"
	steps "github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/client/task/tasktest"
)

// runWithSteps runs one job that has no retries outside its steps, and returns its result.
func runWithSteps(t *testing.T, noRestarts bool, f func(context.Context) (int, error)) (int, *tasktest.Queue) {
	t.Helper()
	var mux task.Mux
	parent := task.NewWithResult[number, int]("parent", task.WithSteps(), task.Retries(0), task.StepRetries(1))
	task.HandleWithResult(&mux, parent, func(ctx context.Context, _ number) (int, error) { return f(ctx) })
	q := tasktest.New(t, &mux)
	q.NoRestarts = noRestarts
	result, err := send(t, q, parent, 0).Wait(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return result, q
}

func TestAVariableThatAStepAssignsIsLost(t *testing.T) {
	for noRestarts, want := range map[bool]int{false: 0, true: 1200} {
		billed, _ := runWithSteps(t, noRestarts, func(ctx context.Context) (int, error) {
			var tokens int
			if err := steps.Do(ctx, "ask", func(context.Context) error { tokens = 1200; return nil }); err != nil {
				return 0, err
			}
			return steps.Run(ctx, "bill", func(context.Context) (int, error) { return tokens, nil })
		})
		if billed != want {
			t.Errorf("with NoRestarts=%v, the job has billed %d tokens, want %d", noRestarts, billed, want)
		}
	}
}

func TestOnlyTheFirstHundredValuesRestartAJob(t *testing.T) {
	var calls, starts int
	runWithSteps(t, false, func(ctx context.Context) (int, error) {
		starts++
		for n := range 120 { // a restart holds even though the job drops its error
			_ = steps.Do(ctx, fmt.Sprint(n), func(context.Context) error { calls++; return nil })
		}
		return 0, nil
	})
	if calls != 120 || starts != 101 {
		t.Errorf("%d functions have run in %d starts, want 120 in 101", calls, starts)
	}
}

func TestARestartChangesNothingForACorrectJob(t *testing.T) {
	observe := func(noRestarts bool) (seen []string) {
		failuresLeft := map[string]int{"flaky": 1, "broken": 2}
		result, q := runWithSteps(t, noRestarts, func(ctx context.Context) (sum int, err error) {
			d := task.Delivery(ctx)
			_ = d.Emit([]byte("<"))
			for _, name := range []string{"first", "flaky", "broken", "last"} {
				n, err := steps.Run(ctx, name, func(context.Context) (int, error) {
					seen = append(seen, fmt.Sprint(name, " runs in attempt ", d.Attempt))
					d.Progress(name)
					_ = d.Emit([]byte(name))
					if failuresLeft[name]--; failuresLeft[name] >= 0 {
						return 0, errors.New("it has failed")
					}
					return len(name), nil
				})
				if err != nil && !errors.As(err, new(*steps.FailedError)) {
					return 0, err
				}
				if _, err := steps.Send(ctx, "child of "+name, square, number{n}); err != nil {
					return 0, err
				}
				sum += n
			}
			return sum, d.Emit([]byte(">"))
		})
		for _, r := range q.Jobs()[0].Attempts {
			seen = append(seen, fmt.Sprintf("%v: reason %q, progress %q, output %q", r.Outcome, r.Reason, r.Progress, r.Output))
		}
		return append(seen, fmt.Sprint("result ", result, ", children ", tasktest.Sent(q, square)))
	}
	if got, want := observe(false), observe(true); !slices.Equal(got, want) {
		t.Errorf("with restarts, the test sees\n%q\nand without them\n%q", got, want)
	}
}

type branches = map[string]func(context.Context) (int, error)

func TestFunctionsThatWaitForEachOtherRunOnce(t *testing.T) {
	joins := map[string]func(context.Context, branches) error{
		"Parallel": func(ctx context.Context, all branches) error {
			_, err := steps.Parallel(ctx, all)
			return err
		},
		"errgroup": func(ctx context.Context, all branches) error {
			g, ctx := errgroup.WithContext(ctx)
			for _, branch := range all {
				g.Go(func() error { _, err := branch(ctx); return err })
			}
			return g.Wait()
		},
	}
	for name, join := range joins {
		var mu sync.Mutex
		calls, hasBegun, mayEnd := map[string]int{}, make(chan struct{}), make(chan struct{})
		count := func(event string) {
			mu.Lock()
			defer mu.Unlock()
			calls[event]++
		}
		// The only function of the slow branch ends after the last one of the fast branch has begun.
		actions := map[string]func(){
			"first": func() { <-hasBegun }, "last": func() { close(mayEnd) }, "slow": func() { close(hasBegun); <-mayEnd },
		}
		branch := func(names ...string) func(context.Context) (int, error) {
			return func(ctx context.Context) (_ int, err error) {
				for _, name := range names {
					if err = steps.Do(ctx, name, func(context.Context) error { count(name); actions[name](); return nil }); err != nil {
						break
					}
				}
				return 0, err
			}
		}
		_, q := runWithSteps(t, false, func(ctx context.Context) (int, error) {
			count("start")
			return 0, join(ctx, branches{"fast": branch("first", "last"), "slow": branch("slow")})
		})
		attempts := q.Jobs()[0].Attempts
		if want := map[string]int{"first": 1, "last": 1, "slow": 1, "start": 2}; !maps.Equal(calls, want) {
			t.Errorf("%s: the calls are %v, want %v", name, calls, want)
		}
		if len(attempts) != 1 || attempts[0].Outcome != client.OutcomeAcked {
			t.Errorf("%s: the attempts are %+v", name, attempts)
		}
	}
}
