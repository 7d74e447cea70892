package replica

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// A consumer gets a job only when its lease is committed, so the job cannot make progress before then.
func TestLeaseThatWaitsForItsCommitIsNotReleasedAsStalled(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		must(t, s.CreateGroupWith(s.ctx, "watched", client.GroupOptions{
			Invisible: time.Hour, Heartbeat: time.Second, SessionTimeout: 6 * time.Second,
			Stalled: 5 * time.Second, OnStalled: client.OnStalledRelease,
		}))
		var busyStarted, busyCancelled, hungCancelled atomic.Bool
		handle := func(ctx context.Context, d *client.Delivery) error {
			switch body, _ := d.Body(); {
			case string(body) == "hung" && d.Attempt == 1:
				<-ctx.Done()
				hungCancelled.Store(true)
			case string(body) == "busy":
				for busyStarted.Store(true); ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
					d.Progress("")
				}
				busyCancelled.Store(true)
			}
			return ctx.Err()
		}
		consumer := s.dial(s.connect).Consumer("watched", topic, client.ConsumerOptions{Workers: 8, FinishWithin: -1})
		ctx, stop := context.WithCancel(s.ctx)
		ended := make(chan error)
		go func() { ended <- consumer.Run(ctx, handle) }()
		defer func() { stop(); <-ended }()
		s.send("hung")
		time.Sleep(time.Second)

		// A large entry that reaches no follower holds back the lease that is granted when the pause ends.
		must(t, admin.PauseGroup(s.ctx, s.Client, "watched", time.Second))
		s.send("busy")
		s.net.loseLargeFrames()
		time.AfterFunc(9*time.Second, s.heal)
		s.send(strings.Repeat("x", 4<<10))

		s.eventually("the hung handler is cancelled", 20*time.Second, hungCancelled.Load)
		time.Sleep(10 * time.Second)
		if !busyStarted.Load() || busyCancelled.Load() {
			t.Errorf("the busy handler was started: %t, and cancelled: %t", busyStarted.Load(), busyCancelled.Load())
		}
	})
}

func TestStalledCommitExpiresNothing(t *testing.T) {
	t.Parallel()
	for name, stalled := range map[string]func(*story) []*node{
		"followers": func(s *story) []*node { return s.others(s.first) },
		"all nodes": func(s *story) []*node { return s.nodes },
	} {
		t.Run(name, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				s.stallUnderShortLeases(stalled(s), 28*time.Second)
				if s.terms.Load() != 1 {
					t.Error("the lead has moved")
				}
			})
		})
	}
}

// stallUnderShortLeases stalls the flushes of some nodes while a job is granted to one of eight idle workers, with a lease
// of 2 s. The job must run as its first attempt.
func (c *cluster) stallUnderShortLeases(nodes []*node, length time.Duration) {
	ctx, stop := context.WithCancel(c.t.Context())
	var working sync.WaitGroup
	defer working.Wait()
	defer stop()
	cl, name := c.dial(c.connect), fmt.Sprint("short", time.Now().Unix())
	must(c.t, cl.CreateTopicWith(ctx, name, client.TopicOptions{Queues: 1}))
	must(c.t, cl.CreateGroupWith(ctx, name, client.GroupOptions{Invisible: 2 * time.Second, MaxExpiries: 5}))
	var attempt atomic.Int64
	for range 8 {
		working.Go(func() {
			_ = cl.Consumer(name, name, client.ConsumerOptions{Workers: 1}).Run(ctx, func(_ context.Context, d *client.Delivery) error {
				attempt.CompareAndSwap(0, int64(d.Attempt))
				return nil
			})
		})
	}
	time.Sleep(500 * time.Millisecond)
	must(c.t, admin.PauseGroup(ctx, cl, name, 400*time.Millisecond)) // the job is committed before the stall, and granted in it
	_, err := cl.Producer(client.ProducerOptions{}).Send(ctx, &client.Message{Topic: name})
	must(c.t, err)
	for _, x := range nodes {
		c.note("the flushes of %s stall", x.name)
		x.stalled.Store(true)
	}
	time.Sleep(length)
	c.heal()
	for began := time.Now(); attempt.Load() == 0 && time.Since(began) < 10*time.Second; {
		time.Sleep(100 * time.Millisecond)
	}
	if attempt.Load() != 1 {
		c.t.Errorf("a stall has expired leases that no worker had: the job has run as attempt %d (0 is never)", attempt.Load())
	}
	stop()
	working.Wait()
	must(c.t, admin.DeleteTopic(c.t.Context(), cl, name))
}
