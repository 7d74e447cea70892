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
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

// A consumer whose handler is stuck is found out, though its leases are renewed all the time. One that tells of its
// progress never is, however long it takes and however many messages wait behind it.
func TestStalledConsumer(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		operator, _ := h.process()
		defer operator.Close()
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		for _, group := range []string{"stuck", "busy"} {
			must(operator.CreateGroupWith(t.Context(), group, client.GroupOptions{Stalled: 5 * time.Minute, Invisible: time.Minute, MaxRenewals: client.UnlimitedRenewals}))
		}
		producer := c.Producer(client.ProducerOptions{Create: true})
		for range 5 {
			_, err := producer.Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte("x")})
			must(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error, 2)
		run := func(group string, handle client.Handler) {
			go func() { ended <- c.Consumer(group, "jobs", client.ConsumerOptions{Prefetch: 3}).Run(ctx, handle) }()
		}
		var free atomic.Bool
		run("stuck", func(ctx context.Context, _ *client.Delivery) error {
			for !free.Load() && ctx.Err() == nil {
				time.Sleep(time.Second) // of the bubble
			}
			return nil
		})
		run("busy", func(ctx context.Context, d *client.Delivery) error {
			for ctx.Err() == nil {
				d.Progress("")
				select {
				case <-ctx.Done():
				case <-time.After(4 * time.Minute):
				}
			}
			return nil
		})
		look := func(stuck bool) {
			t.Helper()
			counts, err := plumbing.StalledConsumers(t.Context(), operator)
			must(err)
			for s, err := range operator.Sessions(t.Context(), "") {
				must(err)
				want := stuck && s.Group == "stuck"
				if s.Leases < 2 && !free.Load() {
					t.Errorf("%s holds %d messages", s.Group, s.Leases)
				}
				if (s.Stalled > 0) != want || (counts[s.Group] == 1) != want {
					t.Errorf("%s, stalled for %v, %d of the group", s.Group, s.Stalled, counts[s.Group])
				}
			}
		}
		time.Sleep(5*time.Minute - 5*time.Second)
		look(false)
		time.Sleep(10 * time.Second)
		look(true)
		time.Sleep(time.Hour)
		look(true)
		free.Store(true)
		time.Sleep(10 * time.Second)
		look(false)
		stop()
		for range 2 {
			if err := <-ended; err != nil && !errors.Is(err, context.Canceled) {
				t.Error(err)
			}
		}
	})
}

// The messages of a consumer whose handler is stuck go to others if its group says so, those that wait behind it, too.
// The context of the handler ends, and the consumer takes none again while it does not return.
func TestStalledConsumerIsReleased(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		stuck, _ := h.process()
		defer stuck.Close()
		well, _ := h.process()
		defer well.Close()
		if err := well.CreateGroupWith(t.Context(), "g", client.GroupOptions{Stalled: 2 * time.Minute, OnStalled: client.OnStalledRelease}); err != nil {
			t.Fatal(err)
		}
		h.send(well, "jobs", 3)
		ctx, stop := context.WithCancel(t.Context())
		ended, why, free, done := make(chan error, 2), make(chan error, 10), make(chan struct{}), make(chan *client.Delivery, 10)
		go func() {
			ended <- stuck.Consumer("g", "jobs", client.ConsumerOptions{Prefetch: 5}).Run(ctx, func(ctx context.Context, _ *client.Delivery) error {
				<-ctx.Done()
				why <- context.Cause(ctx)
				<-free
				return nil
			})
		}()
		began := time.Now()
		if err := <-why; !errors.Is(err, client.ErrReleased) || time.Since(began) < 2*time.Minute || time.Since(began) > 2*time.Minute+5*time.Second {
			t.Errorf("the context of the handler has ended after %v with %v", time.Since(began), err)
		}
		time.Sleep(10 * time.Minute)
		go func() {
			ended <- well.Consumer("g", "jobs", client.ConsumerOptions{}).Run(ctx, func(_ context.Context, d *client.Delivery) error {
				done <- d
				return nil
			})
		}()
		began = time.Now()
		for range 3 {
			if d := <-done; d.Expiries != 1 || time.Since(began) > time.Second {
				t.Errorf("others got it after %v, with %d expiries", time.Since(began), d.Expiries)
			}
		}
		stalled := func() (n int) {
			for s, err := range well.Sessions(t.Context(), "g") {
				if err != nil {
					t.Fatal(err)
				}
				if s.Stalled > 0 {
					n++
				}
			}
			return n
		}
		if n := stalled(); n != 1 {
			t.Errorf("%d are stalled while the handler does not return", n)
		}
		close(free)
		time.Sleep(4 * time.Second) // the consumer reports its recovery with the next heartbeat
		if n := stalled(); n != 0 {
			t.Errorf("%d are stalled", n)
		}
		stop()
		<-ended
		<-ended
	})
}

// The broker reports the releases of a stalled consumer one by one, and the first may be that of a prefetched message.
func TestABusyConsumerDoesNotPrefetchAReleasedMessageAgain(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		if err := c.CreateGroupWith(t.Context(), "g", client.GroupOptions{}); err != nil {
			t.Fatal(err)
		}
		sendJob(t, c, client.Message{})
		second := sendJob(t, c, client.Message{})
		ctx, stop := context.WithCancel(t.Context())
		ended, finish := make(chan error), make(chan struct{})
		var handled atomic.Int32
		go func() {
			ended <- c.Consumer("g", second.Topic, client.ConsumerOptions{Prefetch: 1}).Run(ctx, func(context.Context, *client.Delivery) error {
				<-finish
				handled.Add(1)
				return nil
			})
		}()
		time.Sleep(time.Second)
		if _, err := admin.ReleaseLease(ctx, c, "g", second.ID, 0); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		if view, err := c.InspectJob(ctx, second); err != nil || view.State != "ready" {
			t.Errorf("the released job is %s, %v", view.State, err)
		}
		close(finish)
		time.Sleep(time.Second)
		if n := handled.Load(); n != 2 {
			t.Errorf("the consumer handled %d jobs after its handler had returned, want 2", n)
		}
		stop()
		<-ended
	})
}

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
		err := errors.Join(c.CreateTopicWith(t.Context(), "jobs", client.TopicOptions{Queues: 1}), c.CreateGroupWith(t.Context(), "g", g))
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
		_, err = admin.ReleaseLease(h.t.Context(), w.operator, "g", first.Messages[0].ID, 0)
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
		if err := errors.Join(c.CreateTopicWith(ctx, "jobs", client.TopicOptions{Queues: 2}), c.CreateGroupWith(ctx, "g", rules)); err != nil {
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
