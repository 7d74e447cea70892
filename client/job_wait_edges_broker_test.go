package client_test

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"testing"
	"time"
	"weak"

	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

func TestWaitLeavesASilentConnection(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		waiter, _ := h.process() // it has no session, whose heartbeats would notice the silence
		defer waiter.Close()
		f := follow(t, waiter, sendJob(t, c, client.Message{}))
		s, d := popJob(t, c, "g")
		h.server.Drop(brokertest.ToClients, protocol.OpWait, 1)
		ackWith(t, s, d, "found")
		time.Sleep(time.Minute)
		f.returns(t, "found")
	})
}

func TestAResultIsFoundByItsIDAloneAfterItsMessageIsDeleted(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		mustSucceed(t, c.CreateTopicWith(t.Context(), "jobs", client.TopicOptions{Queues: 1, MaxAge: 5 * time.Second}))
		job := sendJob(t, c, client.Message{})
		s, d := popJob(t, c, "g")
		ackWith(t, s, d, "kept")
		time.Sleep(time.Minute)
		if _, err := c.FindJob(t.Context(), client.JobRef{ID: job.ID}); err == nil {
			t.Fatal("the topic still has the message")
		}
		follow(t, c, client.JobRef{ID: job.ID}).returns(t, "kept")

		mustSucceed(t, c.CreateTopicWith(t.Context(), "other", client.TopicOptions{Queues: 1}))
		follow(t, c, client.JobRef{Topic: "other", ID: job.ID}).fails(t, client.ErrMessageNotFound, "other")
	})
}

// Such a job stays leased until its handler has stopped.
func TestWaitLearnsAtOnceThatALeasedJobWithAKeyIsCancelled(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		mustSucceed(t, c.CreateGroupWith(t.Context(), "g", client.GroupOptions{Ordered: true}))
		job := sendJob(t, c, client.Message{OrderKey: "k"})
		popJob(t, c, "g")
		f := follow(t, c, job)
		f.stillWaits(t)
		_, err := c.CancelJob(t.Context(), client.JobRef{ID: job.ID})
		mustSucceed(t, err)
		f.endsAs(t, client.EndingCancelled)
	})
}

func TestEmitSucceedsWhileALeaseIsBeingReclaimed(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		worker, way := h.process()
		defer worker.Close()
		f := follow(t, c, sendJob(t, c, client.Message{}))
		tokens := make(chan string, 2)
		tokens <- "before "
		r := start(worker, client.ConsumerOptions{OnOutage: client.ContinueInOutage, Invisible: time.Hour}, func(_ context.Context, d *client.Delivery) error {
			for token := range tokens {
				if err := d.Emit([]byte(token)); err != nil {
					t.Errorf("Emit of %q: %v", token, err)
				}
			}
			return d.SetResult([]byte("kept"))
		})
		defer r.stop(t)
		time.Sleep(time.Second)
		way.set(true)
		time.Sleep(2 * time.Minute) // the session ends
		h.server.Hold(brokertest.ToClients, protocol.OpRegister)
		lost := r.Session()
		way.set(false)
		for lost != nil && lost.Err() == nil {
			time.Sleep(10 * time.Millisecond)
		}
		tokens <- "during"
		time.Sleep(100 * time.Millisecond)
		h.server.Pass(brokertest.ToClients, protocol.OpRegister)
		time.Sleep(10 * time.Second)
		close(tokens)
		f.returns(t, "kept")
		f.shows(t, "before during", 1)
	})
}

func TestOutputOfAnAbandonedLeaseIsForgotten(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		s, err := c.Register(t.Context(), "g", client.RegisterOptions{Create: true})
		mustSucceed(t, err)
		// abandon runs a new job and acks its receipt, so that the session does not learn which lease has ended.
		abandon := func(output string) *client.Batch {
			job := sendJob(t, c, client.Message{})
			b, err := s.Pop(t.Context(), client.PopOptions{Topic: "jobs", Max: 1, Await: time.Second, Invisible: time.Second})
			mustSucceed(t, err)
			mustSucceed(t, b.Deliveries[0].Emit([]byte(output)))
			follow(t, c, job).shows(t, output, 0)
			_, err = s.AckReceipts(t.Context(), []client.AckEntry{{Receipt: b.Deliveries[0].Receipt}})
			mustSucceed(t, err)
			time.Sleep(10 * time.Second)
			return b
		}
		// The next batch reuses the memory of a released one.
		for _, output := range []string{"one", "two", "three"} {
			abandon(output).Release()
		}

		first := weak.Make(abandon("first").Deliveries[0])
		for range 20 {
			abandon("more")
		}
		if runtime.GC(); first.Value() != nil {
			t.Error("the session still keeps a lease that ended long ago, with its output")
		}
	})
}

func TestAResultComesWithTheNumberOfAttempts(t *testing.T) {
	withClient(t, func(t *testing.T, h *house, c *client.Client) {
		job := sendJob(t, c, client.Message{Tag: "urgent"})
		s, err := c.Register(t.Context(), "g", client.RegisterOptions{Create: true})
		mustSucceed(t, err)
		b, err := s.Pop(t.Context(), client.PopOptions{Topic: "jobs", Max: 1, FilterTags: []string{"urgent"}})
		mustSucceed(t, err)
		ackWith(t, s, b.Deliveries[0], "done")
		if v, err := c.InspectJob(t.Context(), job); err != nil || v.Attempt != 1 {
			t.Errorf("%+v, %v", v, err)
		}
	})
}

func TestAnAbandonedWaitIsFreedAtOnce(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		shop, root := h.shopWithLimits(admin.UserLimit{Number: protocol.LimitUnderWay, Value: 3})
		defer shop.Close()
		defer root.Close()
		job := sendJob(t, root, client.Message{})
		for i := range 5 {
			ctx, cancel := context.WithCancel(t.Context())
			time.AfterFunc(time.Second, cancel)
			if _, err := shop.Wait(ctx, job); !errors.Is(err, context.Canceled) {
				t.Fatal(err)
			}
			time.Sleep(100 * time.Millisecond)
			if n := statOf(t, root, "waits_parked"); n != 0 {
				t.Fatalf("%d requests still wait after %d callers have left", n, i+1)
			}
		}
		if n := statOf(t, root, "user_limit_refusals_under_way"); n != 0 {
			t.Errorf("%d requests were throttled", n)
		}
	})
}

func TestFollowingAJobDoesNotUseUpTheRateOfItsUser(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		shop, root := h.shopWithLimits(admin.UserLimit{Number: protocol.LimitRequests, Value: 5})
		defer shop.Close()
		defer root.Close()
		job := sendJob(t, root, client.Message{})
		s, d := popJob(t, root, "g")
		f := follow(t, shop, job)
		for range 100 {
			mustSucceed(t, d.Emit([]byte("x")))
			time.Sleep(30 * time.Millisecond)
		}
		sendJob(t, shop, client.Message{})
		if n := statOf(t, root, "user_limit_refusals_requests"); n != 0 {
			t.Errorf("%d requests were throttled", n)
		}
		ackWith(t, s, d, "whole")
		f.returns(t, "whole")
		f.shows(t, strings.Repeat("x", 100), 0)
	})
}

func TestEmitCountsAsProgressAfterTheOutputIsCut(t *testing.T) {
	for name, first := range map[string]int{"at the limit": client.MaxOutputBytes, "beyond it": client.MaxOutputBytes + 1} {
		t.Run(name, func(t *testing.T) {
			withClient(t, func(t *testing.T, h *house, c *client.Client) {
				h.createJobs(c, client.GroupOptions{Stalled: 5 * time.Second, OnStalled: client.OnStalledRelease})
				job := sendJob(t, c, client.Message{})
				s, d := popJob(t, c, "g")
				_ = d.Emit(make([]byte, first))
				for range 20 {
					time.Sleep(time.Second)
					if err := d.Emit([]byte("x")); !errors.Is(err, client.ErrTooLarge) {
						t.Fatal(err)
					}
					if groups, err := plumbing.StalledConsumers(t.Context(), c); err != nil || len(groups) > 0 {
						t.Fatalf("stalled: %v, %v", groups, err)
					}
				}
				ackWith(t, s, d, "whole")
				follow(t, c, job).returns(t, "whole")
			})
		})
	}
}
