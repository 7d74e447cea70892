package step_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

type branches = map[string]func(context.Context) (string, error)

// parallel returns the values of the branches as text.
func parallel(ctx context.Context, all branches) (string, error) {
	values, err := step.Parallel(ctx, all)
	return fmt.Sprint(values), err
}

func TestAllBranchesEndBeforeTheJobCompensates(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			booked, err := parallel(ctx, branches{
				"flight": func(ctx context.Context) (string, error) { return declined(ctx, "flight") },
				"car":    func(ctx context.Context) (string, error) { return step.Run(ctx, "car", w.failing("car", 9)) },
				"hotel": func(ctx context.Context) (string, error) {
					time.Sleep(300 * time.Millisecond)
					return "room 7", cmp.Or(w.slow(ctx, "room", "room"), step.Sleep(ctx, "pause", nap), w.slow(ctx, "breakfast", "breakfast"))
				},
			})
			if failure(err) == nil {
				return "", err
			}
			w.count(fmt.Sprint(booked, " ", err, "; ", failure(err).Branches["flight"]))
			return "undone", cmp.Or(errorOf(w.run(ctx, "undo")), step.Sleep(ctx, "nap", nap))
		}), "undone")
		w.wantCount(`map[hotel:room 7] 2 branches have failed: branch "car": step "car" has failed: car has failed; step "flight" has failed: declined`, 2)
		w.wantCount("room", 1)
		w.wantCount("breakfast", 1)
	})
}

func TestABranchGoesOnWhileAnotherWaitsForWhatItRequests(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			return parallel(ctx, branches{
				"answer": func(ctx context.Context) (string, error) { return step.Wait[string](ctx, "approved", 0) },
				"ask": func(ctx context.Context) (string, error) {
					time.Sleep(time.Millisecond)
					if _, err := w.failing("outside steps", 1)(ctx); err != nil {
						return "", err
					}
					w.run(ctx, "prepare")
					return step.Run(ctx, "request", w.failing("request", 1))
				},
			})
		})
		w.settle()
		w.wantCount("request", 2)
		w.wantState(job.ID, "suspended")
		w.must(job.Signal(w.ctx, "approved", "ann"))
		w.wantResult(job, "map[answer:ann ask:request]")
	})
}

func TestAShutdownOverridesTheSuspensionOfAnotherBranch(t *testing.T) {
	onBroker(t, func(w *world) {
		w.start(func(ctx context.Context) (string, error) {
			return parallel(ctx, branches{
				"answer": func(ctx context.Context) (string, error) { return step.Wait[string](ctx, "approved", 0) },
				"ask": func(ctx context.Context) (string, error) {
					return "", cmp.Or(w.slow(ctx, "prepare", "prepare"), w.slow(ctx, "request", "request"))
				},
			})
		})
		time.Sleep(500 * time.Millisecond)
		w.stopWorker()
		w.wantCount("request", 0)
		w.deploy(w.mux)
		time.Sleep(nap)
		w.wantCount("request", 1)
	})
}

func TestTheRetryOfOneBranchGivesAnotherNoExtraTries(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantDead(w.start(func(ctx context.Context) (string, error) {
			return parallel(ctx, branches{
				"patient": func(ctx context.Context) (string, error) {
					return step.Try(ctx, "patient", w.failing("patient", 3), step.Retries(5))
				},
				"usual": func(ctx context.Context) (string, error) {
					time.Sleep(time.Millisecond)
					return step.Run(ctx, "usual", w.failing("usual", 9))
				},
			})
		}), `branch "usual"`)
		w.wantCount("usual", 2)
	})
}

func TestBranchesCanAwaitChildrenTogether(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			all := map[int]func(context.Context) (int, error){}
			for n := range 3 {
				all[n] = func(ctx context.Context) (int, error) { return step.Call(ctx, fmt.Sprint("call ", n), child, args{n}) }
			}
			squares, err := step.Parallel(ctx, all)
			return fmt.Sprint(squares), err
		}), "map[0:0 1:1 2:4]")
		w.wantCount("child", 3)
	})
}

func TestOneRetryOfTheDeadJobRepeatsEveryFailedBranch(t *testing.T) {
	onBroker(t, func(w *world) {
		job := w.startTask(func(ctx context.Context) (string, error) {
			return parallel(ctx, branches{
				"a": func(ctx context.Context) (string, error) { return step.Run(ctx, "a", w.failing("a", 1)) },
				"b": func(ctx context.Context) (string, error) { return step.Run(ctx, "b", w.failing("b", 1)) },
				"later": func(ctx context.Context) (string, error) {
					return "c", cmp.Or(w.slow(ctx, "1", "c"), w.slow(ctx, "2", "c"))
				},
			})
		}, task.StepRetries(0))
		w.wantDead(job, "a has failed; resume the job with dlq retry")
		w.retry(job)
		w.wantResult(job, "map[a:a b:b later:c]")
		w.wantCount("c", 2)
	})
}

func TestMistakesInBranchesRejectTheJob(t *testing.T) {
	for reason, second := range map[string]func(job, branch context.Context) error{
		`"first" is used twice`:    func(_, branch context.Context) error { return step.Sleep(branch, "first", nap) },
		"does not use the context": func(job, _ context.Context) error { return step.Sleep(job, "second", nap) },
	} {
		inBothWorlds(t, func(w *world) {
			w.wantDead(w.start(func(job context.Context) (string, error) {
				return parallel(job, branches{
					"first":  func(ctx context.Context) (string, error) { return "", step.Sleep(ctx, "first", nap) },
					"second": func(ctx context.Context) (string, error) { time.Sleep(time.Second); return "", second(job, ctx) },
				})
			}), reason)
		})
	}
}

func TestAnErrorOrPanicOfABranchIsNoFailureToCompensateFor(t *testing.T) {
	errBug := errors.New("the bug")
	for _, bug := range []func(context.Context) (string, error){
		func(context.Context) (string, error) { return "", errBug },
		func(context.Context) (string, error) { panic(errBug) },
	} {
		r := clienttest.Run(t, step.Handler(func(ctx context.Context, _ *client.Delivery) error {
			return errorOf(parallel(ctx, branches{
				"a": func(ctx context.Context) (string, error) { return declined(ctx, "a") },
				"b": bug,
				"c": func(ctx context.Context) (string, error) { return "", step.Sleep(ctx, "nap", nap) },
			}))
		}), &client.Message{})
		if r.Outcome != client.OutcomeFailed || !strings.Contains(r.Reason, `branch "b": the bug`) {
			t.Errorf("the job is %s: %v", r.Outcome, r.Err)
		}
	}
}
