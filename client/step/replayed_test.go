package step_test

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"testing"

	"github.com/leasemq/leasemq/client/step"
)

func TestAReplayedFailureTakesTheSamePathOrNone(t *testing.T) {
	job := func(w *world, isMissing func(error) bool) func(context.Context) (string, error) {
		return func(ctx context.Context) (string, error) {
			next := "refund"
			if isMissing(step.Do(ctx, "remove", func(context.Context) error { return os.Remove("no such file") })) {
				next = "create"
			}
			return next, cmp.Or(errorOf(w.run(ctx, next)), step.Sleep(ctx, "nap", nap))
		}
	}
	inBothWorlds(t, func(w *world) {
		w.wantResult(w.start(job(w, func(err error) bool { return errors.Is(err, fs.ErrNotExist) })), "create")
	})
	inBothWorlds(t, func(w *world) {
		w.wantDead(w.start(job(w, func(err error) bool { return errors.As(err, new(*fs.PathError)) })), `the new step "refund"`)
		w.wantCount("refund", 0)
	})
}
