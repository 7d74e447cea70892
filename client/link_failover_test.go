package client

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client/internal/locator"
	"github.com/leasemq/leasemq/protocol"
)

// fakeCluster passes the connections of all its addresses to one fakeBroker, unless an address has a failure.
type fakeCluster struct {
	*fakeBroker
	failures sync.Map // address -> failure
}

type failure func(ctx context.Context) (net.Conn, error)

func refuses(context.Context) (net.Conn, error) { return nil, errRefused }

func dropsPackets(ctx context.Context) (net.Conn, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func frozen(context.Context) (net.Conn, error) {
	c, _ := net.Pipe()
	return c, nil
}

func closesAtOnce(context.Context) (net.Conn, error) {
	c, other := net.Pipe()
	return c, other.Close()
}

var failures = map[string]failure{
	"refuses": refuses, "drops packets": dropsPackets, "is frozen": frozen, "closes at once": closesAtOnce,
}

func asCluster(b *fakeBroker) *fakeCluster {
	b.cluster, b.hello.Features = true, protocol.Features
	return &fakeCluster{fakeBroker: b}
}

func (f *fakeCluster) fail(addr string, how failure) { f.failures.Store(addr, how) }

func (f *fakeCluster) dialNode(ctx context.Context, addr string) (net.Conn, error) {
	if how, ok := f.failures.Load(addr); ok {
		return how.(failure)(ctx)
	}
	return f.dial(ctx, addr)
}

func (f *fakeCluster) connect(addr string) (*Client, error) {
	c, err := Dial(f.t.Context(), addr, Options{Dialer: f.dialNode})
	if err == nil {
		f.t.Cleanup(func() { c.Close() })
	}
	return c, err
}

func TestAddressLists(t *testing.T) {
	for addr, want := range map[string][]string{
		"this process":                    {"this process"},
		"a:1, b:2,[::1]:3":                {"a:1", "b:2", "[::1]:3"},
		"leasemq://a,b:2/":                {"a:7650", "b:2"},
		"leasemq://ada:x,secret@a,[::1]":  {"a:7650", "[::1]:7650"},
		"a:1,b":                           nil,
		"a:1,":                            nil,
		"a:1,b:0":                         nil,
		"leasemq://ada:secret@a,":         nil,
		"leasemq://a,leasemq://b":         nil,
		"leasemq://u:secret@a,http://u@b": nil,
	} {
		got, login, err := splitAddress(addr)
		if !slices.Equal(got, want) || (err == nil) != (want != nil) || err != nil && strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %q, %v; want %q", addr, got, err, want)
		}
		if login != nil {
			if user, password, _ := login(t.Context()); user != "ada" || password != "x,secret" {
				t.Errorf("%s: user %q, password %q", addr, user, password)
			}
		}
	}
}

func TestDialSkipsAddressesThatFail(t *testing.T) {
	for name, how := range failures {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				f := asCluster(b)
				f.fail("a:1", how)
				f.fail("b:1", how)
				began := time.Now()
				_, err := f.connect("a:1,b:1,c:1")
				if took := time.Since(began); err != nil || took > 2*locator.NextAddressAfter {
					t.Errorf("took %v: %v", took, err)
				}
			})
		})
	}
}

func TestDialReportsEveryAddress(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f := asCluster(b)
		f.fail("a:1", refuses)
		f.fail("b:1", frozen)
		_, err := f.connect("a:1,b:1")
		wantErr(t, err, errRefused, context.DeadlineExceeded)
		if text := err.Error(); !strings.Contains(text, "a:1") || !strings.Contains(text, "b:1") {
			t.Error(text)
		}
		b.set(func() { b.bye = &goodbye{protocol.LoginRequired, "log in"} })
		_, err = f.connect("a:1,c:1")
		if !errors.Is(err, ErrLoginRequired) || errors.Is(err, errRefused) {
			t.Errorf("got %v, want only the broker's refusal", err)
		}
	})
}

// The other nodes close connections until they have elected a leader, while the old leader fails in its own way.
func TestFirstAnswerAfterAFailover(t *testing.T) {
	for name, how := range failures {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, b *fakeBroker) {
				f := asCluster(b)
				c, err := f.connect("a:1,b:1,c:1")
				ok(t, err)
				leader := b.accept()
				f.fail("a:1", how)
				f.fail("b:1", closesAtOnce)
				f.fail("c:1", closesAtOnce)
				began := time.Now()
				time.AfterFunc(2500*time.Millisecond, func() { f.failures.Delete("c:1") })
				wait := going(func() error { _, err := c.members(t.Context()); return err })
				leader.expect(protocol.OpListMembers, nil)
				if name == "refuses" || name == "closes at once" {
					leader.close()
				}
				next := b.accept()
				r := <-next.frames
				next.answer(r, protocol.OK, &protocol.ListMembersAnswer{})
				if err := wait(); err != nil || time.Since(began) > 3*time.Second+locator.NextAddressAfter {
					t.Errorf("took %v: %v", time.Since(began), err)
				}
			})
		})
	}
}

// A leader that answers probes keeps its connection while a request waits, for its disk for example.
func TestProbesKeepASlowLeader(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		c, err := asCluster(b).connect("a:1")
		ok(t, err)
		p := b.accept()
		time.Sleep(time.Minute)
		p.quiet() // an idle connection is not probed
		wait := going(func() error { _, err := c.members(t.Context()); return err })
		r := p.expect(protocol.OpListMembers, nil)
		for range 10 {
			p.answer(p.expect(protocol.OpHello, nil), protocol.OK, &b.hello)
		}
		p.answer(r, protocol.OK, &protocol.ListMembersAnswer{})
		ok(t, wait())
	})
}

func TestHandlersOutlastAFailoverButNotAnOutage(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		asCluster(b)
		h, s, _ := outage(t, b, ConsumerOptions{NoRenewals: true, CloseGrace: testCloseGrace}, errRefused)
		h.goesOn(t, 2700*time.Millisecond)
		b.set(func() { b.refuse = nil })
		s.reconnected()
		h.goesOn(t, time.Second/2)

		b.set(func() { b.refuse = errRefused })
		s.p.close()
		h.stopsAfter(t, clusterCloseGrace/4*3, 0)
	})
}

// Each of these would prove that the leases of a single broker stand still.
func TestNothingProvesThatAClusterIsDown(t *testing.T) {
	for _, addr := range []string{"a:1", "a:1,b:1"} {
		bubble(t, func(t *testing.T, b *fakeBroker) {
			f := asCluster(b)
			b.cluster = addr == "a:1" // several addresses suffice
			c, err := f.connect(addr)
			ok(t, err)
			p := b.accept()
			s := p.session(c)
			until := s.AliveUntil()
			time.Sleep(2 * time.Second)
			b.set(func() { b.refuse = errRefused })
			p.push(protocol.OpDrain, protocol.OK, nil)
			p.push(protocol.OpGoodbye, protocol.Draining, &protocol.ErrorBody{})
			time.Sleep(5 * time.Second)
			synctest.Wait()
			if !s.AliveUntil().Equal(until) || s.downtime() != 0 {
				t.Errorf("%s: the session's end has moved by %v", addr, s.AliveUntil().Sub(until))
			}
		})
	}
}

// These functions change the answer to HELLO at one address.
func asFollower(a *protocol.HelloAnswer)     { a.Features |= protocol.FeatureRelayed }
func asFormerLeader(a *protocol.HelloAnswer) { a.Epoch-- }
func asSingleBroker(a *protocol.HelloAnswer) { a.Features &^= protocol.FeatureCluster }

type helloChanges = map[string]func(*protocol.HelloAnswer)

// onlyOpenPeer fails unless the client has closed all new connections but one, and returns that one.
func (b *fakeBroker) onlyOpenPeer() *peer {
	b.t.Helper()
	synctest.Wait()
	var open []*peer
	for len(b.peers) > 0 {
		p := <-b.peers
		select {
		case <-p.gone:
		default:
			open = append(open, p)
		}
	}
	if len(open) != 1 {
		b.t.Fatalf("%d connections are open, want 1", len(open))
	}
	return open[0]
}

func TestDialPrefersTheLeaderToWhichAFollowerRelays(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f := asCluster(b)
		f.helloAt = helloChanges{"a:1": asFollower, "b:1": asFormerLeader, "c:1": asSingleBroker}
		_, err := f.connect("a:1,b:1,c:1,d:1")
		ok(t, err)
		if p := f.onlyOpenPeer(); p.addr != "d:1" {
			t.Errorf("connected to %s", p.addr)
		}
	})
}

func TestACallIsRepeatedOnlyAtTheNewLeader(t *testing.T) {
	bubble(t, func(t *testing.T, b *fakeBroker) {
		f := asCluster(b)
		c, err := f.connect("a:1,b:1,c:1")
		ok(t, err)
		old := b.onlyOpenPeer()
		wait := going(func() error { _, err := c.members(t.Context()); return err })
		old.expect(protocol.OpListMembers, nil)
		b.set(func() { b.helloAt = helloChanges{"a:1": asFollower, "b:1": asFollower} })
		old.close()
		follower, leader := b.accept(), b.accept()
		leader.answer(leader.expect(protocol.OpListMembers, nil), protocol.OK, &protocol.ListMembersAnswer{})
		ok(t, wait())
		<-follower.gone
		if follower.quiet(); leader.addr != "c:1" {
			t.Errorf("the call went to %s", leader.addr)
		}
	})
}
