package client

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"testing"
	"time"
)

// The addresses of these tests reach only a fakeCluster.
const nodeA, nodeB, nodeC = "127.0.0.1:1", "127.0.0.2:1", "127.0.0.3:1"

// lookupOf resolves the name "mq" to the current value of addrs, which b.set may change. Other lookups hang.
func lookupOf(b *fakeBroker, addrs *[]string) lookupFunc {
	return func(ctx context.Context, host string) (ips []net.IPAddr, err error) {
		if host != "mq" {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		b.set(func() {
			for _, addr := range *addrs {
				ip, _, _ := net.SplitHostPort(addr)
				ips = append(ips, net.IPAddr{IP: net.ParseIP(ip)})
			}
		})
		return ips, nil
	}
}

func TestANameFindsTheLeaderAsFastAsAList(t *testing.T) {
	for name, how := range failures {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				f := asCluster(b)
				f.helloAt = helloChanges{nodeB: asFollower}
				f.fail(nodeA, how)
				timeOf := func(addr string) time.Duration {
					began := time.Now()
					f.connectLogging(addr, lookupOf(b, &[]string{nodeA, nodeB, nodeC}))
					if p := f.onlyOpenPeer(); p.addr != nodeC {
						t.Errorf("%s leads to %s", addr, p.addr)
					}
					return time.Since(began)
				}
				if byName, byList := timeOf("mq:1"), timeOf(nodeA+","+nodeB+","+nodeC); byName != byList {
					t.Errorf("the name took %v, and the list %v", byName, byList)
				}
			})
		})
	}
}

func TestNamesAreResolvedAgainWithoutWaitingForASlowOne(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f, addrs := asCluster(b), []string{nodeA}
		f.fail("slow:1", dropsPackets)
		c, _ := f.connectLogging("mq:1,slow:1", lookupOf(b, &addrs))
		b.set(func() { addrs = []string{nodeB} })
		f.onlyOpenPeer().close()
		if addr := f.addrAfter(c, time.Second); addr != nodeB {
			t.Errorf("connected to %q", addr)
		}
	})
}

func TestTLSUsesTheNameOfAResolvedAddress(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		names := make(chan string, 1)
		server := &tls.Config{GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			names <- hello.ServerName
			return nil, io.EOF
		}}
		o := Options{TLS: &tls.Config{}, Dialer: func(context.Context, string) (net.Conn, error) {
			ours, theirs := net.Pipe()
			go tls.Server(ours, server).Handshake()
			return theirs, nil
		}}
		_, err := newClient(t.Context(), "mq:1", lookupOf(b, &[]string{nodeA}), o)
		if name := <-names; name != "mq" {
			t.Errorf("the server name is %q: %v", name, err)
		}
	})
}

// The broker is at nodeB. Its sessions outlast an outage only while that address refuses connections.
func TestOnlyItsOwnAddressProvesThatASingleBrokerIsDown(t *testing.T) {
	for name, test := range map[string]struct {
		other, own failure
		resolved   []string
		isDown     bool
	}{
		"both addresses refuse":            {refuses, refuses, []string{nodeA, nodeB}, true},
		"the other address is unreachable": {dropsPackets, refuses, []string{nodeA, nodeB}, true},
		"only the other address refuses":   {refuses, dropsPackets, []string{nodeA, nodeB}, false},
		"the broker is frozen":             {refuses, frozen, []string{nodeA, nodeB}, false},
		"its former address refuses":       {refuses, refuses, []string{nodeA}, true},
		"it listens on its former address": {refuses, frozen, []string{nodeA}, false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				f, addrs := &fakeCluster{fakeBroker: b}, []string{nodeA, nodeB}
				f.fail(nodeA, test.other)
				c, _ := f.connectLogging("mq:1", lookupOf(b, &addrs))
				p := f.onlyOpenPeer()
				s := p.session(c)
				f.fail(nodeB, test.own)
				b.set(func() { addrs = test.resolved })
				p.close()
				time.Sleep(5 * time.Minute)
				if alive := time.Until(s.AliveUntil()) > 0; alive != test.isDown || alive && s.downtime() < 4*time.Minute {
					t.Errorf("alive: %v, after a downtime of %v", alive, s.downtime())
				}
			})
		})
	}
}

func TestANameInAListKeepsTheResultOfASlowLookupWhileDNSFails(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f, addrs := asCluster(b), []string{nodeB}
		f.fail("mq:1", dropsPackets)
		c, _ := f.connectLogging(nodeA+",mq:1", func(ctx context.Context, host string) ([]net.IPAddr, error) {
			pause(ctx, time.Second)
			return lookupOf(b, &addrs)(ctx, host)
		})
		time.Sleep(time.Minute)
		b.set(func() { addrs, b.helloAt = nil, helloChanges{nodeA: asForeign} })
		f.onlyOpenPeer().close()
		if addr := f.addrAfter(c, time.Second); addr != nodeB {
			t.Errorf("connected to %q", addr)
		}
	})
}
