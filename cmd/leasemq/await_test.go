package main

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// --await is kept though one pop waits no longer than the protocol allows.
func TestLongAwait(t *testing.T) {
	t.Parallel()
	for _, x := range []struct{ await, comes, takes time.Duration }{
		{0, time.Hour, 0}, {time.Minute, time.Hour, time.Minute}, {11 * time.Minute, time.Hour, 11 * time.Minute},
		{11 * time.Minute, 7 * time.Minute, 7 * time.Minute}, {time.Hour, 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			batch, err := awaitMessages(x.await, func(await time.Duration) (*client.Batch, error) {
				await = min(await, protocol.MaxAwaitMs*time.Millisecond)
				if left := x.comes - time.Since(began); left <= await {
					time.Sleep(max(left, 0))
					return &client.Batch{Deliveries: make([]*client.Delivery, 1)}, nil
				}
				time.Sleep(await)
				return &client.Batch{}, nil
			})
			if took := time.Since(began); err != nil || took != x.takes || (len(batch.Deliveries) == 1) != (x.comes == x.takes) {
				t.Errorf("--await %v with a message after %v: %d messages after %v, %v", x.await, x.comes, len(batch.Deliveries), took, err)
			}
		})
	}
}
