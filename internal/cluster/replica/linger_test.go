package replica

import (
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// startLingering makes leaders linger now and then, which the few connections of a simulation would not do.
func (c *cluster) startLingering() (finish func()) {
	stop := make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		for {
			select {
			case <-stop:
				return
			case <-c.t.Context().Done():
				return
			case <-time.After(20 * time.Millisecond):
			}
			if x := c.leader(); x != nil {
				x.locked(func() {
					if n := x.replica.current.Load(); n != nil {
						n.Linger(maxLinger)
					}
				})
			}
		}
	})
	return func() { close(stop); running.Wait() }
}

func TestEntriesAreKeptApartOnlyWhileManyConnectionsSend(t *testing.T) {
	t.Parallel()
	// sendEvenly has the senders take turns at one message per 500 µs, and returns the average time between two entries.
	sendEvenly := func(s *story, senders int) time.Duration {
		const pause, messages = 500 * time.Microsecond, 400
		producers := make([]*client.Producer, senders)
		for i := range producers {
			producers[i] = s.dial(s.connect).Producer(client.ProducerOptions{})
		}
		var sending sync.WaitGroup
		commits, before := &s.first.replica.counts.commits, uint64(0)
		for i := -2 * senders; i < messages; i++ { // the broker first learns the pace of each sender
			if i == 0 {
				before = commits.Load()
			}
			sending.Go(func() {
				if _, err := producers[(i+2*senders)%senders].Send(s.ctx, &client.Message{Topic: topic}); err != nil {
					s.t.Error(err)
				}
			})
			time.Sleep(pause)
		}
		entries := commits.Load() - before
		sending.Wait()
		return messages * pause / time.Duration(entries)
	}
	fastDisks := func(c *cluster) {
		for _, x := range c.nodes {
			x.flush.Store(int64(10 * time.Microsecond))
		}
	}
	tell(t, fastDisks, func(t *testing.T, s *story) {
		few, many := sendEvenly(s, 4), sendEvenly(s, 48)
		if few > maxLinger*2/3 || many < maxLinger*9/10 || many > maxLinger*3/2 {
			t.Errorf("entries are %v apart with few senders and %v with many, and the limit of the gap is %v", few, many, maxLinger)
		}
	})
}
