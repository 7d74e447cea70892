package step_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

// busy is a function that asks for a retry after a delay, until it has been called n times.
func (w *world) busy(event string, n int, delay time.Duration) func(context.Context) (string, error) {
	return func(context.Context) (string, error) {
		if w.count(event) <= n {
			return "", client.RetryAfter(errors.New(event+" is busy"), delay)
		}
		return event, nil
	}
}

func runBranch(name string, f func(context.Context) (string, error)) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) { return step.Run(ctx, name, f) }
}

func waitBranch(name string) func(context.Context) (string, error) {
	return func(ctx context.Context) (string, error) { return step.Wait[string](ctx, name, 0) }
}

func (w *world) retryingJobs() (jobs []client.RetryingJob) {
	for job, err := range w.client.RetryingJobs(w.ctx, "tasks", client.RetryQuery{}) {
		w.must(err)
		jobs = append(jobs, *job)
	}
	return jobs
}

func TestAStepIsNotTriedBeforeItsTimeWhileItsSiblingFails(t *testing.T) {
	onBroker(t, func(w *world) {
		began := time.Now()
		var calls []time.Duration
		job := w.startTask(func(ctx context.Context) (string, error) {
			return parallel(ctx, branches{
				"provider": runBranch("provider", func(ctx context.Context) (string, error) {
					calls = append(calls, time.Since(began).Truncate(time.Second))
					return w.busy("provider", 2, 8*time.Second)(ctx)
				}),
				"flaky": runBranch("flaky", w.failing("flaky", 2)),
			})
		}, task.WithSteps(), task.Retries(2))
		w.settle()
		w.wantCount("flaky", 3)
		w.wantResult(job, "map[flaky:flaky provider:provider]")
		if want := []time.Duration{0, 8 * time.Second, 16 * time.Second}; !slices.Equal(calls, want) {
			w.Errorf("the provider was called at %v, want %v", calls, want)
		}
	})
}

func TestTheProgressOfASiblingGivesAStepNoExtraTries(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantDead(w.startTask(func(ctx context.Context) (string, error) {
			return parallel(ctx, branches{
				"broken": runBranch("broken", w.failing("broken", 99)),
				"steady": func(ctx context.Context) (_ string, err error) {
					for i := 0; i < 6 && err == nil; i++ {
						_, err = step.Run(ctx, fmt.Sprint("steady ", i), w.failing(fmt.Sprint("steady ", i), 1))
					}
					return "", err
				},
			})
		}, task.WithSteps(), task.Retries(2)), "broken has failed")
		w.wantCount("broken", 3)
	})
}

func TestAJobAndItsStepsDoNotUseUpEachOthersTries(t *testing.T) {
	// In each attempt, o fails outside steps, and s in the step.
	for failures, isDead := range map[string]bool{"ooss": false, "ssoo": false, "osos": false, "sosoo": true, "oosss": true} {
		inBothWorlds(t, func(w *world) {
			job := w.startTask(func(ctx context.Context) (string, error) {
				now := (failures + " ")[w.count("attempt")-1]
				if now == 'o' {
					return "", errors.New("a failure outside")
				}
				return step.Run(ctx, "charge", func(context.Context) (string, error) {
					if now == 's' {
						return "", errors.New("a failure inside")
					}
					return "charged", nil
				})
			}, task.WithSteps(), task.Retries(2))
			if isDead {
				w.wantDead(job, "a failure")
				w.wantCount("attempt", len(failures))
			} else {
				w.wantResult(job, "charged")
			}
		})
	}
}

func TestTheGroupsLimitAppliesToEachStepAlone(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		const almostTheLimit = 24
		w.wantResult(w.startTask(func(ctx context.Context) (string, error) {
			if w.count("attempt") <= 3 {
				return "", errors.New("a failure outside")
			}
			return step.Run(ctx, "charge", w.failing("charge", almostTheLimit))
		}, task.WithSteps()), "charge")
	})
}

func TestAStepThatAwaitsItsRetryStaysRetryingWhileOtherBranchesResume(t *testing.T) {
	onBroker(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			return parallel(ctx, branches{
				"provider": runBranch("provider", w.busy("provider", 1, time.Hour)),
				"approval": func(ctx context.Context) (string, error) {
					if _, err := step.Wait[string](ctx, "approved", 0); err != nil {
						return "", err
					}
					return "", errorOf(w.run(ctx, "notify"))
				},
			})
		})
		w.settle()
		w.must(job.Signal(w.ctx, "approved", "ann"))
		w.settle()
		w.wantCount("notify", 1)
		w.wantCount("provider", 1)
		w.wantState(job.ID, "retrying")
		if jobs := w.retryingJobs(); len(jobs) != 1 || jobs[0].Attempts != 1 || jobs[0].Error == "" {
			w.Errorf("the retrying jobs are %+v, want one with one attempt and its error", jobs)
		}
		steps, err := job.Steps(w.ctx)
		w.must(err)
		failed := steps[slices.IndexFunc(steps, func(s client.Step) bool { return s.Name == "provider" })]
		if failed.State != client.StepFailed || failed.Failures != 1 || failed.Left.Round(time.Minute) != time.Hour {
			w.Errorf("the step is %+v, want one failure and an hour left", failed)
		}

		w.must(errorOf(w.client.RetryNow(w.ctx, "tasks", client.RetryQuery{}, client.BulkOptions{})))
		w.settle()
		w.wantCount("provider", 2)
		w.wantState(job.ID, "done")
	})
}

func TestTheRetryOfADeadJobResetsTheTriesOfItsSteps(t *testing.T) {
	onBroker(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			if w.count("attempt") == 2 {
				return "", client.ErrReject("a bug")
			}
			return step.Run(ctx, "charge", w.failing("charge", 2))
		})
		w.wantDead(job, "a bug")
		w.retry(job)
		w.wantResult(job, "charge")
	})
}

func TestTwoBranchesCanPollAtTheSameTime(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		tool := func(name string, polls int) func(context.Context) (string, error) {
			return func(ctx context.Context) (string, error) {
				_, err := w.run(ctx, "submit "+name)
				for i := 0; i < polls && err == nil; i++ {
					err = step.Sleep(ctx, fmt.Sprint(name, " ", i), nap/time.Duration(polls))
				}
				return name, err
			}
		}
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			return parallel(ctx, branches{"a": tool("a", 2), "b": tool("b", 5)})
		}), "map[a:a b:b]")
		w.wantCount("submit a", 1)
		w.wantCount("submit b", 1)
	})
}

func TestAJobResumesForAnyOfItsWaits(t *testing.T) {
	names := []string{"a", "b", "c", "d", "e"}
	inBothWorlds(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			all := branches{}
			for _, name := range names {
				all[name] = func(ctx context.Context) (string, error) {
					if _, err := waitBranch(name)(ctx); err != nil {
						return "", err
					}
					return "", errorOf(w.run(ctx, "after "+name))
				}
			}
			return "", errorOf(parallel(ctx, all))
		})
		for i, name := range []string{"c", "e", "a", "d", "b"} {
			w.settle()
			w.wantState(job.ID, "suspended")
			w.must(job.Signal(w.ctx, name, "yes"))
			w.settle()
			w.wantCount("after "+name, 1)
			w.wantCount("parent", i+2)
		}
		w.wantResult(job, "")
	})
}

func TestAThousandBranchesWithAChildEachNeedFewReplays(t *testing.T) {
	const children, mostReplays = 1000, 15
	slowChild := task.NewWithResult[args, int]("slow-child")
	inBothWorlds(t, func(w *world) {
		task.HandleWithResult(w.mux, slowChild, func(context.Context, args) (int, error) {
			time.Sleep(50 * time.Millisecond)
			return 1, nil
		})
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			all := map[int]func(context.Context) (int, error){}
			for i := range children {
				all[i] = func(ctx context.Context) (int, error) { return step.Call(ctx, fmt.Sprint(i), slowChild, args{}) }
			}
			values, err := step.Parallel(ctx, all)
			return fmt.Sprint(len(values)), err
		}), fmt.Sprint(children))
		if runs := w.count("parent") - 1; runs > mostReplays {
			w.Errorf("the job has run %d times, want at most %d", runs, mostReplays)
		}
	})
}

// The broker keeps a job from workers of 0.12 only if it knows that the job awaits several steps.
func TestAnAttemptThatDoesNotSuspendItsJobStillNamesTheOpenWaits(t *testing.T) {
	for _, ending := range []error{client.ErrPostpone(time.Hour), client.RetryAfter(errors.New("a bug"), time.Hour)} {
		onBroker(t, func(w *world) {
			job := w.start(func(ctx context.Context) (string, error) {
				return parallel(ctx, branches{
					"a": waitBranch("a"), "b": waitBranch("b"),
					"c": func(context.Context) (string, error) { return "", ending },
				})
			})
			w.settle()
			w.wantState(job.ID, "retrying")
			list, err := w.client.ListSteps(w.ctx, client.StepsOptions{Job: client.JobRef{Topic: "tasks", ID: job.ID}})
			w.must(err)
			if len(list.Steps) != 2 || !list.Steps[0].Awaited || !list.Steps[1].Awaited {
				w.Errorf("after %q, the steps are %+v, want two that are awaited", ending, list.Steps)
			}
			w.must(job.Signal(w.ctx, "a", "yes"))
			w.settle()
			w.wantCount("parent", 1) // the job keeps its delay
		})
	}
}
