package replica

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// A consumer gets a job only when its lease is committed, so the job cannot make progress before then.
func TestLeaseThatWaitsForItsCommitIsNotReleasedAsStalled(t *testing.T) {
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
		must(t, s.PauseGroup(s.ctx, "watched", time.Second))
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
