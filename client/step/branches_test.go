package step_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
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

func TestAnUnsavedFailureInAnErrgroupCancelsOnlyASiblingThatDoesNotEnd(t *testing.T) {
	inMemory(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			g, branch := errgroup.WithContext(ctx)
			g.Go(func() error { return w.slow(branch, "paid", "paid") })
			g.Go(func() error {
				return step.Do(branch, "endless", func(ctx context.Context) error {
					if w.count("endless") == 1 {
						<-ctx.Done()
					}
					return ctx.Err()
				})
			})
			time.Sleep(time.Millisecond)
			g.Go(func() error { return errorOf(step.Run(branch, "flaky", w.failing("flaky", 1))) })
			return "", g.Wait()
		}), "")
		w.wantCount("paid", 1)
	})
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
