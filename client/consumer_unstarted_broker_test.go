package client_test

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/mmaplog"
)

// sendCopies sends n copies of m to the topic jobs.
func (h *house) sendCopies(c *client.Client, n int, m client.Message) {
	h.t.Helper()
	m.Topic = "jobs"
	if _, err := c.Producer(client.ProducerOptions{}).SendBatch(h.t.Context(), "jobs", slices.Repeat([]*client.Message{&m}, n)); err != nil {
		h.t.Fatal(err)
	}
}

// deadJobs returns the dead letters of the group g.
func (h *house) deadJobs(c *client.Client) (list []*client.DeadLetter) {
	h.t.Helper()
	for d, err := range c.DeadLetters(h.t.Context(), "g", client.DeadQuery{}) {
		if err != nil {
			h.t.Fatal(err)
		}
		list = append(list, d)
	}
	return list
}

func TestNoJobStartsAfterItsDeadline(t *testing.T) {
	const jobs, jobTime, within = 1000, 100 * time.Millisecond, 21 * time.Second
	for name, x := range map[string]struct {
		consumer     client.ConsumerOptions
		flush, delay time.Duration
	}{
		"slow commits":   {consumer: client.ConsumerOptions{Workers: 4}, flush: 2 * time.Second},
		"no prefetch":    {consumer: client.ConsumerOptions{Workers: 4, Prefetch: -1}, flush: 2 * time.Second},
		"fixed prefetch": {consumer: client.ConsumerOptions{Workers: 2, Prefetch: 50}},
		"one worker":     {consumer: client.ConsumerOptions{Prefetch: 50}},
		"delayed jobs":   {consumer: client.ConsumerOptions{Workers: 2, Prefetch: 50}, delay: 2 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			disk := &slowDisk{FS: mmaplog.OS}
			inHouseOn(t, disk, mmaplog.SyncAlways, func(t *testing.T, h *house) {
				c, _ := h.process()
				defer c.Close()
				h.createJobs(c, client.GroupOptions{})
				// With this rule, the pops of a single broker wait for their commits, as they do in a cluster.
				if err := c.UpdateTopicWith(t.Context(), "jobs", client.TopicOptions{UniqueUntil: client.UniqueUntilStarted}); err != nil {
					t.Fatal(err)
				}
				var messages []*client.Message
				for i := range jobs {
					messages = append(messages, &client.Message{Topic: "jobs", UniqueKey: strconv.Itoa(i), StartWithin: within, Delay: x.delay})
				}
				if _, err := c.Producer(client.ProducerOptions{}).SendBatch(t.Context(), "jobs", messages); err != nil {
					t.Fatal(err)
				}
				deadline := time.Now().Add(x.delay + within)
				disk.delayNs.Store(int64(x.flush))
				var started, late atomic.Int32
				stop := h.runConsumer(c, x.consumer, func(context.Context, *client.Delivery) error {
					if started.Add(1); time.Now().After(deadline) {
						late.Add(1)
					}
					time.Sleep(jobTime)
					return nil
				})
				time.Sleep(time.Until(deadline) + 10*time.Second)
				disk.delayNs.Store(0)
				time.Sleep(20 * time.Second)
				stop()
				dead := h.deadJobs(c)
				if started.Load() == 0 || late.Load() > 0 || int(started.Load())+len(dead) != jobs {
					t.Errorf("of %d jobs, %d started, %d of them late, and %d are dead", jobs, started.Load(), late.Load(), len(dead))
				}
				if i := slices.IndexFunc(dead, func(d *client.DeadLetter) bool { return d.End != client.AttemptLate }); i >= 0 {
					t.Errorf("a job is dead for another reason: %+v", dead[i])
				}
			})
		})
	}
}

func TestRetriedDeadJobsStartHoweverLate(t *testing.T) {
	const jobs = 20
	for _, retryAfter := range []time.Duration{5 * time.Second, 5 * time.Minute} {
		inHouse(t, func(t *testing.T, h *house) {
			c, _ := h.process()
			defer c.Close()
			h.createJobs(c, client.GroupOptions{})
			h.sendCopies(c, jobs, client.Message{StartWithin: time.Second})
			time.Sleep(2 * time.Second)
			var started atomic.Int32
			defer h.runConsumer(c, client.ConsumerOptions{Workers: 2, Prefetch: 10}, func(context.Context, *client.Delivery) error {
				started.Add(1)
				time.Sleep(time.Second)
				return nil
			})()
			time.Sleep(retryAfter)
			if _, err := c.RetryDead(t.Context(), "g", client.DeadQuery{}, client.DeadOptions{}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(jobs * time.Second)
			if dead := h.deadJobs(c); started.Load() != jobs || len(dead) > 0 {
				t.Errorf("retried after %v: %d of %d jobs started, and %d are dead", retryAfter, started.Load(), jobs, len(dead))
			}
		})
	}
}

func TestABatchStartsEarlyRatherThanEndangerAJob(t *testing.T) {
	for name, x := range map[string]struct {
		group client.GroupOptions
		job   client.Message
		want  string
	}{
		"a start deadline": {job: client.Message{StartWithin: 4 * time.Second}, want: "1 at 2s"},
		"a distant one":    {job: client.Message{StartWithin: time.Hour}, want: "1 at 10s"},
		"the last loss":    {group: client.GroupOptions{MaxSessionLosses: 1}, want: "1 at 0s"},
		"a loss to spare":  {group: client.GroupOptions{MaxSessionLosses: 2}, want: "1 at 10s"},
	} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				c, _ := h.process()
				defer c.Close()
				h.createJobs(c, x.group)
				h.sendCopies(c, 1, x.job)
				r := startBatches(c, client.ConsumerOptions{BatchWait: 10 * time.Second}, 0)
				time.Sleep(15 * time.Second)
				r.stopAndWant(t, x.want)
			})
		})
	}
}

// The handlers ignore their contexts, and the worker is cut off again and again.
func TestNoJobBecomesDeadOfLossesWithoutStarting(t *testing.T) {
	for name, limit := range map[string]int{"one loss": 1, "two losses": 2, "three losses": 3} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				admin, _ := h.process()
				defer admin.Close()
				h.createJobs(admin, client.GroupOptions{MaxSessionLosses: limit})
				h.send(admin, "jobs", 5)
				var started sync.Map
				hung := make(chan struct{})
				for range limit {
					c, line := h.process()
					defer c.Close()
					defer h.runConsumer(c, client.ConsumerOptions{Prefetch: 10}, func(_ context.Context, d *client.Delivery) error {
						started.Store(d.ID, true)
						<-hung
						return nil
					})()
					time.Sleep(20 * time.Second)
					line.set(true)
					time.Sleep(time.Minute)
				}
				defer close(hung)
				for _, d := range h.deadJobs(admin) {
					if _, ok := started.Load(d.ID); !ok {
						t.Errorf("the job at offset %d is dead, and has never started", d.Offset)
					}
				}
			})
		})
	}
}

func TestASuspectDoesNotWaitForAWorkerWhoseHandlerHasOutlivedItsLease(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		admin, _ := h.process()
		defer admin.Close()
		h.createJobs(admin, client.GroupOptions{MaxSessionLosses: 3})
		c, line := h.process()
		defer c.Close()
		hung := make(chan struct{})
		var first atomic.Pointer[client.Delivery]
		defer h.runConsumer(c, client.ConsumerOptions{Prefetch: 10}, func(_ context.Context, d *client.Delivery) error {
			first.CompareAndSwap(nil, d)
			<-hung
			return nil
		})()
		defer close(hung)
		h.send(admin, "jobs", 1)
		time.Sleep(time.Second)
		if _, err := admin.CancelJob(t.Context(), client.JobRef{ID: first.Load().ID, Group: "g"}); err != nil {
			t.Fatal(err)
		}
		h.send(admin, "jobs", 1)
		for range 4 {
			time.Sleep(20 * time.Second)
			line.set(true)
			time.Sleep(time.Minute)
			line.set(false)
		}
		if dead := h.deadJobs(admin); len(dead) > 0 {
			t.Errorf("a job is dead, and has never started: %+v", dead[0])
		}
	})
}

func TestARunningConsumerStopsPrefetchingWhenTheLimitOnLossesIsLowered(t *testing.T) {
	const workers = 2
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.createJobs(c, client.GroupOptions{})
		h.send(c, "jobs", 5000)
		k := c.Consumer("g", "jobs", client.ConsumerOptions{Workers: workers})
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		var mostHeld atomic.Uint64
		running.Go(func() {
			k.Run(ctx, func(context.Context, *client.Delivery) error {
				time.Sleep(5 * time.Millisecond)
				s := k.Stats()
				mostHeld.Store(max(mostHeld.Load(), s.Popped-s.Handled))
				time.Sleep(5 * time.Millisecond)
				return nil
			})
		})
		if time.Sleep(time.Second); mostHeld.Load() <= workers {
			t.Fatal("the consumer has not prefetched")
		}
		if err := c.UpdateGroupWith(ctx, "g", client.GroupOptions{MaxSessionLosses: 1}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(11 * time.Second)
		mostHeld.Store(0)
		if time.Sleep(time.Second); mostHeld.Load() != workers {
			t.Errorf("%d workers hold %d jobs", workers, mostHeld.Load())
		}
	})
}

func TestTheDeadlineOfARescheduledJobCountsFromItsNewTime(t *testing.T) {
	const jobs, delay, within = 10, 10 * time.Minute, 4500 * time.Millisecond
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.createJobs(c, client.GroupOptions{})
		producer := c.Producer(client.ProducerOptions{})
		for range jobs {
			sent, err := producer.Send(t.Context(), &client.Message{Topic: "jobs", Delay: time.Minute, StartWithin: within})
			if err != nil {
				t.Fatal(err)
			}
			id, _ := sent.Delayed()
			if _, err := c.Reschedule(t.Context(), "jobs", id, delay, time.Time{}); err != nil {
				t.Fatal(err)
			}
		}
		var started atomic.Int32
		defer h.runConsumer(c, client.ConsumerOptions{Prefetch: jobs}, func(context.Context, *client.Delivery) error {
			started.Add(1)
			time.Sleep(time.Second)
			return nil
		})()
		time.Sleep(delay + time.Minute)
		if dead := h.deadJobs(c); started.Load() != jobs/2 || len(dead) != jobs/2 {
			t.Errorf("%d jobs started and %d are dead, want %d of each", started.Load(), len(dead), jobs/2)
		}
	})
}
