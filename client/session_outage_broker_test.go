package client_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

const closeGrace = 700 * time.Millisecond

// begun is what a handler of long jobs was given, and when each of them ended.
type begun struct {
	mu        sync.Mutex
	at        map[string]time.Time
	cancelled map[string]time.Time
	why       error
}

func newBegun() *begun {
	return &begun{at: map[string]time.Time{}, cancelled: map[string]time.Time{}}
}

// work takes a job of ten minutes.
func (b *begun) work(ctx context.Context, d *client.Delivery) error {
	body, _ := d.Body()
	b.mu.Lock()
	b.at[string(body)] = time.Now()
	b.mu.Unlock()
	select {
	case <-time.After(10 * time.Minute):
		return nil
	case <-ctx.Done():
		b.mu.Lock()
		defer b.mu.Unlock()
		b.cancelled[string(body)], b.why = time.Now(), context.Cause(ctx)
		return ctx.Err()
	}
}

func (b *begun) counts() (jobs, cancelled int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.at), len(b.cancelled)
}

// The jobs of a worker whose connection is closed, as the system does it for a process that dies, run elsewhere
// within a second, whatever its leases are. Should it live, its handlers have been cancelled before that.
func TestJobsOfAWorkerWithoutConnection(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		a, way := h.process()
		defer a.Close()
		b, _ := h.process()
		defer b.Close()
		h.send(a, "jobs", 5)
		before, after := newBegun(), newBegun()
		first := start(a, client.ConsumerOptions{Workers: 5, Invisible: 6 * time.Hour, CloseGrace: closeGrace}, before.work)
		time.Sleep(time.Minute)
		second := start(b, client.ConsumerOptions{Workers: 5, CloseGrace: closeGrace}, after.work)
		time.Sleep(time.Second)
		cut := time.Now()
		way.set(true)
		time.Sleep(time.Second)
		if jobs, _ := after.counts(); jobs != 5 {
			t.Fatalf("%d of 5 jobs are elsewhere after a second", jobs)
		}
		before.mu.Lock()
		after.mu.Lock()
		for job, at := range after.at {
			if ended := before.cancelled[job]; at.Sub(cut) < closeGrace || ended.IsZero() || !ended.Before(at) {
				t.Errorf("job %s began elsewhere after %v and was cancelled after %v", job, at.Sub(cut), ended.Sub(cut))
			}
		}
		if !errors.Is(before.why, client.ErrSessionLost) {
			t.Errorf("cancelled because of %v", before.why)
		}
		after.mu.Unlock()
		before.mu.Unlock()
		way.set(false)
		time.Sleep(15 * time.Minute)
		if got := second.Stats(); got.Acked != 5 {
			t.Errorf("got %+v", got)
		}
		first.stop(t)
		second.stop(t)
	})
}

// A connection that is cut and comes back within the grace costs nothing: no session, no context, no attempt.
func TestAConnectionThatComesBackInTime(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		a, way := h.process()
		defer a.Close()
		b, _ := h.process()
		defer b.Close()
		h.send(a, "jobs", 5)
		jobs, elsewhere := newBegun(), newBegun()
		first := start(a, client.ConsumerOptions{Workers: 5, CloseGrace: closeGrace}, jobs.work)
		time.Sleep(time.Second)
		second := start(b, client.ConsumerOptions{Workers: 5, CloseGrace: closeGrace}, elsewhere.work)
		seed := testsize.Seed()
		t.Logf("seed %d", seed)
		rnd := rand.New(rand.NewPCG(seed, 0))
		for range 100 {
			way.set(true)
			time.Sleep(time.Duration(rnd.Int64N(int64(closeGrace / 2))))
			way.set(false)
			time.Sleep(closeGrace/2 + time.Duration(rnd.Int64N(int64(5*time.Second))))
		}
		time.Sleep(15 * time.Minute)
		if n, cancelled := jobs.counts(); n != 5 || cancelled != 0 {
			t.Errorf("%d jobs began, %d were cancelled: %v", n, cancelled, jobs.why)
		}
		if n, _ := elsewhere.counts(); n != 0 {
			t.Errorf("%d jobs began elsewhere", n)
		}
		if got := first.Stats(); got.Acked != 5 || got.Sessions != 1 {
			t.Errorf("got %+v", got)
		}
		first.stop(t)
		second.stop(t)
	})
}

// An attempt to connect that is stuck, as when its first packet was lost, does not use up the grace.
func TestAnAttemptThatIsStuck(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		way := &line{server: h.server}
		var stuck atomic.Int64 // attempts that begin before this moment never end
		c, err := client.Dial(t.Context(), "broker", client.Options{Dialer: func(ctx context.Context, addr string) (net.Conn, error) {
			if time.Now().UnixNano() < stuck.Load() {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return way.dial(ctx, addr)
		}})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		h.send(c, "jobs", 1)
		jobs := newBegun()
		r := start(c, client.ConsumerOptions{CloseGrace: closeGrace}, jobs.work)
		time.Sleep(10 * time.Second)
		stuck.Store(time.Now().Add(200 * time.Millisecond).UnixNano())
		way.set(true)
		way.set(false)
		time.Sleep(15 * time.Minute)
		if n, cancelled := jobs.counts(); n != 1 || cancelled != 0 || r.Stats().Sessions != 1 {
			t.Errorf("%d jobs began, %d were cancelled: %v", n, cancelled, jobs.why)
		}
		r.stop(t)
	})
}

// Workers reconnect after their session has ended. Jobs that they finished meanwhile are acked, unless another worker
// has them.
func TestComingBackAfterTheGrace(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, way := h.process()
		defer c.Close()
		h.send(c, "jobs", 1)
		r := start(c, client.ConsumerOptions{CloseGrace: closeGrace}, func(ctx context.Context, d *client.Delivery) error {
			<-ctx.Done()
			return nil // the work is committed
		})
		time.Sleep(time.Second)
		way.set(true)
		time.Sleep(2 * time.Second)
		way.set(false)
		time.Sleep(time.Minute)
		if got := r.Stats(); got.Sessions != 2 || got.Reclaimed != 1 || got.Acked != 1 {
			t.Errorf("got %+v", got)
		}
		r.stop(t)
	})
}

func TestCloseGraceOutOfRange(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		for _, grace := range []time.Duration{-time.Second, time.Microsecond, 99 * time.Millisecond, 5*time.Minute + 1} {
			err := c.Consumer("group", "jobs", client.ConsumerOptions{Create: true, CloseGrace: grace}).
				Run(t.Context(), func(context.Context, *client.Delivery) error { return nil })
			if !errors.Is(err, client.ErrInvalid) {
				t.Errorf("%v: %v", grace, err)
			}
		}
	})
}
