package client_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
)

// Cancelling a message cancels its handler's context with the cause, within a second. The handler's result is not a
// failure, and the message is not delivered again.
func TestCancelledHandler(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		sent, err := c.Producer(client.ProducerOptions{Create: true}).Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte("x")})
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		running, cause, settled := make(chan struct{}), make(chan error, 1), make(chan error, 1)
		k := c.Consumer("g", "jobs", client.ConsumerOptions{Create: true, OnSettled: func(_ *client.Delivery, err error) { settled <- err }})
		ended := make(chan error, 1)
		go func() {
			ended <- k.Run(ctx, func(ctx context.Context, _ *client.Delivery) error {
				close(running) // a second call would panic
				<-ctx.Done()
				cause <- context.Cause(ctx)
				return ctx.Err()
			})
		}()
		<-running
		began := time.Now()
		jobs, err := c.CancelJob(t.Context(), client.JobRef{ID: sent.ID})
		if err != nil || len(jobs) != 1 || jobs[0] != (client.CancelledJob{Group: "g", Was: client.JobRunning, Cancelled: true}) {
			t.Errorf("%+v, %v", jobs, err)
		}
		if err := <-cause; !errors.Is(err, client.ErrCancelled) || time.Since(began) > time.Second {
			t.Errorf("%v after %v", err, time.Since(began))
		}
		if err := <-settled; !errors.Is(err, client.ErrCancelled) {
			t.Errorf("settled: %v", err)
		}
		time.Sleep(time.Minute) // of the bubble
		synctest.Wait()
		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
		if jobs, err := c.CancelJob(t.Context(), client.JobRef{ID: sent.ID, Group: "g"}); err != nil || jobs[0].Cancelled {
			t.Errorf("the second time: %+v, %v", jobs, err)
		}
	})
}

func TestABatchIsStoppedOnlyWhenAllOfItsJobsAreCancelled(t *testing.T) {
	for _, numCancelled := range []int{1, 3} {
		inHouse(t, func(t *testing.T, h *house) {
			c, _ := h.process()
			defer c.Close()
			h.send(c, "jobs", 3)
			ctx, stop := context.WithTimeout(t.Context(), time.Hour)
			defer stop()
			k, numCalls := c.Consumer("g", "jobs", client.ConsumerOptions{Create: true, Batch: 3, BatchWait: time.Second}), 0
			err := k.RunBatch(ctx, func(ctx context.Context, batch []*client.Delivery) error {
				numCalls++
				for _, d := range batch[:numCancelled] {
					if _, err := c.CancelJob(t.Context(), client.JobRef{ID: d.ID}); err != nil {
						t.Error(err)
					}
					time.Sleep(time.Minute) // longer than a lease
				}
				if cause := context.Cause(ctx); (cause != nil) != (numCancelled == 3) || cause != nil && !errors.Is(cause, client.ErrCancelled) {
					t.Errorf("after %d cancellations, the context has the cause %v", numCancelled, cause)
				}
				for i, d := range batch {
					if d.IsCancelled() != (i < numCancelled) {
						t.Errorf("after %d cancellations, job %d has the mark: %t", numCancelled, i, d.IsCancelled())
					}
				}
				return errors.Join(ctx.Err(), batch[0].SaveCheckpoint(ctx, []byte("half")), batch[0].Emit([]byte("output")))
			})
			if stats := k.Stats(); err != nil || numCalls != 1 || int(stats.Acked) != 3-numCancelled || stats.Failed != 0 {
				t.Errorf("after %d cancellations and %d calls: %v, %+v", numCancelled, numCalls, err, stats)
			}
		})
	}
}

// TestCancelDelayed: a message that is not visible yet is taken back.
func TestCancelDelayed(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		sent, err := c.Producer(client.ProducerOptions{Create: true}).Send(t.Context(), &client.Message{Topic: "jobs", Body: []byte("x"), Delay: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.CancelJob(t.Context(), client.JobRef{ID: sent.ID, Group: "g"}); err == nil {
			t.Error("it was cancelled for one group")
		}
		if jobs, err := c.CancelJob(t.Context(), client.JobRef{ID: sent.ID}); err != nil || len(jobs) != 0 {
			t.Errorf("%+v, %v", jobs, err)
		}
		if m, err := c.FindJob(t.Context(), client.JobRef{ID: sent.ID}); err != nil || m.State != client.MessageTakenBack {
			t.Errorf("%+v, %v", m, err)
		}
	})
}

// A cancelled job of an ordered group frees its key when its handler has returned, not when its lease would be over.
func TestCancelledJobFreesItsKey(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		if err := c.CreateGroupWith(t.Context(), "g", client.GroupOptions{Ordered: true, Invisible: time.Hour}); err != nil {
			t.Fatal(err)
		}
		p := c.Producer(client.ProducerOptions{Create: true})
		var sent [2]client.SendResult
		for i := range sent {
			var err error
			if sent[i], err = p.Send(t.Context(), &client.Message{Topic: "jobs", OrderKey: "a", Body: []byte{byte('0' + i)}}); err != nil {
				t.Fatal(err)
			}
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		began, ended := make(chan string, 2), make(chan error, 1)
		go func() {
			ended <- c.Consumer("g", "jobs", client.ConsumerOptions{}).Run(ctx, func(ctx context.Context, d *client.Delivery) error {
				body, err := d.Body()
				began <- string(body)
				if string(body) == "0" {
					<-ctx.Done()
				}
				return errors.Join(err, ctx.Err())
			})
		}()
		<-began
		at := time.Now()
		if _, err := c.CancelJob(t.Context(), client.JobRef{ID: sent[0].ID}); err != nil {
			t.Fatal(err)
		}
		if next := <-began; next != "1" || time.Since(at) > time.Minute {
			t.Errorf("%q began %v after the cancel", next, time.Since(at))
		}
		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}
