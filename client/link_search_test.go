package client

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// failsFirst lets the first n dials at addr fail, as a load balancer does that picks the same node each time.
func (f *fakeCluster) failsFirst(addr string, n int32, how failure) {
	var dials atomic.Int32
	f.fail(addr, func(ctx context.Context) (net.Conn, error) {
		if dials.Add(1) <= n {
			return how(ctx)
		}
		return f.dial(ctx, addr)
	})
}

func TestADeadNodeBehindALoadBalancerDoesNotBlockTheClient(t *testing.T) {
	for name, test := range map[string]struct {
		how    failure
		times  int32
		within time.Duration
	}{
		"its machine is lost":      {dropsPackets, 6, 500 * time.Millisecond},
		"it is picked for seconds": {dropsPackets, 18, 3 * time.Second},
		"it is frozen":             {frozen, 7, 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				f := asCluster(b)
				c, _ := f.connectLogging("mq:1", lookupOf(b, &[]string{nodeA}))
				f.failsFirst(nodeA, test.times, test.how)
				f.onlyOpenPeer().close()
				if f.addrAfter(c, test.within) == "" {
					t.Errorf("not connected after %v", test.within)
				}
			})
		})
	}
}

func TestTheFirstDialIsRepeatedWhileItHangs(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f := asCluster(b)
		f.failsFirst(nodeA, 3, dropsPackets)
		began := time.Now()
		f.connectLogging("mq:1", lookupOf(b, &[]string{nodeA}))
		if took := time.Since(began); took != 3*quickDialAfter {
			t.Errorf("took %v", took)
		}
	})
}

func TestASlowNetworkStillConnectsWithOneConnection(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		const roundTrip = 3 * time.Second
		f := &fakeCluster{fakeBroker: b}
		f.fail(nodeA, func(ctx context.Context) (net.Conn, error) {
			if !pause(ctx, roundTrip) {
				return nil, ctx.Err()
			}
			return f.dial(ctx, nodeA)
		})
		began := time.Now()
		f.connectLogging("mq:1", lookupOf(b, &[]string{nodeA}))
		if took := time.Since(began); took != roundTrip {
			t.Errorf("took %v", took)
		}
		f.onlyOpenPeer()
	})
}

func TestHangingDialsAreBounded(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f := asCluster(b)
		f.connectLogging("mq:1", lookupOf(b, &[]string{nodeA}))
		var open atomic.Int32
		f.fail(nodeA, func(ctx context.Context) (net.Conn, error) {
			defer open.Add(-1)
			if n := open.Add(1); n > balancedAttempts+quickDials+2 {
				t.Errorf("%d dials are open", n)
			}
			return dropsPackets(ctx)
		})
		f.onlyOpenPeer().close()
		time.Sleep(time.Minute)
	})
}

func TestANameIsLookedUpAgainWhileItsAddressHangs(t *testing.T) {
	for name, isCluster := range map[string]bool{"a single broker": false, "a cluster": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				f, addrs := &fakeCluster{fakeBroker: b}, []string{nodeA}
				if isCluster {
					f = asCluster(b)
				}
				c, _ := f.connectLogging("mq:1", lookupOf(b, &addrs))
				f.fail(nodeA, dropsPackets)
				f.fail(nodeB, refuses) // the new pod has its address before it listens
				f.onlyOpenPeer().close()
				time.Sleep(time.Second)
				b.set(func() { addrs = []string{nodeB} })
				time.Sleep(time.Second)
				synctest.Wait()
				f.failures.Delete(nodeB)
				if addr := f.addrAfter(c, 1500*time.Millisecond); addr == "" {
					t.Error("not connected to the new address")
				}
			})
		})
	}
}
