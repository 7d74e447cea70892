package client

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client/internal/flow"
	"github.com/leasemq/leasemq/protocol"
)

var quickBacklog = conditions{roundTrip: time.Millisecond}

// newBatchStage runs a batch handler that calls handle, and serves it for a second so that it finds its pace.
func newBatchStage(t *testing.T, b *fakeBroker, o ConsumerOptions, handle func()) *pacedStage {
	b.hello.Features = protocol.Features
	s := &pacedStage{stage: stageFor(t, b, o), leaseClock: time.Hour, tickedAt: time.Now()}
	s.inFlight = 10_000
	s.setMute(true)
	s.runBatch(func(context.Context, []*Delivery) error { handle(); return nil })
	s.serve(time.Second, quickBacklog)
	return s
}

func TestLongBatchesAreFullAndKeepTheirPrefetchedMessages(t *testing.T) {
	for _, x := range []struct {
		batch, workers int
		call           time.Duration
	}{
		{200, 2, 35 * time.Millisecond},
		{200, 2, 45 * time.Millisecond},
		{200, 1, 45 * time.Millisecond},
		{50, 4, 35 * time.Millisecond},
	} {
		t.Run(fmt.Sprintf("%d workers, %d messages in %v", x.workers, x.batch, x.call), func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				s := newBatchStage(t, b, ConsumerOptions{Batch: x.batch, Workers: x.workers}, func() { time.Sleep(x.call) })
				defer s.finish()
				const rounds = 20
				// If a partial batch ends first, the average size of a batch needs up to 4 s to reach the limit.
				s.serve(8*time.Second, quickBacklog)
				before := s.stats()
				s.serve(rounds*x.call, quickBacklog)
				after := s.stats()
				if n := after.Returned - before.Returned; n > 0 {
					t.Errorf("%d messages were released", n)
				}
				if n, want := int(after.Handled-before.Handled), (rounds-1)*x.workers*x.batch; n < want {
					t.Errorf("%d messages were handled, want at least %d", n, want)
				}
				running, prefetched := x.workers*x.batch, x.workers*x.batch
				if n := int(after.Popped - after.Handled - after.Returned); n > running+prefetched {
					t.Errorf("the consumer holds %d messages, want at most %d", n, running+prefetched)
				}
			})
		})
	}
}

func TestStuckBatchHandlerReleasesItsPrefetchedMessages(t *testing.T) {
	for _, call := range []time.Duration{20 * time.Millisecond, 35 * time.Millisecond} {
		t.Run(call.String(), func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				const batch = 100
				var hang, hung atomic.Bool
				s := newBatchStage(t, b, ConsumerOptions{Batch: batch}, func() {
					if hang.Load() {
						hung.Store(true)
						time.Sleep(time.Second)
					}
					time.Sleep(call)
				})
				defer s.finish()
				before := s.stats()
				hang.Store(true)
				for !hung.Load() {
					s.serve(time.Millisecond, quickBacklog)
				}
				s.serve(flow.PrefetchTime+2*quickBacklog.roundTrip, quickBacklog)
				after := s.stats()
				held, released := after.Popped-after.Handled-after.Returned, after.Returned-before.Returned
				if held != batch || released == 0 {
					t.Errorf("the consumer holds %d messages and has released %d, want only the running %d held", held, released, batch)
				}
			})
		})
	}
}
