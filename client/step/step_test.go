package step_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

func failure(err error) *step.FailedError {
	failed, _ := errors.AsType[*step.FailedError](err)
	return failed
}

func errorOf[T any](_ T, err error) error { return err }

var guarantees = map[string]func(*world){
	"a saved step runs once while the code around it runs again": func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			n, err := w.run(ctx, "first")
			return fmt.Sprint(n), cmp.Or(err, step.Sleep(ctx, "one", nap), step.Sleep(ctx, "two", nap), step.Sleep(ctx, "none", -1))
		})
		w.settle()
		w.wantState(job.ID, "suspended")
		w.passNap()
		w.wantCount("parent", 2)
		w.wantResult(job, "1")
		w.wantCount("parent", 3)
		w.wantCount("first", 1)
	},
	"the value is the decoded one the first time too": func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			v, err := step.Run(ctx, "a", func(context.Context) (map[string]any, error) { return map[string]any{"n": 1, "list": []int(nil)}, nil })
			return fmt.Sprintf("%T %#v", v["n"], v["list"]), err
		}), "json.Number []interface {}{}")
	},
	"retries count for each step": func(w *world) {
		w.wantDead(w.start(func(ctx context.Context) (string, error) {
			for _, name := range []string{"a", "b", "c"} {
				if err := step.Do(ctx, name, func(context.Context) error {
					if w.count(name) == 1 || name == "c" {
						return errors.New(name + " has failed")
					}
					return nil
				}); err != nil {
					return "", err
				}
			}
			return "", nil
		}), "c has failed")
		w.wantCount("a", 2)
		w.wantCount("c", 2)
	},
	"a panic fails the attempt although the job recovers from it": func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			if w.count("attempt") == 1 {
				func() {
					defer func() { _ = recover() }()
					step.Do(ctx, "a", func(context.Context) error { panic("oops") })
				}()
			}
			n, err := w.run(ctx, "a")
			return fmt.Sprint(n), cmp.Or(err, step.Sleep(ctx, "nap", nap))
		}), "1")
		w.wantCount("attempt", 3)
	},
	"a suspension holds although the function and middleware drop it": func(w *world) {
		w.mux.Use(func(next client.Handler) client.Handler {
			return func(ctx context.Context, d *client.Delivery) error { _ = next(ctx, d); return nil }
		})
		job := w.start(func(ctx context.Context) (string, error) {
			step.Sleep(ctx, "nap", nap)
			w.run(ctx, "later")
			return "end", nil
		})
		w.settle()
		w.wantCount("later", 0)
		w.wantResult(job, "end")
		w.wantCount("later", 1)
	},
	"a suspension lets a concurrent function finish although its context is cancelled": func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			begun := make(chan struct{}, 2)
			go func() {
				step.Do(ctx, "slow", func(ctx context.Context) error {
					begun <- struct{}{}
					time.Sleep(time.Second)
					w.count("slow")
					return ctx.Err()
				})
				begun <- struct{}{}
			}()
			<-begun
			return "", step.Sleep(ctx, "nap", nap)
		}), "")
		w.wantCount("slow", 1)
	},
	"a function follows the cancellation and the deadline of its context": func(w *world) {
		w.wantResult(w.start(func(outer context.Context) (string, error) {
			block := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
			timed, release := context.WithTimeout(outer, time.Second)
			defer release()
			cancelled, cancel := context.WithCancel(outer)
			time.AfterFunc(2*time.Second, cancel)
			return fmt.Sprint(step.Do(timed, "a", block), ", ", step.Do(cancelled, "b", block)), nil
		}), `step "a" has timed out: its function exceeded the timeout of 1s, context canceled`)
	},
	"a function that waits for a goroutine that sleeps does not hang": func(w *world) {
		w.wantResult(w.start(func(outer context.Context) (string, error) {
			return "", step.Do(outer, "a", func(context.Context) (err error) {
				var group sync.WaitGroup
				group.Go(func() { err = step.Sleep(outer, "nap", nap) })
				group.Wait()
				return err
			})
		}), "")
	},
	"keys stay the same and differ between steps and jobs": func(w *world) {
		keys := map[string]int{}
		job := w.start(func(ctx context.Context) (string, error) {
			keys[step.Key(ctx)]++
			return "", step.Do(ctx, "a", func(ctx context.Context) error {
				if keys[step.Key(ctx)]++; task.Delivery(ctx).Attempt == 1 {
					return errors.New("not saved")
				}
				return nil
			})
		})
		w.wantResult(job, "")
		w.wantResult(w.send(), "")
		for key, n := range keys {
			if n != 2 || len(keys) != 4 {
				w.Errorf("%s was used %d times, and there are %d keys", key, n, len(keys))
			}
		}
	},
	"the first signal wins and can come before its wait": func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			_, first := step.Wait[task.None](ctx, "first", 0)
			second, err := step.Wait[args](ctx, "second", 0)
			own, _ := w.run(ctx, "own")
			return fmt.Sprint(second.N, own), cmp.Or(first, err)
		})
		w.settle()
		w.must(errors.Join(job.Signal(w.ctx, "second", args{7}), job.Signal(w.ctx, "own", 9)))
		if err := job.Signal(w.ctx, "second", args{8}); !errors.Is(err, client.ErrSignalDiffers) {
			w.Errorf("a second value returns %v", err)
		}
		w.settle()
		w.wantCount("parent", 1)
		w.must(job.Signal(w.ctx, "first", "anything"))
		w.wantResult(job, "7 1")
		if err := job.Signal(w.ctx, "first", nil); !errors.Is(err, client.ErrJobEnded) {
			w.Errorf("a signal to a done job returns %v", err)
		}
	},
	"a signal after the time-out is refused": func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			_, err := step.Wait[args](ctx, "approved", nap)
			return fmt.Sprint(errors.Is(err, step.ErrTimeout)), step.Sleep(ctx, "nap", nap)
		})
		w.settle()
		w.passNap()
		if err := job.Signal(w.ctx, "approved", args{}); !errors.Is(err, client.ErrSignalTooLate) {
			w.Errorf("the signal returns %v", err)
		}
		w.wantResult(job, "true")
	},
	"a time-out that is not handled rejects the job": func(w *world) {
		w.wantDead(w.start(func(ctx context.Context) (string, error) { return step.Wait[string](ctx, "a", -time.Hour) }), `step "a" has timed out`)
		w.wantCount("parent", 2)
	},
	"a signal of another type fails the step": func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) { return step.Wait[string](ctx, "a", 0) })
		w.must(job.Signal(w.ctx, "a", 5))
		w.wantDead(job, "cannot decode its signal")
	},
	"a delayed job and an unknown job take no signal": func(w *world) {
		job := w.start(func(context.Context) (string, error) { return "", nil })
		delayed, err := parent.Send(w.ctx, w.sender, args{}, task.Delay(time.Hour))
		w.must(err)
		if err := delayed.Signal(w.ctx, "a", 1); !errors.Is(err, client.ErrSignalTooEarly) {
			w.Errorf("a signal to a delayed job returns %v", err)
		}
		if err := child.Job(w.sender, job.ID).Signal(w.ctx, "a", 1); !errors.Is(err, client.ErrMessageNotFound) {
			w.Errorf("a signal to the job of another task returns %v", err)
		}
	},
	"a retried parent sends each child once": func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			_, err := step.Send(ctx, "send", child, args{2})
			if w.count("attempt") == 1 {
				return "", errors.New("crash")
			}
			n, called := step.Call(ctx, "call", child, args{3})
			return fmt.Sprint(n), cmp.Or(err, called)
		}), "9")
		w.settle()
		w.wantCount("child", 2)
	},
	"a gather without children returns at once": func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			results, err := step.Gather[string](ctx, "none", child, nil)
			return fmt.Sprint(results), err
		}), "map[]")
		w.wantCount("parent", 1)
	},
	"steps and children can change their order": func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			names, children := []string{"a", "b"}, map[time.Month]args{5: {5}}
			if w.count("attempt") > 1 {
				names, children = []string{"b", "new", "a"}, map[time.Month]args{1: {1}, 5: {99}}
			}
			for _, name := range names {
				w.run(ctx, name)
			}
			results, err := step.Gather(ctx, "all", child, children)
			return fmt.Sprint(results), err
		}), "map[January:1 May:25]")
		w.wantCount("a", 1)
		w.wantCount("child", 2)
	},
	"a gather returns the results together with the failures and a handled failure is final": func(w *world) {
		var failed step.FailedChild
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			results, err := step.Gather(ctx, "all", child, map[int]args{1: {-1}, 2: {2}})
			if failure(err) == nil {
				return "", err
			}
			failed = failure(err).Children[0]
			return fmt.Sprintln(results, failed.Key, failed.Ending, failed.Reason), step.Sleep(ctx, "nap", nap)
		}), "map[2:4] 1 dead card declined\n")
		w.wantState(failed.ID, "cancelled")
	},
	"a failure that is not handled rejects the parent": func(w *world) {
		w.wantDead(w.start(func(ctx context.Context) (string, error) {
			return "", fmt.Errorf("checkout: %w", errorOf(step.Call(ctx, "charge", child, args{-1})))
		}), "is dead: card declined")
		w.wantCount("parent", 2)
	},
	"a time-out cancels the children and their children": func(w *world) {
		middle := task.New[args]("middle", task.WithSteps())
		var ids []client.MessageID
		task.Handle(w.mux, middle, func(ctx context.Context, _ args) error {
			ids = append(ids, task.Delivery(ctx).ID)
			return errorOf(step.Wait[args](ctx, "never", 0))
		})
		top := task.New[args]("top", task.WithSteps())
		task.Handle(w.mux, top, func(ctx context.Context, a args) error {
			ids = append(ids, task.Delivery(ctx).ID)
			return errorOf(step.Call(ctx, "middle", middle, a))
		})
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			_, err := step.Call(ctx, "top", top, args{}, step.Timeout(nap))
			_, other := step.Call(ctx, "other", elsewhere, args{}, step.Timeout(nap))
			return fmt.Sprint(errors.Is(err, step.ErrTimeout), errors.Is(other, step.ErrTimeout), len(ids)), nil
		}), "true true 2")
		w.settle()
		for _, id := range ids {
			w.wantState(id, "cancelled")
		}
	},
	"a time-out cancels a dead child and names its error": func(w *world) {
		stuck := task.New[args]("stuck", task.WithSteps())
		task.Handle(w.mux, stuck, func(ctx context.Context, a args) error {
			if a.N < 0 {
				return client.ErrReject("card declined")
			}
			return errorOf(step.Wait[args](ctx, "never", 0))
		})
		var failed []step.FailedChild
		job := w.start(func(ctx context.Context) (string, error) {
			_, err := step.Gather(ctx, "all", stuck, map[int]args{1: {1}, 2: {-1}}, step.Timeout(nap))
			if failure(err) != nil {
				failed = failure(err).Children
			}
			return "", err
		})
		w.wantDead(job, "has timed out")
		w.wantDead(job, "card declined")
		w.settle()
		if len(failed) != 2 || failed[1].Ending != client.EndingCancelled {
			w.Fatalf("the failed children are %+v, want two cancelled ones", failed)
		}
		w.wantState(failed[1].ID, "cancelled")
	},
	"a child that sleeps twice ends within a longer time-out": func(w *world) {
		sleeper := task.New[args]("sleeper", task.WithSteps())
		task.Handle(w.mux, sleeper, func(ctx context.Context, _ args) error {
			return cmp.Or(step.Sleep(ctx, "a", nap/4), step.Sleep(ctx, "b", nap/4))
		})
		job := w.start(func(ctx context.Context) (string, error) {
			return "", errorOf(step.Call(ctx, "call", sleeper, args{}, step.Timeout(nap)))
		})
		w.settle()
		w.passNap()
		w.wantState(job.ID, "done")
	},
	"a lost result rejects the parent without a failure to compensate": func(w *world) {
		huge := task.NewWithResult[args, string]("huge")
		task.HandleWithResult(w.mux, huge, func(context.Context, args) (string, error) { return strings.Repeat("x", client.MaxResultBytes), nil })
		w.wantDead(w.start(func(ctx context.Context) (string, error) {
			if _, err := step.Call(ctx, "call", huge, args{}); failure(err) != nil {
				w.count("compensation")
			}
			return "", nil
		}), "is lost")
		w.wantCount("compensation", 0)
	},
	"one handler finishes three nested levels": func(w *world) {
		sum := task.NewWithResult[args, int]("sum", task.WithSteps())
		task.HandleWithResult(w.mux, sum, func(ctx context.Context, a args) (int, error) {
			if a.N == 0 {
				return 1, nil
			}
			parts, err := step.Gather(ctx, "parts", sum, map[string]args{"a": {a.N - 1}, "b": {a.N - 1}})
			return parts["a"] + parts["b"], err
		})
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			n, err := step.Call(ctx, "sum", sum, args{3})
			return fmt.Sprint(n), err
		}), "8")
	},
	"children pass through their options and BeforeSend": func(w *world) {
		echo := task.NewWithResult[args, string]("echo")
		task.HandleWithResult(w.mux, echo, func(ctx context.Context, _ args) (string, error) {
			tenant, _ := task.Delivery(ctx).Property("tenant")
			return tenant, nil
		})
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			ctx = step.BeforeSend(ctx, func(_ context.Context, m *client.Message) {
				m.Properties = append(m.Properties, client.Property{Name: "tenant", Value: m.OrderKey})
			})
			return step.Call(ctx, "echo", echo, args{}, step.With(task.OrderKey("acme")))
		}), "acme")
	},
	"a step in a task without the option names the option": func(w *world) {
		plain := task.New[args]("plain")
		task.Handle(w.mux, plain, func(ctx context.Context, _ args) error { w.run(ctx, "a"); return nil })
		w.wantDead(w.start(func(ctx context.Context) (string, error) { return "", errorOf(step.Call(ctx, "call", plain, args{})) }), "task.WithSteps")
		w.wantCount("a", 0)
	},
}

func returning[T any](value T) func(context.Context) {
	return func(outer context.Context) {
		step.Run(outer, "a", func(context.Context) (T, error) { return value, nil })
	}
}

// mistakes has functions that drop their errors, by a part of the reason for which their job must be rejected.
var mistakes = map[string]func(context.Context){
	`"a" is used twice`: func(ctx context.Context) { returning(1)(ctx); returning(1)(ctx) },
	`"own context" is inside`: func(outer context.Context) {
		step.Do(outer, "a", func(ctx context.Context) error {
			ended := make(chan error)
			go func() { ended <- step.Sleep(ctx, "own context", nap) }()
			return <-ended
		})
	},
	`"outer context" is inside`: func(outer context.Context) {
		step.Do(outer, "a", func(context.Context) error { return step.Sleep(outer, "outer context", nap) })
	},
	"store it elsewhere":   returning(strings.Repeat("x", protocol.MaxStepValueBytes)),
	"no exported fields":   returning(&struct{ secret int }{1}),
	"would decode changed": returning[any](struct{ B, A int }{}),
	"cannot unmarshal":     returning(struct{ E error }{errors.ErrUnsupported}),
	"would be lost":        returning(map[string]int{"\xfe": 1, "\xff": 2}),
	"cannot have a delay":  func(ctx context.Context) { step.Send(ctx, "a", child, args{}, task.Delay(time.Hour)) },
	"must have 0 to 253":   func(ctx context.Context) { step.Try[int](ctx, "a", nil, step.Retries(-1)) },
	"retries of its task":  func(ctx context.Context) { step.Call(ctx, "a", child, args{}, step.Retries(1)) },
	"come from step.Into":  func(ctx context.Context) { step.All(ctx, "a", make([]step.Child, 1)) },
	"1 to 255 bytes":       func(ctx context.Context) { step.Sleep(ctx, "", nap) },
}

func TestGuaranteesHoldInMemoryAndOnABroker(t *testing.T) {
	both := func(name string, test func(*world)) {
		t.Run("tasktest/"+name, func(t *testing.T) { inMemory(t, test) })
		t.Run("broker/"+name, func(t *testing.T) { onBroker(t, test) })
	}
	for name, test := range guarantees {
		both(name, test)
	}
	for name, test := range recoveries {
		both(name, test)
	}
	for reason, mistake := range mistakes {
		both("mistake "+reason, func(w *world) {
			w.wantDead(w.start(func(ctx context.Context) (string, error) {
				mistake(ctx)
				w.run(ctx, "later")
				return "", nil
			}), reason)
			w.wantCount("parent", 1)
			w.wantCount("later", 0)
		})
	}
}

func TestBytesThatAreNotUTF8AreSavedAsReplacementCharacters(t *testing.T) {
	inMemory(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			saved, err := step.Run(ctx, "read", func(context.Context) (map[string]string, error) {
				return map[string]string{"\x80": "caf\xe9", "é": "valid"}, nil // the replacement reorders the keys
			})
			return saved["\ufffd"], err
		}), "caf\ufffd")
	})
}

func TestARetryOfTheParentRetriesOnlyItsDeadChildren(t *testing.T) {
	onBroker(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			results, err := step.Gather(ctx, "all", child, map[int]args{1: {-1}, 2: {2}})
			return fmt.Sprint(results), err
		})
		w.wantDead(job, `("1") is dead: card declined`)
		w.must(errorOf(w.client.RetryDead(w.ctx, "tasks", client.DeadQuery{ID: job.ID}, client.DeadOptions{})))
		w.wantResult(job, "map[1:1 2:4]")
		w.wantCount("child", 3)
	})
}

func TestAnInterruptedGatherSendsEachChildOnce(t *testing.T) {
	onBroker(t, func(w *world) {
		const n = protocol.MaxStepEntries + 200
		children := map[int]args{}
		for i := range n {
			children[i] = args{1}
		}
		w.server.Drop(brokertest.ToClients, protocol.OpStep, 1)
		time.AfterFunc(time.Second, w.server.CutAll)
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			results, err := step.Gather(ctx, "all", child, children)
			return fmt.Sprint(len(results)), err
		}), fmt.Sprint(n))
		w.wantCount("child", n)
	})
}

func TestAWorkerWhoseCodeDoesNotFitPostponesTheJob(t *testing.T) {
	for name, add := range map[string]func(*world, *task.Mux){
		"no declaration": func(w *world, mux *task.Mux) {
			task.Handle(mux, task.New[args]("parent"), func(context.Context, args) error { w.count("other code"); return nil })
		},
		"another type": func(w *world, mux *task.Mux) {
			task.HandleWithResult(mux, parent, func(outer context.Context, _ args) (string, error) {
				step.Run(outer, "a", func(context.Context) (string, error) { w.count("other code"); return "", nil })
				return "wrong", nil
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			onBroker(t, func(w *world) {
				job := w.start(func(ctx context.Context) (string, error) {
					n, err := w.run(ctx, "a")
					return fmt.Sprint(n), cmp.Or(err, step.Sleep(ctx, "nap", nap))
				})
				w.settle()
				var other task.Mux
				add(w, &other)
				w.deploy(&other)
				w.passNap()
				w.wantState(job.ID, "retrying")
				w.deploy(w.mux)
				w.wantResult(job, "1")
				w.wantCount("other code", 0)
			})
		})
	}
}

func TestAJobThatTheBrokerDoesNotAdmitIsPostponedWithoutEverFailing(t *testing.T) {
	var mux task.Mux
	task.HandleWithResult(&mux, parent, func(context.Context, args) (string, error) { t.Error("the function has run"); return "", nil })
	mux.Use(func(client.Handler) client.Handler {
		return func(context.Context, *client.Delivery) error { return errors.New("middleware has run") }
	})
	job, _ := clienttest.NewJob(&client.Message{Tag: "parent"})
	job.Attempts = 10_000
	r := job.Run(t.Context(), func(ctx context.Context, d *client.Delivery) error {
		clienthook.Of(d).StepSupport().Admitted = false
		return mux.Handler()(ctx, d)
	})
	if r.Outcome != client.OutcomePostponed {
		t.Errorf("the job is %s: %v", r.Outcome, r.Err)
	}
}

func TestParentsDoNotKeepTheirChildrenFromStarting(t *testing.T) {
	onBroker(t, func(w *world) {
		jobs := []*task.Job[string]{w.start(func(ctx context.Context) (string, error) {
			return "", cmp.Or(step.Sleep(ctx, "nap", nap), errorOf(step.Call(ctx, "call", child, args{})))
		})}
		for range 5 {
			jobs = append(jobs, w.send())
		}
		for _, job := range jobs {
			w.wantResult(job, "")
		}
	}, func(o *broker.Options) { o.Limits.Unsettled = 2 })
}

func TestAPlainHandlerCanDeclareSteps(t *testing.T) {
	runs := 0
	h := func(outer context.Context, _ *client.Delivery) error {
		return cmp.Or(step.Do(outer, "a", func(context.Context) error { runs++; return nil }), step.Sleep(outer, "nap", time.Hour))
	}
	if r := clienttest.Run(t, h, &client.Message{}); r.Outcome != client.OutcomeRejected || !strings.Contains(r.Reason, "step.Handler") {
		t.Errorf("without the declaration, the job is %s: %s", r.Outcome, r.Reason)
	}
	job, _ := clienttest.NewJob(&client.Message{})
	first, second := job.Run(t.Context(), step.Handler(h)), job.Run(t.Context(), step.Handler(h))
	if first.Outcome != client.OutcomeSuspended || second.Outcome != client.OutcomeAcked || runs != 1 || job.Attempts != 1 {
		t.Errorf("the job is %s and then %s, after %d runs and %d attempts", first.Outcome, second.Outcome, runs, job.Attempts)
	}
}

func TestOutsideAJobOnlyRunWorks(t *testing.T) {
	if n, err := step.Run(t.Context(), "a", func(context.Context) (int, error) { return 7, nil }); n != 7 || err != nil {
		t.Errorf("Run returns %d and %v", n, err)
	}
	if err := step.Sleep(t.Context(), "a", 0); err == nil || !strings.Contains(err.Error(), "tasktest") {
		t.Errorf("Sleep returns %v", err)
	}
	if a, b := step.Key(t.Context()), step.Key(t.Context()); a == b {
		t.Errorf("two calls have the key %s", a)
	}
}

func TestTasktestSaysWhichSignalIsMissing(t *testing.T) {
	inMemory(t, func(w *world) {
		_, err := w.wait(w.start(func(ctx context.Context) (string, error) { return step.Wait[string](ctx, "approved", 0) }))
		if !strings.Contains(fmt.Sprint(err), `waits for the signal "approved"`) {
			w.Errorf("the wait returns %v", err)
		}
	})
}
