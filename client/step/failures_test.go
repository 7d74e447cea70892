package step_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/clienttest"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// declined is a step that fails at once and for good.
func declined(ctx context.Context, name string) (string, error) {
	return step.Run(ctx, name, func(context.Context) (string, error) { return "", client.ErrReject("declined") })
}

func TestTheFirstRunAndItsReplaysGetTheSameFailure(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			err := step.Do(ctx, "remove", func(context.Context) error { return os.Remove("no such file") })
			if failure(err) == nil {
				return "", err
			}
			w.count(fmt.Sprint(errors.As(err, new(*fs.PathError)), errors.Is(err, fs.ErrNotExist), " ", failure(err).ErrorType, " ", failure(err).Reason))
			return "created", cmp.Or(errorOf(w.run(ctx, "create")), step.Sleep(ctx, "nap", nap))
		}), "created")
		w.wantCount("false false *fs.PathError remove no such file: no such file or directory", 2)
	})
}

func TestTheStepsOfAJobShowAFailuresOwnText(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) { declined(ctx, "charge"); return "", nil })
		w.wantResult(job, "")
		if steps, err := job.Steps(w.ctx); err != nil || len(steps) != 1 || string(steps[0].Value) != "declined" {
			w.Errorf("the steps are %+v, with the error %v", steps, err)
		}
	})
}

func TestAStepHas25TriesIfNothingLimitsThem(t *testing.T) {
	tries, lastTries := 0, 0
	h := step.Handler(func(ctx context.Context, d *client.Delivery) error {
		return step.Do(ctx, "charge", func(context.Context) error {
			if tries++; d.IsLastAttempt() {
				lastTries++
			}
			return errors.New("unavailable")
		})
	})
	job, _ := clienttest.NewJob(&client.Message{})
	r := job.Run(t.Context(), h)
	if want := `step "charge": unavailable (the job sees only the last try, as a step.FailedError)`; r.Reason != want {
		t.Errorf("the first try fails with %q, want %q", r.Reason, want)
	}
	for r.Outcome == client.OutcomeFailed && tries < 100 {
		r = job.Run(t.Context(), h)
	}
	if failure(r.Err) == nil || tries != 25 || lastTries != 1 {
		t.Errorf("the job ends with %v after %d tries, of which %d were the last", r.Err, tries, lastTries)
	}
}

func TestAnUnrelatedStepTakesNoRetryAway(t *testing.T) {
	for name, job := range map[string]func(*world, context.Context) (string, error){
		"deferred": func(w *world, ctx context.Context) (string, error) {
			defer w.run(ctx, "log")
			return step.Run(ctx, "charge", w.failing("charge", 1))
		},
		"deferred during a panic": func(w *world, ctx context.Context) (string, error) {
			defer step.Do(ctx, "log", func(context.Context) error { w.count("log"); w.wantCount("charge", 2); return nil })
			return step.Run(ctx, "charge", func(context.Context) (string, error) {
				if w.count("charge") == 1 {
					panic("oops")
				}
				return "charge", nil
			})
		},
		"beside a goroutine": func(w *world, ctx context.Context) (paid string, err error) {
			var g errgroup.Group
			g.Go(func() (err error) { paid, err = step.Run(ctx, "charge", w.failing("charge", 1)); return err })
			time.Sleep(500 * time.Millisecond)
			_, err = w.run(ctx, "log")
			err = cmp.Or(g.Wait(), err)
			return paid, err
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBothWorlds(t, func(w *world) {
				w.wantResult(w.start(func(ctx context.Context) (string, error) { return job(w, ctx) }), "charge")
				w.wantCount("log", 1)
			})
		})
	}
}

func TestNoStepFollowsOneThatTheJobHasCancelled(t *testing.T) {
	const advice = `step "release" cannot begin, because the job has cancelled step "charge", which a replay would run again: use step.Parallel`
	for name, charge := range map[string]func(context.Context) error{
		"it has failed":    func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
		"it is still busy": func(context.Context) error { time.Sleep(3 * time.Second); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			inBothWorlds(t, func(w *world) {
				w.wantDead(w.start(func(ctx context.Context) (string, error) {
					cancellable, cancel := context.WithCancel(ctx)
					go step.Do(cancellable, "charge", charge)
					time.Sleep(time.Second)
					cancel()
					time.Sleep(time.Millisecond)
					return "released", errorOf(w.run(ctx, "release"))
				}), advice)
				w.wantCount("release", 0)
			})
		})
	}
}

func TestAStepWhoseFunctionCancelsItsOwnContextAndSucceedsIsFollowedByOthers(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			uploading, stopReports := context.WithCancel(ctx)
			defer stopReports()
			if err := step.Do(uploading, "upload", func(context.Context) error { stopReports(); return nil }); err != nil {
				return "", err
			}
			return "published", errorOf(w.run(ctx, "publish"))
		}), "published")
		w.wantCount("publish", 1)
	})
}

func TestACompensationIsRefusedIfAnErrgroupHasCutABookingShort(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantDead(w.start(func(ctx context.Context) (string, error) {
			g, branch := errgroup.WithContext(ctx)
			g.Go(func() error {
				defer time.Sleep(300 * time.Millisecond) // it closes a connection
				return errorOf(declined(branch, "flight"))
			})
			g.Go(func() error {
				time.Sleep(100 * time.Millisecond)
				return w.slow(branch, "hotel", "hotel")
			})
			g.Wait()
			return "undone", errorOf(w.run(ctx, "undo"))
		}), `the job has cancelled step "hotel"`)
		w.wantCount("undo", 0)
	})
}

func TestAJobIsRefusedIfAFailureCancelsTheReplayOfWhatItMustUndo(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantDead(w.start(func(ctx context.Context) (string, error) {
			hotel := 0
			g, branch := errgroup.WithContext(ctx)
			g.Go(func() (err error) {
				select {
				case <-time.After(300 * time.Millisecond):
					hotel, err = w.run(branch, "hotel")
				case <-branch.Done():
				}
				return err
			})
			g.Go(func() error {
				return step.Do(branch, "charge", func(context.Context) error {
					if w.count("charge") == 1 { // the last try is faster than the other branch
						time.Sleep(time.Second)
					}
					return errors.New("declined")
				})
			})
			if err := g.Wait(); failure(err) == nil {
				return "", err
			} else if hotel == 0 {
				return "nothing to undo", nil
			}
			return "undone", errorOf(w.run(ctx, "undo"))
		}), `before they replayed step "hotel", so a compensation would miss it: use step.Parallel`)
	})
}

func TestAJobThatCancelsItsStepsWithoutCompensatingIsRetried(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			g, branch := errgroup.WithContext(ctx)
			g.Go(func() error { time.Sleep(time.Millisecond); return errorOf(w.failing("outside steps", 1)(ctx)) })
			g.Go(func() error { return w.slow(branch, "early", "early") })
			g.Go(func() error { time.Sleep(2 * time.Second); return w.slow(branch, "late", "late") })
			return "", g.Wait()
		}), "")
		w.wantCount("late", 1)
	})
}

// suspendAsIn011 stores the failure of "charge" as 0.11 did, and then a compensation and a sleep.
func (w *world) suspendAsIn011(ctx context.Context) error {
	saved := plumbing.StepChange{Op: protocol.SaveFailure, Name: "charge", Key: "*errors.errorString", Value: []byte("declined")}
	_, _, err := clienthook.Of(task.Delivery(ctx)).ChangeSteps(ctx, []plumbing.StepChange{saved})
	return cmp.Or(err, errorOf(w.run(ctx, "release")), step.Sleep(ctx, "nap", nap))
}

func TestAFailureOf011IsReplayedOnlyForAStepThatHadItsOwnTries(t *testing.T) {
	onBroker(t, func(w *world) {
		isRepaired := false
		job := w.start(func(ctx context.Context) (_ string, err error) {
			switch {
			case w.count("attempt") == 1:
				return "", w.suspendAsIn011(ctx)
			case isRepaired:
				_, err = step.Try(ctx, "charge", w.failing("charge", 0))
			default:
				_, err = step.Run(ctx, "charge", w.failing("charge", 0))
			}
			if failure(err) == nil {
				return "refunded", errorOf(w.run(ctx, "refund"))
			}
			return failure(err).Reason, errorOf(w.run(ctx, "release"))
		})
		w.wantDead(job, "test for a step.FailedError, call the step with step.Try")
		isRepaired = true
		w.retry(job)
		w.wantResult(job, "declined")
		w.wantCount("charge", 0)
		w.wantCount("refund", 0)
		w.wantCount("release", 1)
	})
}

func TestABranchThat011HasCancelledDoesNotGoOnAfterItsCompensation(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantDead(w.startTask(func(ctx context.Context) (string, error) {
			if w.count("attempt") == 1 {
				return "", w.suspendAsIn011(ctx)
			}
			g, branch := errgroup.WithContext(ctx)
			g.Go(func() error { return errorOf(w.run(branch, "ship")) })
			g.Go(func() error { time.Sleep(time.Second); return errorOf(declined(branch, "charge")) })
			g.Wait()
			return "released", errorOf(w.run(ctx, "release"))
		}, task.StepRetries(1)), "0.11 may have cancelled its branch")
		w.wantCount("ship", 0)
	})
}

func TestAFailureOf011ThatTheJobHasGotPastStopsNoLaterErrgroup(t *testing.T) {
	for _, failsInGoroutine := range []bool{false, true} {
		inBothWorlds(t, func(w *world) {
			w.wantResult(w.startTask(func(ctx context.Context) (string, error) {
				if w.count("attempt") == 1 {
					return "", w.suspendAsIn011(ctx)
				}
				if failsInGoroutine {
					var g errgroup.Group
					g.Go(func() error { return errorOf(declined(ctx, "charge")) })
					g.Wait()
					w.run(ctx, "fallback")
				} else {
					declined(ctx, "charge")
				}
				g, branch := errgroup.WithContext(ctx)
				g.Go(func() error { return errorOf(w.run(branch, "notify")) })
				g.Go(func() error { time.Sleep(time.Second); return errorOf(w.run(branch, "release")) })
				return "released", g.Wait()
			}, task.StepRetries(1)), "released")
			w.wantCount("notify", 1)
			w.wantCount("release", 1)
		})
	}
}

func TestOutsideAJobAFunctionFailsAsOnItsLastTry(t *testing.T) {
	values, err := step.Parallel(t.Context(), branches{
		"a": func(ctx context.Context) (string, error) { return declined(ctx, "a") },
		"b": func(context.Context) (string, error) { return "value", nil },
	})
	if failure(err) == nil || !strings.HasPrefix(err.Error(), `branch "a": step "a" has failed`) || values["b"] != "value" {
		t.Errorf("Parallel returns %v and %v", values, err)
	}
}
