package client

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client/internal/locator"
	"github.com/leasemq/leasemq/internal/testing/logtest"
	"github.com/leasemq/leasemq/protocol"
)

// The package locator has the tests of its rules. These tests check that the client passes it what a broker states, and
// acts on its decisions.

func asForeign(a *protocol.HelloAnswer) { a.BrokerID = "leasemq-foreign" }

// connectLogging connects to a cluster that states an identity. It returns the client's log too.
func (f *fakeCluster) connectLogging(addr string, lookupHost locator.LookupFunc) (*Client, *logtest.Buffer) {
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
	return c.link.conn.endpoint.Dialed
}

func TestAClientGivesUpAnUnconfirmedChoiceForTheLeaderOfAMajority(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f := asCluster(b)
		f.helloAt = helloChanges{"x:1": asForeign, "a:1": asFollower}
		f.fail("a:1", refuses)
		f.fail("b:1", refuses)
		c, log := f.connectLogging("a:1,b:1,x:1", nil)
		first := f.addrAfter(c, time.Second)
		f.failures.Clear()
		if second := f.addrAfter(c, time.Minute); first != "x:1" || second != "b:1" ||
			!strings.Contains(log.String(), "previous=leasemq-foreign") {
			t.Errorf("connected to %q, and then to %q; the log has:\n%s", first, second, log)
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

// The addresses of these tests reach only a fakeCluster.
const nodeA, nodeB = "127.0.0.1:1", "127.0.0.2:1"

// lookupOf resolves the name "mq" to the current value of addrs, which b.set may change. Other lookups hang.
func lookupOf(b *fakeBroker, addrs *[]string) locator.LookupFunc {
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

// The broker is at nodeB, and its name has another address.
func TestSessionsOutlastAnOutageOnlyWhileTheBrokersOwnAddressRefuses(t *testing.T) {
	for name, test := range map[string]struct {
		other, own failure
		isDown     bool
	}{
		"the other address is unreachable": {dropsPackets, refuses, true},
		"only the other address refuses":   {refuses, dropsPackets, false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				f, addrs := &fakeCluster{fakeBroker: b}, []string{nodeA, nodeB}
				f.fail(nodeA, test.other)
				c, _ := f.connectLogging("mq:1", lookupOf(b, &addrs))
				p := f.onlyOpenPeer()
				s := p.session(c)
				f.fail(nodeB, test.own)
				p.close()
				time.Sleep(5 * time.Minute)
				if alive := time.Until(s.AliveUntil()) > 0; alive != test.isDown || alive && s.downtime() < 4*time.Minute {
					t.Errorf("alive: %v, after a downtime of %v", alive, s.downtime())
				}
			})
		})
	}
}
