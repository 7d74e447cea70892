package client_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// busyWorker is a consumer whose handler hangs in the first attempt of offset 0, and reports progress for other jobs.
type busyWorker struct {
	operator *client.Client
	line     *line
	hung     context.Context // of the handler that hangs
	free     func()          // lets it return
	retried  atomic.Int32    // the expiries of the second attempt of offset 0
}

// withBusyWorker runs a test beside a busyWorker in a group that allows a minute without progress.
func withBusyWorker(t *testing.T, g client.GroupOptions, o client.ConsumerOptions, test func(*house, *busyWorker)) {
	inHouse(t, func(t *testing.T, h *house) {
		c, l := h.process()
		defer c.Close()
		operator, _ := h.process()
		defer operator.Close()
		g.Stalled, g.Invisible = time.Minute, time.Hour
		err := errors.Join(c.CreateTopic(t.Context(), "jobs", 1), c.CreateGroupWith(t.Context(), "g", g))
		if err != nil {
			t.Fatal(err)
		}
		h.send(c, "jobs", 3)
		free, hung := make(chan struct{}), make(chan context.Context, 1)
		w := &busyWorker{operator: operator, line: l, free: sync.OnceFunc(func() { close(free) })}
		handle := func(ctx context.Context, d *client.Delivery) error {
			switch {
			case d.Offset == 0 && d.Attempt == 1:
				d.Progress("calling the bank")
				hung <- ctx
				<-free
			case d.Offset == 0:
				w.retried.Store(int32(d.Expiries))
			}
			for ; d.Offset > 0 && ctx.Err() == nil; time.Sleep(10 * time.Second) {
				if d.Offset == 1 {
					d.Progress("")
				} else {
					_ = d.SaveCheckpoint(ctx, []byte("half"))
				}
			}
			if cause := context.Cause(ctx); d.Offset > 0 && errors.Is(cause, client.ErrLeaseLost) {
				t.Errorf("the handler of offset %d makes progress, but was cancelled: %v", d.Offset, cause)
			}
			return nil
		}
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		defer w.free()
		o.Workers, o.FinishWithin, o.StopWithin = 4, -1, time.Minute
		o.Logger = slog.New(slog.NewTextHandler(&h.lines, nil))
		running.Go(func() { _ = c.Consumer("g", "jobs", o).Run(ctx, handle) })
		w.hung = <-hung
		test(h, w)
	})
}

// stalledFor returns for how long the only session of the group has been stalled, or 0.
func stalledFor(h *house, c *client.Client) time.Duration {
	for s, err := range c.Sessions(h.t.Context(), "g") {
		if err != nil {
			h.t.Fatal(err)
		}
		return s.Stalled
	}
	return 0
}

func TestHungHandlerMarksABusyConsumer(t *testing.T) {
	withBusyWorker(t, client.GroupOptions{}, client.ConsumerOptions{}, func(h *house, w *busyWorker) {
		if time.Sleep(58 * time.Second); stalledFor(h, w.operator) != 0 {
			h.t.Error("the consumer is marked before the group's limit")
		}
		time.Sleep(32 * time.Second)
		if got := stalledFor(h, w.operator); got.Round(time.Second) != 90*time.Second || w.hung.Err() != nil {
			h.t.Errorf("after 90 s the consumer is stalled for %v, and the handler's context has %v", got, w.hung.Err())
		}
		if logged := h.lines.String(); strings.Count(logged, "calling the bank") != 1 {
			h.t.Errorf("the handler must be logged once, with its note: %s", logged)
		}
		w.free()
		if time.Sleep(4 * time.Second); stalledFor(h, w.operator) != 0 {
			h.t.Error("the consumer is still marked after the handler has returned")
		}
	})
}

// The rule applies to handlers that already hang. The consumer stays marked while the handler ignores its context.
func TestHungHandlerIsReleased(t *testing.T) {
	withBusyWorker(t, client.GroupOptions{}, client.ConsumerOptions{}, func(h *house, w *busyWorker) {
		time.Sleep(2 * time.Minute)
		err := w.operator.UpdateGroupWith(h.t.Context(), "g", client.GroupOptions{OnStalled: client.OnStalledRelease})
		time.Sleep(4 * time.Second)
		if cause := context.Cause(w.hung); err != nil || !errors.Is(cause, client.ErrReleased) {
			h.t.Errorf("update: %v; cause: %v", err, cause)
		}
		if time.Sleep(time.Minute); stalledFor(h, w.operator) == 0 {
			h.t.Error("the consumer is not marked, although its handler has not returned")
		}
		w.free()
		if time.Sleep(2 * time.Second); w.retried.Load() != 1 {
			h.t.Errorf("the next attempt has %d expiries", w.retried.Load())
		}
	})
}

func TestHungHandlerLearnsOfAReleaseThatItMissed(t *testing.T) {
	rules := client.GroupOptions{OnStalled: client.OnStalledRelease}
	withBusyWorker(t, rules, client.ConsumerOptions{}, func(h *house, w *busyWorker) {
		first, err := w.operator.Peek(h.t.Context(), "jobs", 0, 0, 1)
		if err != nil {
			h.t.Fatal(err)
		}
		w.line.set(true)
		time.Sleep(100 * time.Millisecond)
		_, err = w.operator.ReleaseLease(h.t.Context(), "g", first.Messages[0].ID, 0)
		w.line.set(false)
		if time.Sleep(50 * time.Second); err != nil || w.hung.Err() != nil {
			h.t.Fatalf("the push was not lost: %v, %v", err, w.hung.Err())
		}
		if time.Sleep(15 * time.Second); !errors.Is(context.Cause(w.hung), client.ErrReleased) {
			h.t.Errorf("the cause is %v", context.Cause(w.hung))
		}
	})
}

func TestLongerProgressTimeoutOverridesTheGroup(t *testing.T) {
	rules := client.GroupOptions{OnStalled: client.OnStalledRelease}
	withBusyWorker(t, rules, client.ConsumerOptions{ProgressTimeout: 5 * time.Minute}, func(h *house, w *busyWorker) {
		if time.Sleep(4 * time.Minute); w.hung.Err() != nil || stalledFor(h, w.operator) != 0 {
			h.t.Errorf("the handler is treated as stalled before its ProgressTimeout: %v", context.Cause(w.hung))
		}
	})
}

func TestHungHandlerMarksABusyMemberOfAnAssignedGroup(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		ctx, stop := context.WithCancel(t.Context())
		rules := client.GroupOptions{Assigned: true, Stalled: time.Minute}
		if err := errors.Join(c.CreateTopic(ctx, "jobs", 2), c.CreateGroupWith(ctx, "g", rules)); err != nil {
			t.Fatal(err)
		}
		h.send(c, "jobs", 1) // each batch goes to the next queue
		h.send(c, "jobs", 1)
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		var started atomic.Int32
		consumer := c.Consumer("g", "jobs", client.ConsumerOptions{FinishWithin: -1, StopWithin: time.Minute})
		running.Go(func() {
			_ = consumer.RunAssigned(ctx, func(ctx context.Context, d *client.Delivery) error {
				for started.Add(1); ctx.Err() == nil; time.Sleep(10 * time.Second) {
					if d.Queue == 1 {
						d.Progress("")
					}
				}
				return nil
			})
		})
		if time.Sleep(90 * time.Second); started.Load() != 2 || stalledFor(h, c) < time.Minute {
			t.Errorf("%d handlers have started, and the member is stalled for %v", started.Load(), stalledFor(h, c))
		}
	})
}
