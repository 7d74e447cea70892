package step_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

func inBothWorlds(t *testing.T, test func(*world)) {
	t.Run("tasktest", func(t *testing.T) { inMemory(t, test) })
	t.Run("broker", func(t *testing.T) { onBroker(t, test) })
}

func TestACancelledBranchDoesNotShipAfterTheReleaseInAnyReplay(t *testing.T) {
	for _, releasesInBranch := range []bool{false, true} {
		inBothWorlds(t, func(w *world) {
			w.wantResult(w.start(func(ctx context.Context) (string, error) {
				g, branch := errgroup.WithContext(ctx)
				g.Go(func() error {
					if err := w.slow(branch, "pack", "pack"); err != nil {
						return err
					}
					return errorOf(w.run(branch, "ship"))
				})
				g.Go(func() error {
					time.Sleep(500 * time.Millisecond) // a replay reaches "ship" first
					_, err := step.Try(branch, "charge", w.failing("charge", 1), step.Retries(0))
					if releasesInBranch {
						w.slow(ctx, "release", "release")
					}
					return err
				})
				if failure(g.Wait()) != nil && !releasesInBranch {
					w.slow(ctx, "release", "release")
				}
				return "released", step.Sleep(ctx, "nap", nap)
			}), "released")
			w.wantCount("pack", 1)
			w.wantCount("release", 1)
			w.wantCount("ship", 0)
		})
	}
}

func TestABranchGoesOnIfAnotherHandlesItsFailureOrADeploymentHasRemovedThatStep(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			version := w.count("version")
			g, branch := errgroup.WithContext(ctx)
			g.Go(func() error {
				return cmp.Or(w.slow(branch, "pack", "pack"), w.slow(branch, fmt.Sprint("ship ", version), "ship"))
			})
			g.Go(func() error {
				if version == 1 {
					step.Try(branch, "mail", w.failing("mail", 1), step.Retries(0))
				}
				return nil
			})
			return "shipped", cmp.Or(g.Wait(), step.Sleep(ctx, "nap", nap))
		}), "shipped")
		w.wantCount("ship", 2)
	})
}

func TestAFanOutFinishesIfEachPageFailsAtMostOnce(t *testing.T) {
	for _, limit := range []task.Option{task.Retries(1), task.Retries(3), task.StepRetries(2)} {
		inBothWorlds(t, func(w *world) {
			w.wantResult(w.startTask(func(ctx context.Context) (string, error) {
				g, branch := errgroup.WithContext(ctx)
				g.SetLimit(4)
				for page := 0; page < 40 && branch.Err() == nil; page++ {
					name := fmt.Sprint("page ", page)
					g.Go(func() error {
						return step.Do(branch, name, func(context.Context) error {
							if page%3 == 2 && w.count(name) == 1 {
								time.Sleep(time.Millisecond)
								return errors.New("unavailable")
							}
							time.Sleep(time.Second)
							return nil
						})
					})
				}
				return "", g.Wait()
			}, task.WithSteps(), limit), "")
		})
	}
}

func TestAFanOutFinishesIfEachFailureCancelsThePagesAfterIt(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			g, branch := errgroup.WithContext(ctx)
			for page := range 8 {
				name := fmt.Sprint("page ", page)
				g.Go(func() error {
					return step.Do(branch, name, func(ctx context.Context) error {
						select {
						case <-time.After(time.Duration(page+1) * 100 * time.Millisecond):
							return errorOf(w.failing(name, 1)(ctx))
						case <-ctx.Done():
							w.count(name + " is cancelled")
							return ctx.Err()
						}
					})
				})
			}
			return "", g.Wait()
		}), "")
		w.wantCount("page 7 is cancelled", 7)
	})
}

// feedAndRead runs a step that feeds a channel for the given time, and then blocks because its reader has failed.
func (w *world) feedAndRead(ctx context.Context, spawn func(func() error), working time.Duration) error {
	items := make(chan int)
	spawn(func() error {
		return step.Do(ctx, "feed", func(ctx context.Context) error {
			if w.count("feed") == 1 {
				for began := time.Now(); time.Since(began) < working && ctx.Err() == nil; time.Sleep(time.Second) {
					task.Delivery(ctx).Progress("")
				}
			}
			select {
			case items <- 1:
				return nil
			case <-ctx.Done():
				w.count("feed is cancelled")
				return ctx.Err()
			}
		})
	})
	time.Sleep(time.Millisecond)
	return step.Do(ctx, "read", func(context.Context) error {
		if w.count("read") == 1 {
			return errors.New("bad item")
		}
		<-items
		return nil
	})
}

func (w *world) feedAndReadInErrgroup(ctx context.Context, working time.Duration) error {
	g, branch := errgroup.WithContext(ctx)
	g.Go(func() error { return w.feedAndRead(branch, g.Go, working) })
	return g.Wait()
}

func TestAnUnsavedFailureInAnErrgroupCancelsItsSiblingAtOnce(t *testing.T) {
	onBroker(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) { return "", w.feedAndReadInErrgroup(ctx, 0) })
		w.settle()
		w.wantState(job.ID, "done")
	})
}

func TestARetryWaitsForASiblingWithAWarningUntilTheJobStalls(t *testing.T) {
	const working, stalledAfter = 3 * time.Minute, 2 * time.Minute
	for name, limit := range map[string]task.Option{"unsaved": task.WithSteps(), "retry": task.StepRetries(1)} {
		t.Run(name, func(t *testing.T) {
			onBroker(t, func(w *world) {
				w.progressTimeout = 0
				w.must(plumbing.UpdateGroup(w.ctx, w.client, "tasks", protocol.GroupRules{StalledMs: uint64(stalledAfter.Milliseconds())}))
				job := w.startTask(func(ctx context.Context) (string, error) {
					if name == "unsaved" {
						return "", w.feedAndRead(ctx, func(f func() error) { go f() }, working)
					}
					return "", w.feedAndReadInErrgroup(ctx, working)
				}, limit)
				time.Sleep(time.Minute + 2*time.Second)
				if !strings.Contains(w.log.String(), "has waited for parallel steps") {
					w.Errorf("the log is %s", w.log.String())
				}
				time.Sleep(working + stalledAfter - time.Minute - nap)
				w.wantCount("feed is cancelled", 0)
				time.Sleep(2 * nap)
				w.wantCount("feed is cancelled", 1)
				w.wantResult(job, "")
			})
		})
	}
}

func TestACompensationSeesABookingThatMadeNoProgress(t *testing.T) {
	const stalledAfter, booking = 20 * time.Second, 2 * time.Minute
	onBroker(t, func(w *world) {
		w.progressTimeout = 0
		w.must(plumbing.UpdateGroup(w.ctx, w.client, "tasks", protocol.GroupRules{StalledMs: uint64(stalledAfter.Milliseconds())}))
		job := w.startTask(func(ctx context.Context) (string, error) {
			g, branch := errgroup.WithContext(ctx)
			booked := "nothing"
			g.Go(func() error {
				err := step.Do(branch, "book", func(ctx context.Context) error {
					time.Sleep(booking)
					return ctx.Err()
				})
				if err == nil {
					booked = "hotel"
				}
				return err
			})
			g.Go(func() error {
				return step.Do(branch, "pay", func(context.Context) error {
					time.Sleep(time.Second)
					return errors.New("declined")
				})
			})
			if err := g.Wait(); failure(err) == nil {
				return "", err
			}
			return "undo " + booked, nil
		}, task.StepRetries(0))
		time.Sleep(booking)
		w.wantResult(job, "undo hotel")
		if !strings.Contains(w.log.String(), "has waited for parallel steps") {
			w.Errorf("the log is %s", w.log.String())
		}
	})
}

func TestAFailedChildLetsABookingFinishWithoutProgress(t *testing.T) {
	const stalledAfter, booking = 20 * time.Second, 2 * time.Minute
	declined := args{-1}
	onBroker(t, func(w *world) {
		w.progressTimeout = 0
		w.must(plumbing.UpdateGroup(w.ctx, w.client, "tasks", protocol.GroupRules{StalledMs: uint64(stalledAfter.Milliseconds())}))
		job := w.start(func(ctx context.Context) (string, error) {
			g, branch := errgroup.WithContext(ctx)
			booked, isReplay := "nothing", w.count("start") > 1
			g.Go(func() error {
				if !isReplay { // a booking in the first attempt would end before the suspension
					return nil
				}
				err := step.Do(branch, "book", func(ctx context.Context) error {
					time.Sleep(booking)
					return ctx.Err()
				})
				if err == nil {
					booked = "hotel"
				}
				return err
			})
			g.Go(func() error {
				time.Sleep(5 * time.Second) // a replay holds the booking back for 3 s, in case a failure cancels it
				return errorOf(step.Call(branch, "pay", child, declined))
			})
			if err := g.Wait(); failure(err) == nil {
				return "", err
			}
			return "undo " + booked, nil
		})
		time.Sleep(booking)
		w.wantResult(job, "undo hotel")
	})
}

func TestAPostponementLetsASiblingFinishWithoutProgress(t *testing.T) {
	const stalledAfter = 20 * time.Second
	onBroker(t, func(w *world) {
		w.progressTimeout = 0
		w.must(plumbing.UpdateGroup(w.ctx, w.client, "tasks", protocol.GroupRules{StalledMs: uint64(stalledAfter.Milliseconds())}))
		w.wantResult(w.startTask(func(ctx context.Context) (string, error) {
			g, branch := errgroup.WithContext(ctx)
			g.Go(func() error {
				return step.Do(branch, "render", func(ctx context.Context) error {
					w.count("render")
					time.Sleep(2 * stalledAfter)
					return ctx.Err()
				})
			})
			g.Go(func() error {
				return step.Do(branch, "charge", func(context.Context) error {
					time.Sleep(time.Second)
					if w.count("charge") == 1 {
						return client.ErrPostpone(time.Second)
					}
					return nil
				})
			})
			return "", g.Wait()
		}, task.StepRetries(1)), "")
		w.wantCount("render", 1)
	})
}

func TestAnAnsweredWaitDelaysNoReplay(t *testing.T) {
	onBroker(t, func(w *world) {
		job := w.start(func(ctx context.Context) (string, error) {
			g, branch := errgroup.WithContext(ctx)
			g.Go(func() error { return errorOf(w.run(branch, "profile")) })
			g.Go(func() error {
				step.Run(branch, "optional", w.failing("optional", 9))
				return nil
			})
			g.Wait()
			return step.Wait[string](ctx, "turn", 0)
		})
		w.settle()
		w.must(job.Signal(w.ctx, "turn", "bye"))
		w.settle()
		w.wantState(job.ID, "done")
	})
}

func TestAFailureWaitsForTheReplayOfWhatItsCompensationMustUndo(t *testing.T) {
	for _, chargesInBranch := range []bool{false, true} {
		inBothWorlds(t, func(w *world) {
			w.wantResult(w.startTask(func(ctx context.Context) (string, error) {
				hotel := 0
				cancellable, cancel := context.WithCancel(ctx)
				defer cancel()
				g, branch := errgroup.WithContext(cancellable)
				g.Go(func() (err error) {
					select {
					case <-time.After(300 * time.Millisecond):
						hotel, err = w.run(branch, "hotel")
					case <-branch.Done():
					}
					return err
				})
				charge := func() error {
					return step.Do(branch, "charge", func(context.Context) error {
						if w.count("charge") == 1 { // the last try and its replay are faster than the other branch
							time.Sleep(time.Second)
						}
						return errors.New("declined")
					})
				}
				var err error
				if chargesInBranch {
					g.Go(charge)
				} else if err = charge(); err != nil {
					cancel()
				}
				if err = cmp.Or(err, g.Wait()); failure(err) == nil || hotel == 0 {
					return "", err
				}
				return step.Run(ctx, "undo", w.failing("undo", 1))
			}, task.StepRetries(1)), "undo")
		})
	}
}

func TestOnlyTheFirstFailureOfAReplayWaitsForMissingSteps(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantResult(w.startTask(func(ctx context.Context) (string, error) {
			isReplay := w.count("start") > 1
			for page := range 3 {
				if !isReplay {
					w.run(ctx, fmt.Sprint("removed ", page))
				}
				began := time.Now()
				step.Run(ctx, fmt.Sprint("upload ", page), w.failing("upload", 9))
				if time.Since(began) > time.Second {
					w.count("delay")
				}
			}
			return "", step.Sleep(ctx, "nap", nap)
		}, task.StepRetries(0)), "")
		w.wantCount("delay", 1)
	})
}

func TestIsLastAttemptFollowsTheRetriesOfARunningStep(t *testing.T) {
	for _, ofTask := range []int{0, 9} {
		inBothWorlds(t, func(w *world) {
			var areLast []bool
			w.wantResult(w.startTask(func(ctx context.Context) (string, error) {
				step.Do(ctx, "charge", func(ctx context.Context) error {
					areLast = append(areLast, task.Delivery(ctx).IsLastAttempt())
					return errors.New("declined")
				})
				return fmt.Sprint(areLast, task.Delivery(ctx).IsLastAttempt()), nil
			}, task.Retries(ofTask), task.StepRetries(2)), fmt.Sprint("[false false true] ", ofTask == 0))
		})
	}
}

func TestAPlainRetryResumesATimeOutAmongParallelCallsUnlessABranchHasReactedToIt(t *testing.T) {
	for _, reacts := range []bool{false, true} {
		onBroker(t, func(w *world) {
			job := w.start(func(ctx context.Context) (string, error) {
				target, failed := elsewhere, make(chan error, 1)
				if w.count("start") > 3 {
					target = task.New[args]("child")
				}
				go func() { failed <- errorOf(step.Call(ctx, "slow", target, args{}, step.Timeout(nap))) }()
				var g errgroup.Group
				g.Go(func() error {
					if time.Sleep(time.Millisecond); reacts { // the first attempt is suspended by now
						failed <- <-failed
					}
					return errorOf(step.Call(ctx, "healthy", child, args{}))
				})
				return "", errors.Join(g.Wait(), <-failed)
			})
			w.wantDead(job, `"slow" has timed out`)
			if w.retry(job); reacts {
				w.wantDead(job, `"healthy" followed`)
			} else {
				w.wantResult(job, "")
				w.wantCount("child", 2)
			}
		})
	}
}
