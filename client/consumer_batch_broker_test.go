package client_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/lease"
)

// batchRun is a consumer that runs batches of up to four messages.
type batchRun struct {
	running
	batchesMu sync.Mutex
	batches   []string // such as "3 at 10s", for the size and the start
}

func startBatches(c *client.Client, o client.ConsumerOptions, handlerTime time.Duration) *batchRun {
	o.Batch = 4
	ctx, cancel := context.WithCancel(context.Background())
	r := &batchRun{running: running{Consumer: c.Consumer("g", "jobs", o), cancel: cancel, ended: make(chan error, 1)}}
	began := time.Now()
	go func() {
		r.ended <- r.RunBatch(ctx, func(ctx context.Context, batch []*client.Delivery) error {
			r.batchesMu.Lock()
			r.batches = append(r.batches, fmt.Sprint(len(batch), " at ", time.Since(began).Round(time.Second)))
			r.batchesMu.Unlock()
			time.Sleep(handlerTime)
			return ctx.Err()
		})
	}()
	return r
}

func (r *batchRun) stopAndWant(t *testing.T, batches ...string) {
	t.Helper()
	if r.stop(t); !slices.Equal(r.batches, batches) {
		t.Errorf("the batches are %q, want %q", r.batches, batches)
	}
}

func TestABatchStartsWhenItIsFullOrDue(t *testing.T) {
	for name, x := range map[string]struct {
		group    client.GroupOptions
		consumer client.ConsumerOptions
	}{
		"defaults":       {},
		"three workers":  {consumer: client.ConsumerOptions{Workers: 3, ReuseMemory: true}},
		"no prefetch":    {consumer: client.ConsumerOptions{Prefetch: -1}},
		"fixed prefetch": {consumer: client.ConsumerOptions{Prefetch: 2}},
		"short leases":   {consumer: client.ConsumerOptions{Invisible: time.Second}},
		"fair":           {client.GroupOptions{Fair: true}, client.ConsumerOptions{Workers: 2}},
	} {
		t.Run(name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				c, _ := h.process()
				defer c.Close()
				h.createJobs(c, x.group)
				x.consumer.BatchWait = 10 * time.Second
				r := startBatches(c, x.consumer, 0)
				for _, n := range []int{1, 1, 3, 1, 1} {
					h.send(c, "jobs", n)
					time.Sleep(time.Second)
				}
				time.Sleep(10 * time.Second)
				r.stopAndWant(t, "4 at 2s", "3 at 12s")
				if s := r.Stats(); s.Popped != 7 || s.Acked != 7 {
					t.Errorf("want each message popped and acked once: %+v", s)
				}
			})
		})
	}
}

func TestABatchStartsEarlyIfItsLeasesCannotLast(t *testing.T) {
	for _, noRenewals := range []bool{false, true} {
		inHouse(t, func(t *testing.T, h *house) {
			c, _ := h.process()
			defer c.Close()
			h.createJobs(c, client.GroupOptions{Invisible: 4 * time.Second, MaxTotal: 10 * time.Second})
			r := startBatches(c, client.ConsumerOptions{BatchWait: time.Hour, NoRenewals: noRenewals}, time.Second)
			h.send(c, "jobs", 2)
			time.Sleep(15 * time.Second)
			if noRenewals {
				r.stopAndWant(t, "2 at 2s")
			} else {
				r.stopAndWant(t, "2 at 5s")
			}
		})
	}
}

func TestAWaitingBatchIsNotStalled(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.createJobs(c, client.GroupOptions{Stalled: 5 * time.Second, OnStalled: client.OnStalledRelease})
		r := startBatches(c, client.ConsumerOptions{BatchWait: 30 * time.Second}, 3*time.Second)
		h.send(c, "jobs", 2)
		time.Sleep(40 * time.Second)
		r.stopAndWant(t, "2 at 30s")
		if s := r.Stats(); s.Acked != 2 {
			t.Errorf("want both messages acked: %+v", s)
		}
	})
}

func TestAShutdownReleasesAPartialBatch(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.createJobs(c, client.GroupOptions{})
		first := startBatches(c, client.ConsumerOptions{BatchWait: time.Hour}, 0)
		h.send(c, "jobs", 3)
		time.Sleep(time.Second)
		first.stopAndWant(t)
		second := startBatches(c, client.ConsumerOptions{}, 0)
		time.Sleep(time.Second)
		second.stopAndWant(t, "3 at 0s")
	})
}

// The pop for the rest of a batch still waits at the broker when the batch becomes due.
func TestNoMessageIsCollectedForABusyWorker(t *testing.T) {
	for prefetch, group := range map[int]client.GroupOptions{0: {}, -1: {}, 10: {Fair: true}} {
		inHouse(t, func(t *testing.T, h *house) {
			c, _ := h.process()
			defer c.Close()
			h.createJobs(c, group)
			busy := startBatches(c, client.ConsumerOptions{BatchWait: time.Second, Prefetch: prefetch}, 10*time.Second)
			for range 2 {
				h.send(c, "jobs", 1)
				time.Sleep(2 * time.Second)
			}
			free := startBatches(c, client.ConsumerOptions{}, 0)
			time.Sleep(time.Second)
			free.stopAndWant(t, "1 at 0s")
			busy.stopAndWant(t, "1 at 1s")
		})
	}
}

// The broker delivers nothing beside a suspect, so each job of a crashed batch would block the consumer for BatchWait.
func TestASuspectDoesNotWaitForABatch(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.createJobs(c, client.GroupOptions{})
		h.send(c, "jobs", 3)
		for range lease.SuspectLosses {
			crashed, way := h.process()
			r := startBatches(crashed, client.ConsumerOptions{BatchWait: time.Hour}, 0)
			time.Sleep(time.Second)
			way.set(true)
			crashed.Close()
			<-r.ended
			time.Sleep(time.Minute)
		}
		r := startBatches(c, client.ConsumerOptions{BatchWait: 10 * time.Second}, 0)
		time.Sleep(time.Second)
		h.send(c, "jobs", 2)
		time.Sleep(time.Minute)
		r.stopAndWant(t, "1 at 0s", "1 at 0s", "1 at 0s", "2 at 11s")
	})
}
