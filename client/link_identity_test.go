package client

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/protocol"
)

func asForeign(a *protocol.HelloAnswer)  { a.BrokerID = "leasemq-foreign" }
func asUnstated(a *protocol.HelloAnswer) { a.BrokerID = "leasemq" }

// leaderless keeps a connection waiting and then closes it, as a node without a leader does.
func leaderless(context.Context) (net.Conn, error) {
	c, other := net.Pipe()
	time.AfterFunc(5*time.Second, func() { other.Close() })
	return c, nil
}

// connectLogging connects to a cluster that states an identity. It returns the client's log too.
func (f *fakeCluster) connectLogging(addr string, lookupHost lookupFunc) (*Client, *logtest.Buffer) {
	f.t.Helper()
	f.set(func() { f.hello.BrokerID = "leasemq-own" })
	log := new(logtest.Buffer)
	c, err := newClient(f.t.Context(), addr, lookupHost, Options{Dialer: f.dialNode, Logger: slog.New(slog.NewTextHandler(log, nil))})
	ok(f.t, err)
	f.t.Cleanup(func() { c.Close() })
	return c, log
}

// addrAfter waits, and returns the address to which c is then connected, or "".
func (f *fakeCluster) addrAfter(c *Client, d time.Duration) string {
	for end := time.After(d); end != nil; {
		select {
		case <-f.peers:
		case <-end:
			end = nil
		}
	}
	synctest.Wait()
	c.link.mu.Lock()
	defer c.link.mu.Unlock()
	if c.link.conn == nil {
		return ""
	}
	return c.link.conn.endpoint.dialed
}

func TestAClientStaysWithItsCluster(t *testing.T) {
	for name, test := range map[string]struct {
		list  string
		nodes failure
	}{
		"its last node has no leader":      {"a:1,b:1", leaderless},
		"its last node closes connections": {"a:1,b:1", closesAtOnce},
		"its nodes are frozen":             {"a:1,b:1,c:1", frozen},
		"its nodes are stopped":            {"a:1,b:1,c:1", refuses},
		"its nodes are cut off":            {"a:1,b:1,c:1", dropsPackets},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				f := asCluster(b)
				c, log := f.connectLogging(test.list, nil)
				b.set(func() { b.helloAt = helloChanges{"a:1": asForeign} })
				f.fail("b:1", test.nodes)
				f.fail("c:1", test.nodes)
				f.onlyOpenPeer().close()
				if addr := f.addrAfter(c, 2*time.Minute); addr != "" {
					t.Fatalf("the client has moved to %s", addr)
				}
				f.failures.Delete("b:1")
				if addr := f.addrAfter(c, 20*time.Second); addr != "b:1" {
					t.Errorf("the cluster is back, and the client is at %q", addr)
				}
				if strings.Count(log.String(), `another cluster" broker=a:1 identity=leasemq-foreign`) != 1 {
					t.Errorf("the log must name the foreign address once:\n%s", log)
				}
			})
		})
	}
}

func TestAClientFollowsAReplacedCluster(t *testing.T) {
	for name, test := range map[string]struct {
		list    string
		cluster bool
		change  func(*protocol.HelloAnswer)
		within  time.Duration
		logged  bool
	}{
		"an emptied single broker":            {"a:1", false, asForeign, time.Second, true},
		"an emptied cluster":                  {"a:1,b:1,c:1", true, asForeign, leaveAfter + time.Second, true},
		"an emptied cluster with one address": {"a:1", true, asForeign, leaveAfter + time.Second, true},
		"a leader that states no identity":    {"a:1,b:1,c:1", true, asUnstated, time.Second, false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				f := asCluster(b)
				b.cluster = test.cluster
				c, log := f.connectLogging(test.list, nil)
				b.set(func() { test.change(&b.hello) })
				f.fail("c:1", refuses)
				f.onlyOpenPeer().close()
				if f.addrAfter(c, test.within) == "" || strings.Contains(log.String(), "previous=leasemq-own") != test.logged {
					t.Errorf("connected: %v; the log has:\n%s", c.link.connected(), log)
				}
			})
		})
	}
}

func TestANewClientChoosesTheClusterAtMostAddresses(t *testing.T) {
	for name, test := range map[string]struct {
		list     string // x is foreign, and b leads
		failures map[string]failure
		hellos   helloChanges
		took     time.Duration
		logged   string
	}{
		"the foreign address is first": {list: "x:1,a:1,b:1,c:1", logged: "broker=x:1"},
		"the foreign address is last":  {list: "b:1,a:1,c:1,x:1", logged: "broker=x:1"},
		"the first address wins a tie": {list: "b:1,x:1", logged: "broker=x:1"},
		"the cluster states no identity": {
			list: "x:1,b:1,c:1", hellos: helloChanges{"b:1": asUnstated, "c:1": asUnstated},
		},
		"a majority does not wait for a frozen node": {
			list: "a:1,b:1,c:1", failures: map[string]failure{"c:1": frozen}, took: nextCandidateAfter,
		},
		"most addresses are unreachable": {
			list: "b:1,a:1,c:1", failures: map[string]failure{"a:1": dropsPackets, "c:1": dropsPackets}, took: leaderSearchTime,
		},
		"most addresses stay silent": {
			list: "b:1,a:1,c:1", failures: map[string]failure{"a:1": frozen, "c:1": frozen},
			took: electionTime, logged: "too few addresses",
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				f := asCluster(b)
				f.helloAt = helloChanges{"x:1": asForeign, "a:1": asFollower, "c:1": asFollower}
				maps.Copy(f.helloAt, test.hellos)
				for addr, how := range test.failures {
					f.fail(addr, how)
				}
				began := time.Now()
				_, log := f.connectLogging(test.list, nil)
				took, addr := time.Since(began), f.onlyOpenPeer().addr
				if addr != "b:1" || took != test.took || !strings.Contains(log.String(), test.logged) {
					t.Errorf("connected to %s after %v; the log has:\n%s", addr, took, log)
				}
			})
		})
	}
}

func TestANewClientWaitsForAnElection(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f := asCluster(b)
		f.helloAt = helloChanges{"x:1": asForeign}
		elected := make(chan struct{})
		time.AfterFunc(2*time.Second, func() { close(elected) })
		for _, addr := range []string{"a:1", "b:1"} {
			f.fail(addr, func(ctx context.Context) (net.Conn, error) {
				c, err := b.dial(ctx, addr)
				c.(*clientEnd).gate = elected
				return c, err
			})
		}
		if f.connectLogging("x:1,a:1,b:1", nil); f.onlyOpenPeer().addr == "x:1" {
			t.Error("the client has chosen the foreign broker")
		}
	})
}

func TestAMinorityIsChosenOnlyProvisionallyOrAfterALongOutage(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f := asCluster(b)
		f.helloAt = helloChanges{"x:1": asForeign}
		stopCluster := func() {
			f.fail("a:1", refuses)
			f.fail("b:1", refuses)
		}
		stopCluster()
		c, log := f.connectLogging("a:1,b:1,x:1", nil)
		f.failures.Clear()
		time.Sleep(minRecheck + time.Second)
		p := f.onlyOpenPeer()
		if p.addr == "x:1" || !strings.Contains(log.String(), "too few addresses") {
			t.Fatalf("connected to %s; the log has:\n%s", p.addr, log)
		}
		stopCluster()
		p.close()
		if before, after := f.addrAfter(c, leaveForMinorityAfter), f.addrAfter(c, time.Minute); before != "" || after != "x:1" {
			t.Errorf("connected to %q, and then to %q", before, after)
		}
		f.addrAfter(c, time.Hour)
		f.failures.Delete("b:1")
		if addr := f.addrAfter(c, 2*maxRecheck); addr != "b:1" {
			t.Errorf("its cluster is back, and the client is at %q", addr)
		}
	})
}

func TestANameThatDoesNotExistCountsAsAStoppedNode(t *testing.T) {
	for name, test := range map[string]struct {
		blue    []string
		failure net.DNSError
		moves   bool
	}{
		"the name has ended":           {[]string{nodeA}, net.DNSError{IsNotFound: true}, true},
		"the name had most nodes":      {[]string{nodeA, nodeB}, net.DNSError{IsNotFound: true}, false},
		"the name server has a defect": {[]string{nodeA}, net.DNSError{IsTemporary: true}, false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				f := asCluster(b)
				f.helloAt = helloChanges{nodeC: asForeign}
				var stopped atomic.Bool
				c, _ := f.connectLogging("mq:1,"+nodeC, func(ctx context.Context, host string) ([]net.IPAddr, error) {
					if stopped.Load() {
						return nil, &test.failure
					}
					return lookupOf(b, &test.blue)(ctx, host)
				})
				stopped.Store(true)
				f.fail(nodeA, refuses)
				f.fail(nodeB, refuses)
				f.onlyOpenPeer().close()
				if addr := f.addrAfter(c, leaveAfter+time.Second); (addr == nodeC) != test.moves {
					t.Fatalf("the client is at %q", addr)
				}
				if test.moves {
					return
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if _, err := c.ListTopics(ctx); !errors.Is(err, errForeign) || !strings.Contains(err.Error(), "to move at once") {
					t.Errorf("got %v", err)
				}
			})
		})
	}
}

func TestAfterAShortWaitAClientReturnsOnlyWithinTenMinutes(t *testing.T) {
	for stoppedFor, want := range map[time.Duration]string{9 * time.Minute: "blue:1", 10 * time.Minute: "green:1"} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			f := asCluster(b)
			f.helloAt = helloChanges{"green:1": asForeign}
			c, log := f.connectLogging("blue:1,green:1", nil)
			f.fail("blue:1", refuses)
			f.onlyOpenPeer().close()
			if addr := f.addrAfter(c, leaveAfter+time.Second+stoppedFor); addr != "green:1" {
				t.Fatalf("the client is at %q", addr)
			}
			f.failures.Clear()
			if addr := f.addrAfter(c, 2*maxRecheck); addr != want {
				t.Errorf("blue is back after %v, and the client is at %q", stoppedFor, addr)
			}
			if isFinal := strings.Contains(log.String(), "is final"); isFinal != (want == "green:1") {
				t.Errorf("blue is back after %v, and the log is %s", stoppedFor, log.String())
			}
		})
	}
}

func TestBothAddressFamiliesOfANameCountAsOneNode(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f, began := asCluster(b), time.Now()
		f.fail("[::1]:1", dropsPackets)
		f.connectLogging("mq:1", lookupOf(b, &[]string{nodeA, "[::1]:1"}))
		if took := time.Since(began); took != 0 {
			t.Errorf("took %v", took)
		}
	})
}

func TestTwoForeignBrokersDoNotAddUp(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f := asCluster(b)
		c, _ := f.connectLogging("a:1,b:1,c:1", nil)
		b.set(func() {
			b.helloAt = helloChanges{"a:1": asForeign, "b:1": func(a *protocol.HelloAnswer) { a.BrokerID = "leasemq-third" }}
		})
		f.fail("c:1", refuses)
		f.onlyOpenPeer().close()
		if addr := f.addrAfter(c, time.Minute); addr != "" {
			t.Errorf("the client has moved to %s", addr)
		}
	})
}

func TestASessionOfAnotherClusterIsNotNamedAsThePreviousOne(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, _ := (&fakeCluster{fakeBroker: b}).connectLogging("a:1", nil)
		p := b.accept()
		s := p.session(c)
		b.set(func() { asForeign(&b.hello) })
		p.close()
		time.Sleep(time.Second)
		go c.Register(t.Context(), "g", RegisterOptions{After: s})
		var r protocol.RegisterRequest
		if b.onlyOpenPeer().expect(protocol.OpRegister, &r); r.Previous != 0 || r.ConsumerID != s.consumerID {
			t.Errorf("got %+v", r)
		}
	})
}
