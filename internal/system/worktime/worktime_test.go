package worktime

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func wantEnd(t *testing.T, ctx context.Context, began time.Time, after time.Duration, want error) {
	t.Helper()
	<-ctx.Done()
	if took := time.Since(began); took != after || ctx.Err() != want {
		t.Errorf("the context has ended after %v with %v, want %v and %v", took, ctx.Err(), after, want)
	}
}

func TestATimeoutEndsItsChildrenAsADeadlineDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, cause := time.Now(), errors.New("too slow")
		ctx, cancel := WithTimeout(t.Context(), time.Second, cause)
		defer cancel()
		child, cancelChild := context.WithTimeout(ctx, time.Hour)
		defer cancelChild()
		wantEnd(t, child, began, time.Second, context.DeadlineExceeded)
		if ctx.Err() != context.DeadlineExceeded || context.Cause(ctx) != cause || context.Cause(child) != cause {
			t.Errorf("the error is %v, and the causes are %v and %v", ctx.Err(), context.Cause(ctx), context.Cause(child))
		}
	})
}

func TestATimeoutEndsWithItsParentAndByItsCancelFunction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		parent, cancelParent := context.WithCancel(t.Context())
		ctx, cancel := WithTimeout(parent, time.Hour, nil)
		defer cancel()
		time.AfterFunc(time.Second, cancelParent)
		wantEnd(t, ctx, began, time.Second, context.Canceled)

		ctx, cancel = WithTimeout(t.Context(), time.Hour, nil)
		cancel()
		wantEnd(t, ctx, began, time.Second, context.Canceled)
	})
}

func TestOverlappingPausesStopEveryEnclosingTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		task, cancelTask := WithTimeout(t.Context(), 5*time.Second, nil)
		defer cancelTask()
		function, cancelFunction := WithDeadlineOf(context.WithoutCancel(task), task)
		defer cancelFunction()
		step, cancelStep := WithTimeout(function, 2*time.Second, nil)
		defer cancelStep()

		time.Sleep(time.Second)
		time.AfterFunc(30*time.Second, Pause(step))
		time.AfterFunc(time.Minute, Pause(step))
		wantEnd(t, step, began, time.Minute+2*time.Second, context.DeadlineExceeded)
		wantEnd(t, function, began, time.Minute+5*time.Second, context.DeadlineExceeded)
		wantEnd(t, task, began, time.Minute+5*time.Second, context.DeadlineExceeded)
	})
}

func TestADeadlineThatHasPassedEndsTheContextAtOnce(t *testing.T) {
	source, cancelSource := context.WithDeadline(t.Context(), time.Now().Add(-time.Second))
	defer cancelSource()
	ctx, cancel := WithDeadlineOf(t.Context(), source)
	defer cancel()
	if ctx.Err() != context.DeadlineExceeded {
		t.Errorf("the error is %v", ctx.Err())
	}
}
