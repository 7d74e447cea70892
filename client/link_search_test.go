package client

import (
	"context"
	"fmt"
	"io"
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
		"it is picked for seconds": {dropsPackets, 13, 3 * time.Second},
		"it is frozen":             {frozen, 3, 6 * time.Second},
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
		if took := time.Since(began); took != 3*nextAddressAfter {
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

func TestALongRoundTripIsNotTakenForAHangingDial(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f := &fakeCluster{fakeBroker: b}
		var dials atomic.Int32
		f.fail(nodeA, func(ctx context.Context) (net.Conn, error) {
			dials.Add(1)
			if !pause(ctx, 600*time.Millisecond) {
				return nil, ctx.Err()
			}
			return f.dial(ctx, nodeA)
		})
		c, _ := f.connectLogging("mq:1", lookupOf(b, &[]string{nodeA}))
		if n := dials.Swap(0); n > 3 {
			t.Errorf("the first connection took %d dials", n)
		}
		f.onlyOpenPeer().close()
		if addr := f.addrAfter(c, time.Second); addr == "" || dials.Load() != 1 {
			t.Errorf("connected again to %q with %d dials", addr, dials.Load())
		}
	})
}

func TestAClientThatIsShortOfCPUTimeAbandonsNoAttempt(t *testing.T) {
	const turn = time.Second // how long a goroutine waits for the CPU
	for name, test := range map[string]struct {
		isCluster   bool
		frozenDials int32
	}{
		"a single broker":                 {},
		"a frozen node behind a balancer": {isCluster: true, frozenDials: 1},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				f := &fakeCluster{fakeBroker: b}
				if test.isCluster {
					f = asCluster(b)
				}
				c, _ := f.connectLogging("mq:1", lookupOf(b, &[]string{nodeA}))
				c.link.redialer.yield = func() { time.Sleep(turn) }
				var dials atomic.Int32
				f.fail(nodeA, func(ctx context.Context) (net.Conn, error) {
					if dials.Add(1) <= test.frozenDials {
						return frozen(ctx)
					}
					if !pause(ctx, 3*turn) {
						return nil, ctx.Err()
					}
					return f.dial(ctx, nodeA)
				})
				f.onlyOpenPeer().close()
				if addr := f.addrAfter(c, 6*turn); addr == "" || dials.Load() != test.frozenDials+1 {
					t.Errorf("connected again to %q with %d dials", addr, dials.Load())
				}
			})
		})
	}
}

func TestAClientHoldsTwoConnectionsDuringAnElection(t *testing.T) {
	for name, numAddrs := range map[string]int32{"one address": 1, "each lookup returns another node": 3} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				f := asCluster(b)
				var lookups, accepted, open atomic.Int32
				f.connectLogging("mq:1", func(context.Context, string) ([]net.IPAddr, error) {
					return []net.IPAddr{{IP: net.IPv4(127, 0, 0, byte(1+lookups.Add(1)%numAddrs))}}, nil
				})
				for i := range numAddrs {
					f.fail(fmt.Sprintf("127.0.0.%d:1", 1+i), func(context.Context) (net.Conn, error) {
						ours, theirs := net.Pipe()
						accepted.Add(1)
						open.Add(1)
						go func() {
							io.Copy(io.Discard, ours)
							open.Add(-1)
						}()
						return theirs, nil
					})
				}
				f.onlyOpenPeer().close()
				time.Sleep(2 * time.Second)
				if n := accepted.Load(); n != 2 {
					t.Errorf("the nodes have accepted %d connections in 2 s", n)
				}
				for range 30 {
					time.Sleep(time.Second)
					synctest.Wait()
					if n := open.Load(); n > 2 {
						t.Fatalf("%d connections are open", n)
					}
				}
			})
		})
	}
}

func TestHangingDialsAreBounded(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f := asCluster(b)
		f.connectLogging("mq:1", lookupOf(b, &[]string{nodeA}))
		var open atomic.Int32
		f.fail(nodeA, func(ctx context.Context) (net.Conn, error) {
			defer open.Add(-1)
			if n := open.Add(1); n > quickDials+4 {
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
