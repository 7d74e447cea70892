package replica

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// popSingly has consumers pop and ack single jobs with leases of 2 s, until stop is called.
func (s *story) popSingly(consumers int) (stop func() (acked int64)) {
	must(s.t, s.CreateGroupWith(s.ctx, "busy", client.GroupOptions{Invisible: 2 * time.Second, SessionTimeout: time.Minute}))
	ctx, cancel := context.WithCancel(s.ctx)
	var working sync.WaitGroup
	var acked atomic.Int64
	for range consumers {
		session, err := s.Register(s.ctx, "busy", client.RegisterOptions{})
		must(s.t, err)
		working.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(time.Second) {
				if batch, err := session.Pop(ctx, client.PopOptions{Topic: topic, Max: 1}); err == nil && len(batch.Deliveries) > 0 {
					if results, err := session.Ack(ctx, batch.Deliveries...); err == nil && results[0].Err == nil {
						acked.Add(1)
					}
				}
			}
		})
	}
	return func() int64 { cancel(); working.Wait(); return acked.Load() }
}

// timeHandOver gives a job of the group "payments" to a worker that then dies, and returns when another worker gets it.
func (s *story) timeHandOver(invisible time.Duration) time.Duration {
	var conn atomic.Pointer[net.Conn]
	var died atomic.Bool
	dying := s.dial(func(ctx context.Context, addr string) (net.Conn, error) {
		if died.Load() {
			return nil, net.ErrClosed
		}
		c, err := s.connect(ctx, addr)
		conn.Store(&c)
		return c, err
	})
	popWith := func(cl *client.Client) (session *client.Session) {
		s.eventually("a worker gets the job", time.Minute, func() bool {
			var batch *client.Batch
			var err error
			if session == nil {
				session, err = cl.Register(s.ctx, "payments", client.RegisterOptions{})
			}
			if err == nil {
				batch, err = session.Pop(s.ctx, client.PopOptions{Topic: "payments", Invisible: invisible, Await: 30 * time.Second})
			}
			if !errors.Is(err, client.ErrStoreFull) {
				must(s.t, err)
			}
			return err == nil && len(batch.Deliveries) > 0
		})
		return session
	}
	popWith(dying)
	died.Store(true)
	_ = (*conn.Load()).Close()
	diedAt := time.Now()
	heir := popWith(s.Client)
	took := time.Since(diedAt)
	must(s.t, heir.Close(s.ctx))
	return took
}

// Each case comes close to a guard against a sick node, on all nodes alike.
func TestGuardsDoNoHarmUnderOverload(t *testing.T) {
	t.Parallel()
	// The manual promises 4 s for a session timeout of 3 s, and a lease's length plus 1 s.
	const promised, sessionTimeout, shortLease = 4 * time.Second, 3 * time.Second, 2 * time.Second
	for name, c := range map[string]struct {
		burden func(*node)
		within time.Duration
	}{
		"slow reads":                   {func(x *node) { x.readsAreSlow.Store(true) }, promised},
		"reads that fail now and then": {func(x *node) { x.failsEveryNthRead.Store(10) }, promised},
		"slow flushes":                 {func(x *node) { x.leastFlush.Store(int64(150 * time.Millisecond)) }, promised},
		// The lease clock counts only half a second of a commit, which takes up to three flushes here.
		"the slowest supported flushes": {func(x *node) {
			x.leastFlush.Store(int64(900 * time.Millisecond))
			x.flush.Store(int64(100 * time.Millisecond))
		}, 6 * promised},
		"little room": {func(x *node) {
			free, total, _ := x.disk.Space("")
			x.disk.SetSpace((total - free) * 21 / 20)
		}, promised},
	} {
		t.Run(name, func(t *testing.T) {
			tell(t, func(c *cluster) { withWatermark(1 << 30)(c); c.options.Internal.Verify = false }, func(t *testing.T, s *story) {
				s.sendBacklog()
				must(t, s.CreateTopicWith(s.ctx, "payments", client.TopicOptions{Queues: 1}))
				must(t, s.CreateGroupWith(s.ctx, "payments", client.GroupOptions{Heartbeat: time.Second, SessionTimeout: sessionTimeout}))
				_, err := s.producer.Send(s.ctx, &client.Message{Topic: "payments"})
				must(t, err)
				time.Sleep(healthyAfter)
				stop := s.popSingly(40)
				defer stop()
				for _, x := range s.nodes {
					c.burden(x)
				}
				time.Sleep(2 * time.Second)
				terms := s.terms.Load() // the lead may move to a node that has not measured its disk yet
				for _, invisible := range []time.Duration{time.Minute, shortLease} {
					took := s.timeHandOver(invisible)
					if t.Logf("a job with a lease of %v has returned after %v", invisible, took); took > c.within {
						t.Errorf("that is more than %v", c.within)
					}
				}
				time.Sleep(10 * time.Second)
				if acked := stop(); acked < 40 {
					t.Errorf("the busy group has finished only %d jobs", acked)
				}
				if s.terms.Load() != terms || !s.isWhole() || strings.Contains(s.logged(), "gives up the lead") {
					t.Errorf("the cluster has had %d leaders, has tried to change it, or has a node that is not ready", s.terms.Load())
				}
				for _, x := range s.nodes {
					x.disk.SetSpace(1 << 30)
				}
			})
		})
	}
}
