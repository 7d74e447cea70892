package step_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/testing/logtest"
)

// failing returns a function that counts an event, and fails the first n times.
func (w *world) failing(event string, n int) func(context.Context) (string, error) {
	return func(context.Context) (string, error) {
		if w.count(event) <= n {
			return "", errors.New(event + " has failed")
		}
		return event, nil
	}
}

// slow is a step whose function counts an event, and takes a second.
func (w *world) slow(ctx context.Context, name, event string) error {
	return step.Do(ctx, name, func(ctx context.Context) error {
		w.count(event)
		time.Sleep(time.Second)
		return ctx.Err()
	})
}

func (w *world) startTask(f func(context.Context) (string, error), options ...task.Option) *task.Job[string] {
	t := task.NewWithResult[args, string]("checkout", options...)
	task.HandleWithResult(w.mux, t, func(ctx context.Context, _ args) (string, error) { return f(ctx) })
	if w.queue == nil {
		w.deploy(w.mux)
	}
	job, err := t.Send(w.ctx, w.sender, args{})
	w.must(err)
	return job
}

func (w *world) retry(job *task.Job[string]) {
	w.must(errorOf(w.client.RetryDead(w.ctx, "tasks", client.DeadQuery{ID: job.ID}, client.DeadOptions{})))
}

var recoveries = map[string]func(*world){
	"a step after a handled failure has all its retries": func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			step.Run(ctx, "optional", w.failing("optional", 9))
			return step.Run(ctx, "ship", w.failing("ship", 1))
		}), "ship")
		w.wantCount("optional", 2)
	},
	"a failing step does not repeat its sibling": func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			go w.slow(ctx, "paid", "paid")
			time.Sleep(time.Millisecond)
			return step.Run(ctx, "flaky", w.failing("flaky", 1))
		}), "flaky")
		w.wantCount("paid", 1)
	},
	"goroutines run and call at the same time": func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			var branches sync.WaitGroup
			var results [6]int
			var errs [6]error
			for i := range results {
				branches.Go(func() {
					n, _ := w.run(ctx, fmt.Sprint("run ", i))
					results[i], errs[i] = step.Call(ctx, fmt.Sprint("call ", i), child, args{n * i})
				})
			}
			branches.Wait()
			return fmt.Sprint(results), errors.Join(errs[:]...)
		}), "[0 1 4 9 16 25]")
		w.wantCount("child", 6)
	},
	"a child without its result fails the step": func(w *world) {
		task.Handle(w.mux, task.New[args]("duplicate"), func(context.Context, args) error { return client.ErrDuplicate })
		w.wantDead(w.start(func(ctx context.Context) (string, error) {
			return step.Call(ctx, "call", task.NewWithResult[args, string]("duplicate"), args{})
		}), `acked as a duplicate; resume the job with dlq retry --from-step "call"`)
	},
	"a job with the properties of a child has its own key": func(w *world) {
		forward, keys := task.New[args]("forward"), map[string]bool{}
		task.Handle(w.mux, forward, func(ctx context.Context, a args) error {
			w.mu.Lock()
			defer w.mu.Unlock()
			if keys[step.Key(ctx)] = true; a.N == 0 {
				w.events["keys"] = len(keys)
				return nil
			}
			return errorOf(forward.Send(ctx, w.sender, args{a.N - 1}, func(m *client.Message) { m.Properties = task.Delivery(ctx).Properties() }))
		})
		w.start(func(ctx context.Context) (string, error) {
			return "", errorOf(step.Send(ctx, "send", forward, args{2}))
		})
		w.settle()
		w.wantCount("keys", 3)
	},
	"a child inherits a priority unless it states one or has an order key": func(w *world) {
		level := task.NewWithResult[args, string]("level")
		task.HandleWithResult(w.mux, level, func(ctx context.Context, _ args) (string, error) { return task.Delivery(ctx).Priority().String(), nil })
		w.wantResult(w.startTask(func(ctx context.Context) (string, error) {
			normal := task.Priority(client.PriorityNormal)
			inherited, _ := step.Call(ctx, "inherited", level, args{})
			stated, _ := step.Call(ctx, "stated", level, args{}, step.With(normal))
			ofTask, _ := step.Call(ctx, "of its task", task.NewWithResult[args, string]("level", normal), args{})
			ordered, err := step.Call(ctx, "ordered", level, args{}, step.With(task.OrderKey("k")))
			return fmt.Sprint([]string{inherited, stated, ofTask, ordered}), err
		}, task.WithSteps(), task.Priority(client.PriorityHigh)), "[high normal normal normal]")
	},
	"only the last try fails the step and every replay has the same failure": func(w *world) {
		if w.queue != nil {
			w.queue.AllowFailures = false
		}
		w.wantDead(w.startTask(func(ctx context.Context) (string, error) {
			_, err := step.Try(ctx, "charge", w.failing("charge", 3), step.Retries(2))
			if failed := failure(err); failed != nil {
				w.count(failed.ErrorType + " " + failed.Reason)
			}
			return "", cmp.Or(errorOf(step.Run(ctx, "release", w.failing("release", 1))), step.Sleep(ctx, "nap", nap), err)
		}, task.Retries(0), task.StepRetries(1)), `"charge" failed and "release", "nap" followed`)
		w.wantCount("charge", 3)
		w.wantCount("release", 2)
		w.wantCount("*errors.errorString charge has failed", 3)
	},
	"a time-out limits each try and a rejection ends the tries": func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			_, slow := step.Try(ctx, "slow", func(ctx context.Context) (int, error) {
				<-ctx.Done()
				return w.count("slow"), ctx.Err()
			}, step.Timeout(time.Second))
			_, err := step.Try(ctx, "declined", func(context.Context) (int, error) { return w.count("declined"), client.ErrReject("no") })
			return fmt.Sprint(errors.Is(slow, step.ErrTimeout), err), nil
		}), `true step "declined" has failed: no`)
		w.wantCount("slow", 2)
		w.wantCount("declined", 1)
	},
	"neither a postponement nor the caller's deadline starts a compensation": func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			limited, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			paid, err := step.Try(limited, "charge", func(ctx context.Context) (string, error) {
				switch w.count("charge") {
				case 1:
					return "", client.ErrPostpone(time.Second)
				case 2:
					<-ctx.Done()
				}
				return "paid", ctx.Err()
			})
			if err != nil {
				w.run(ctx, "release")
			}
			return paid, err
		}), "paid")
		w.wantCount("release", 0)
	},
	"the retry of a step lets a sibling finish although its context is cancelled": func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			go w.slow(ctx, "paid", "paid")
			time.Sleep(time.Millisecond)
			return step.Try(ctx, "flaky", w.failing("flaky", 2), step.Retries(2))
		}), "flaky")
		w.wantCount("paid", 1)
	},
	"All stores the results of the children that are done": func(w *world) {
		name := task.NewWithResult[args, string]("name")
		task.HandleWithResult(w.mux, name, func(context.Context, args) (string, error) { return "ann", nil })
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			var n int
			var text string
			err := step.All(ctx, "all", []step.Child{
				step.Into(&n, "square", child, args{3}), step.Into(nil, "bad", child, args{-1}), step.Into(&text, "name", name, args{}),
			})
			if failure(err) == nil {
				return "", err
			}
			return fmt.Sprintf("%d %s %s", n, text, failure(err).Children[0].Key), nil
		}), "9 ann bad")
	},
	"signals with keys are read once and in order also after an open time-out": func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			step.Receive[string](ctx, "early", "chat", step.Timeout(nap), step.KeepOpen())
			step.Sleep(ctx, "nap", nap)
			first, _ := step.Receive[string](ctx, "turn 1", "chat")
			second, err := step.Receive[string](ctx, "turn 2", "chat")
			return first + second, err
		})
		w.settle()
		w.passNap()
		for _, text := range []string{"b", "b", "a", "c"} {
			w.must(job.SignalWithKey(w.ctx, "chat", text, text))
		}
		w.wantResult(job, "ba")
		steps, err := job.Steps(w.ctx)
		w.must(err)
		for _, s := range steps {
			w.count(fmt.Sprint(s.Key, " is unread: ", s.Unread))
		}
		w.wantCount("a is unread: false", 1)
		w.wantCount("c is unread: true", 1)
	},
}

func TestAPlainRetryResumesAJobAfterEachUncaughtFailure(t *testing.T) {
	onBroker(t, func(w *world) {
		sleeper := task.New[args]("sleeper", task.WithSteps())
		task.Handle(w.mux, sleeper, func(ctx context.Context, _ args) error {
			if w.count(step.Key(ctx)) == 1 { // the child that is sent again must have the same key
				return step.Sleep(ctx, "nap", time.Hour)
			}
			return nil
		})
		job := w.start(func(ctx context.Context) (string, error) {
			w.run(ctx, "first")
			by, err := step.Wait[string](ctx, "approved", nap)
			if err == nil {
				_, err = step.Call(ctx, "call", sleeper, args{}, step.Timeout(nap))
			}
			return by, err
		})
		w.wantDead(job, `"approved" has timed out; resume the job with dlq retry`)
		w.retry(job)
		w.must(job.Signal(w.ctx, "approved", 5))
		w.wantDead(job, "send the signal again")
		w.must(job.Signal(w.ctx, "approved", "ann"))
		w.retry(job)
		w.wantDead(job, `"call" has timed out`)
		w.retry(job)
		w.wantResult(job, "ann")
		w.wantCount("first", 1)
	})
}

func TestAShutdownReleasesAJobBetweenStepsWhichCountAsProgress(t *testing.T) {
	onBroker(t, func(w *world) {
		const steps = 40 // longer than FinishWithin and ProgressTimeout
		job := w.start(func(ctx context.Context) (_ string, err error) {
			for i := 0; i < steps && err == nil; i++ {
				err = w.slow(ctx, fmt.Sprint(i), "step")
			}
			return "", err
		})
		time.Sleep(1500 * time.Millisecond)
		w.stopWorker()
		w.wantCount("step", 2)
		w.deploy(w.mux)
		w.wantResult(job, "")
		w.wantCount("step", steps)
	})
}

func blockWithoutContext(context.Context) (string, error) {
	time.Sleep(5 * time.Second)
	return "late", nil
}

func TestAStepThatIgnoresItsTimeoutIsLoggedWithItsStack(t *testing.T) {
	var log logtest.Buffer
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	inMemory(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			return step.Try(ctx, "charge", blockWithoutContext, step.Timeout(time.Second))
		}), "late")
	})
	if got := log.String(); !strings.Contains(got, "step=charge") || strings.Count(got, "blockWithoutContext") != 1 {
		t.Errorf("the log is %s", got)
	}
}

func TestOnlyARetryFromAStepUndoesAHandledFailureAndItChangesTheKeys(t *testing.T) {
	onBroker(t, func(w *world) {
		job := w.startTask(func(ctx context.Context) (string, error) {
			if _, err := step.Run(ctx, "first", w.failing("first", 1)); err != nil {
				return "", err
			}
			uses, _ := step.Run(ctx, "reserve", func(ctx context.Context) (int, error) { return w.count(step.Key(ctx)), nil })
			if _, err := step.Run(ctx, "charge", w.failing("charge", 1)); err != nil {
				return "", cmp.Or(errorOf(w.run(ctx, "release")), err)
			}
			return fmt.Sprint("uses of the key: ", uses), nil
		}, task.StepRetries(0))
		w.wantDead(job, "first has failed; resume the job with dlq retry")
		for range 3 {
			w.retry(job)
			w.wantDead(job, "--from-step")
		}
		w.must(admin.RetryFromStep(w.ctx, w.client, job.Ref(), "reserve"))
		w.wantResult(job, "uses of the key: 1")
		w.wantCount("first", 2)
	})
}

func TestATimeOutStaysHandledIfAReplaySkipsItsCompensation(t *testing.T) {
	onBroker(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			_, err := step.Wait[string](ctx, "approved", nap)
			if failure(err) != nil && w.count("compensation") == 1 {
				w.run(ctx, "release")
			}
			return "", err
		})
		for range 3 {
			w.wantDead(job, `"release" followed`)
			w.retry(job)
		}
	})
}

func TestTheReplayOfAnotherBranchDoesNotHandleAFailure(t *testing.T) {
	onBroker(t, func(w *world) {
		job := w.start(func(ctx context.Context) (_ string, err error) {
			if w.count("attempt") > 1 { // this branch is the slower one only at first
				_, err = step.Call(ctx, "dead", child, args{-1})
			}
			return "", cmp.Or(err, errorOf(step.Call(ctx, "healthy", child, args{})))
		})
		w.wantDead(job, "card declined")
		w.retry(job)
		w.wantResult(job, "")
	})
}

func TestAnErrorAdvisesARetryFromAStepOnlyWhereItsCauseNeedsOne(t *testing.T) {
	onBroker(t, func(w *world) {
		asker := task.New[args]("asker", task.WithSteps())
		task.Handle(w.mux, asker, func(ctx context.Context, a args) error {
			_, err := step.Receive[string](ctx, "ask", "ask", step.Timeout(nap), step.KeepOpen())
			if failure(err) != nil && a.N > 0 {
				w.client.Signal(ctx, client.JobRef{ID: task.Delivery(ctx).ID}, "ask", []byte(`"ann"`))
				step.Receive[string](ctx, "ask again", "ask")
			}
			return client.ErrReject("unknown address")
		})
		w.wantDead(w.start(func(ctx context.Context) (string, error) {
			if _, err := step.Call(ctx, "went on", asker, args{1}); failure(err) != nil && failure(err).Children[0].Reason != "unknown address" {
				w.Errorf("an old time-out has changed the error: %v", err)
			}
			return "", errorOf(step.Call(ctx, "gave up", asker, args{}))
		}), "unknown address; repair the child")
	})
}

func TestARejectionAfterAHandledTimeOutNamesTheWait(t *testing.T) {
	onBroker(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			step.Wait[string](ctx, "approved", nap)
			w.run(ctx, "release")
			return "", client.ErrReject("not approved")
		})
		for range 2 {
			w.wantDead(job, `not approved; dlq retry keeps the timeout of step "approved": to wait again, add --from-step`)
			w.retry(job)
		}
	})
}
