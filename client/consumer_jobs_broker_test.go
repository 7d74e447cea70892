package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// runConsumer runs a consumer of the group g until the returned function is called.
func (h *house) runConsumer(c *client.Client, o client.ConsumerOptions, handle client.Handler) (stop func()) {
	ctx, cancel := context.WithCancel(h.t.Context())
	o.Logger = slog.New(slog.NewTextHandler(&h.lines, nil))
	var running sync.WaitGroup
	running.Go(func() { _ = c.Consumer("g", "jobs", o).Run(ctx, handle) })
	return func() {
		cancel()
		running.Wait()
	}
}

func (h *house) createJobs(c *client.Client, g client.GroupOptions) {
	ctx := h.t.Context()
	if err := errors.Join(c.CreateTopicWith(ctx, "jobs", client.TopicOptions{Queues: 1}), c.CreateGroupWith(ctx, "g", g)); err != nil {
		h.t.Fatal(err)
	}
}

func TestConsumerNeverStartsAJobThatItIsStillRunning(t *testing.T) {
	for name, x := range map[string]struct {
		group    client.GroupOptions
		consumer client.ConsumerOptions
		reset    bool
	}{
		"released as stalled": {group: client.GroupOptions{Stalled: 5 * time.Second, OnStalled: client.OnStalledRelease}},
		"progress timeout": {
			group: client.GroupOptions{Invisible: 5 * time.Second}, consumer: client.ConsumerOptions{ProgressTimeout: time.Second},
		},
		"short lease expired": {
			group: client.GroupOptions{Invisible: 500 * time.Millisecond}, consumer: client.ConsumerOptions{NoRenewals: true},
		},
		"group reset": {reset: true},
	} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				c, _ := h.process()
				defer c.Close()
				h.createJobs(c, x.group)
				h.send(c, "jobs", 1)
				var hung, done, attempt atomic.Int32
				free := make(chan struct{})
				x.consumer.Workers = 4
				defer h.runConsumer(c, x.consumer, func(_ context.Context, d *client.Delivery) error {
					if d.Offset == 0 {
						hung.Add(1)
						<-free
						return nil
					}
					done.Add(1)
					return nil
				})()
				defer close(free)
				wantAttempt := int32(2)
				if time.Sleep(time.Second); x.reset {
					wantAttempt = 1
					if _, err := c.ResetGroup(t.Context(), "g", client.Earliest(), client.ResetOptions{}); err != nil {
						t.Fatal(err)
					}
				}
				time.Sleep(time.Minute)
				h.sendFrom(c, "jobs", 1, 10)
				if time.Sleep(100 * time.Millisecond); hung.Load() != 1 || done.Load() != 10 {
					t.Fatalf("%d handlers hang in the same job, and %d of 10 other jobs are done", hung.Load(), done.Load())
				}
				if n := strings.Count(h.lines.String(), "was delivered again"); n != 1 {
					t.Errorf("the log reports the repeated delivery %d times", n)
				}

				other, _ := h.process()
				defer other.Close()
				defer h.runConsumer(other, client.ConsumerOptions{}, func(_ context.Context, d *client.Delivery) error {
					attempt.Store(int32(d.Attempt))
					return nil
				})()
				if time.Sleep(3 * time.Second); attempt.Load() != wantAttempt {
					t.Errorf("another consumer gets attempt %d, want %d", attempt.Load(), wantAttempt)
				}
			})
		})
	}
}

// A released job keeps its place in the queue and gets its start back, so it could take every start of the group.
func TestHungJobLeavesTheStartsOfARateToOthers(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.createJobs(c, client.GroupOptions{
			MaxRate: 30, RatePer: time.Minute, Stalled: 5 * time.Second, OnStalled: client.OnStalledRelease,
		})
		h.send(c, "jobs", 1)
		var runs, done atomic.Int32
		free := make(chan struct{})
		letReturn := sync.OnceFunc(func() { close(free) })
		defer h.runConsumer(c, client.ConsumerOptions{Workers: 4}, func(_ context.Context, d *client.Delivery) error {
			if d.Offset != 0 {
				done.Add(1)
			} else if runs.Add(1) == 1 {
				<-free
			}
			return nil
		})()
		defer letReturn()
		time.Sleep(time.Minute)
		h.sendFrom(c, "jobs", 1, 20)
		if time.Sleep(time.Minute); runs.Load() != 1 || done.Load() != 20 {
			t.Fatalf("the hung job has started %d times, and %d of 20 other jobs are done", runs.Load(), done.Load())
		}
		letReturn()
		if time.Sleep(3 * time.Second); runs.Load() != 2 {
			t.Error("the job does not start again soon after its handler has returned")
		}
	})
}

// The connection is cut while the job is cancelled, so the worker learns of it only when it has lost its session.
func TestAckOfACancelledJobIsNotReportedAsAccepted(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, line := h.process()
		defer c.Close()
		operator, _ := h.process()
		defer operator.Close()
		h.createJobs(c, client.GroupOptions{})
		h.send(c, "jobs", 1)
		started, finish, settled := make(chan client.MessageID), make(chan struct{}), make(chan error, 1)
		o := client.ConsumerOptions{OnSettled: func(_ *client.Delivery, err error) { settled <- err }}
		defer h.runConsumer(c, o, func(_ context.Context, d *client.Delivery) error {
			started <- d.ID
			<-finish
			return nil
		})()
		id := <-started
		line.set(true)
		time.Sleep(100 * time.Millisecond)
		_, err := operator.CancelJob(t.Context(), client.JobRef{ID: id, Group: "g"})
		close(finish)
		time.Sleep(time.Minute)
		line.set(false)
		if got := <-settled; err != nil || !errors.Is(got, client.ErrAlreadySettled) {
			t.Errorf("cancel: %v; the result of the ack: %v", err, got)
		}
	})
}

// The backlog is long enough for overlapping pops, and for later answers to land in the memory of earlier ones.
func TestBacklogIsHandledIntactWithReusedMemory(t *testing.T) {
	const messages = 3072
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.sendFrom(c, "jobs", 10_000, messages) // bodies of equal length, so that every buffer fits
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var mu sync.Mutex
		handled, settled := map[client.MessageID]string{}, map[string]bool{}
		err := c.Consumer("g", "jobs", client.ConsumerOptions{
			Create: true, Workers: 8, Prefetch: 1000, ReuseMemory: true,
			OnSettled: func(d *client.Delivery, err error) {
				body, _ := d.Body()
				mu.Lock()
				defer mu.Unlock()
				if err != nil || string(body) != handled[d.ID] || settled[string(body)] {
					t.Errorf("%v was handled with the body %q, and settled with %q and %v", d, handled[d.ID], body, err)
				}
				if settled[string(body)] = true; len(settled) == messages || t.Failed() {
					stop()
				}
			},
		}).Run(ctx, func(_ context.Context, d *client.Delivery) error {
			body, err := d.Body()
			mu.Lock()
			defer mu.Unlock()
			handled[d.ID] = string(body)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		for i := range messages {
			if body := fmt.Sprint(10_000 + i); !settled[body] {
				t.Fatalf("the message %s was not settled", body)
			}
		}
	})
}
