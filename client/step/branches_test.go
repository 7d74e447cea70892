package step_test

import (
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

func TestAFanOutFinishesIfEachPageFailsAtMostOnce(t *testing.T) {
	for _, limit := range []task.Option{task.Retries(2), task.StepRetries(2)} {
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

func TestARetryWaitsForASiblingWithAWarningUntilTheJobStalls(t *testing.T) {
	const working, stalledAfter = 3 * time.Minute, 2 * time.Minute
	for _, name := range []string{"goroutine", "errgroup"} {
		t.Run(name, func(t *testing.T) {
			onBroker(t, func(w *world) {
				w.progressTimeout = 0
				w.must(plumbing.UpdateGroup(w.ctx, w.client, "tasks", protocol.GroupRules{StalledMs: uint64(stalledAfter.Milliseconds())}))
				job := w.startTask(func(ctx context.Context) (string, error) {
					if name == "goroutine" {
						return "", w.feedAndRead(ctx, func(f func() error) { go f() }, working)
					}
					return "", w.feedAndReadInErrgroup(ctx, working)
				}, task.WithSteps())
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
	badCard := args{-1}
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
				time.Sleep(5 * time.Second)
				return errorOf(step.Call(branch, "pay", child, badCard))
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
			isRepaired := false
			job := w.start(func(ctx context.Context) (string, error) {
				target := elsewhere
				if isRepaired {
					target = task.New[args]("child")
				}
				return parallel(ctx, branches{
					"slow": func(ctx context.Context) (string, error) {
						_, err := step.Call(ctx, "slow", target, args{}, step.Timeout(nap))
						if failure(err) != nil && reacts {
							w.run(ctx, "reaction")
						}
						return "", err
					},
					"healthy": func(ctx context.Context) (string, error) {
						return "", errorOf(step.Call(ctx, "healthy", child, args{}))
					},
				})
			})
			w.wantDead(job, `"slow" has timed out`)
			isRepaired = true
			if w.retry(job); reacts {
				w.wantDead(job, `"reaction" followed`)
			} else {
				w.wantResult(job, "map[healthy: slow:]")
				w.wantCount("child", 2)
			}
		})
	}
}
