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
)

var errDeclined = errors.New("declined")

// charge is a plain step that fails the first n times.
func (w *world) charge(ctx context.Context, n int) error {
	return step.Do(ctx, "charge", func(ctx context.Context) error {
		if w.count(step.Key(ctx)) != w.count("charge") {
			w.Error("the key of the step has changed")
		}
		if w.count("try") <= n {
			return fmt.Errorf("card 7: %w", errDeclined)
		}
		return nil
	})
}

func inGoroutine(f func() error) error {
	var g errgroup.Group
	g.Go(f)
	return g.Wait()
}

func TestACompensatedPlainStepNeverRunsAgain(t *testing.T) {
	direct := func(f func() error) error { return f() }
	type place = func(func() error) error
	for name, in := range map[string]struct{ job, charge, release place }{
		"in the handler":     {direct, direct, direct},
		"in one branch":      {inGoroutine, direct, direct},
		"charge in a branch": {direct, inGoroutine, direct},
		"undone in a branch": {direct, direct, inGoroutine},
	} {
		t.Run(name, func(t *testing.T) {
			inBothWorlds(t, func(w *world) {
				w.wantResult(w.start(func(ctx context.Context) (result string, err error) {
					err = in.job(func() error {
						err := in.charge(func() error { return w.charge(ctx, 1) })
						if !errors.Is(err, errDeclined) {
							result = "shipped"
							return err
						}
						w.count(fmt.Sprint("is a FailedError: ", failure(err) != nil))
						result = "released"
						return cmp.Or(in.release(func() error { return errorOf(w.run(ctx, "release")) }), step.Sleep(ctx, "nap", nap))
					})
					return result, err
				}), "released")
				w.wantCount("charge", 1)
				w.wantCount("is a FailedError: false", 1)
				w.wantCount("is a FailedError: true", 1)
			})
		})
	}
}

func TestALoopCanCallAFailedStepAgainWithTheSameKey(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			n := 0
			for ; w.charge(ctx, 3) != nil; n++ {
				if n == 0 {
					continue
				}
				if err := step.Sleep(ctx, fmt.Sprint("back-off ", n), nap); err != nil {
					return "", err
				}
			}
			return fmt.Sprint(n, " failures"), step.Sleep(ctx, "nap", nap)
		}), "3 failures")
		w.wantCount("charge", 4)
	})
}

func TestAStepOfAnUnrelatedBranchLeavesAFailureItsRetry(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			var g errgroup.Group
			g.Go(func() error { time.Sleep(time.Millisecond); return w.charge(ctx, 1) })
			g.Go(func() error { return cmp.Or(w.slow(ctx, "pack", "pack"), w.slow(ctx, "label", "label")) })
			err := cmp.Or(w.slow(ctx, "mail", "mail"), w.slow(ctx, "log", "log"))
			return "shipped", cmp.Or(g.Wait(), err)
		}), "shipped")
	})
}

func TestAStepThatBeginsBeforeTheHandlerWaitsLeavesAFailureItsRetry(t *testing.T) {
	for _, suspends := range []bool{false, true} {
		inBothWorlds(t, func(w *world) {
			w.wantResult(w.start(func(ctx context.Context) (string, error) {
				var g errgroup.Group
				g.Go(func() error { return w.charge(ctx, 1) })
				time.Sleep(5 * time.Millisecond)
				_, err := w.run(ctx, "mail")
				if suspends {
					err = step.Sleep(ctx, "nap", nap)
				}
				return "shipped", cmp.Or(g.Wait(), err)
			}), "shipped")
			w.wantCount("charge", 2)
		})
	}
}

func TestABranchThatIsBetweenStepsLeavesTheHandlersFailureItsRetry(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			var g errgroup.Group
			packed, charged := make(chan error), make(chan struct{})
			g.Go(func() error {
				packed <- errorOf(w.run(ctx, "pack"))
				<-charged
				return errorOf(w.run(ctx, "label"))
			})
			err := cmp.Or(<-packed, w.charge(ctx, 1))
			close(charged)
			return "shipped", cmp.Or(g.Wait(), err)
		}), "shipped")
	})
}

func TestABranchThatFailedDuringAStepOfTheHandlerNeverRunsAfterItsCompensation(t *testing.T) {
	for _, suspends := range []bool{false, true} {
		inBothWorlds(t, func(w *world) {
			w.wantResult(w.start(func(ctx context.Context) (string, error) {
				var g errgroup.Group
				g.Go(func() error { time.Sleep(time.Millisecond); return w.charge(ctx, 1) })
				reserveErr := w.slow(ctx, "reserve", "reserve")
				if err := g.Wait(); reserveErr != nil || !errors.Is(err, errDeclined) {
					return "shipped", cmp.Or(reserveErr, err)
				}
				_, err := w.run(ctx, "release")
				if suspends {
					err = step.Sleep(ctx, "nap", nap)
				} else if w.count("end") == 1 {
					err = errors.New("the attempt fails after its compensation")
				}
				return "released", err
			}), "released")
			w.wantCount("charge", 1)
			w.wantCount("release", 1)
		})
	}
}

func TestAJobThatWasSuspendedWithoutItsSavedFailureFinishes(t *testing.T) {
	inBothWorlds(t, func(w *world) {
		w.wantResult(w.start(func(ctx context.Context) (string, error) {
			if w.count("attempt") > 1 { // the first attempt stores what 0.10 did
				if err := w.charge(ctx, 9); errors.Unwrap(err) != errDeclined {
					return "", err
				}
			}
			w.run(ctx, "release")
			return "released", cmp.Or(step.Sleep(ctx, "one", nap), step.Sleep(ctx, "two", nap))
		}), "released")
	})
}
