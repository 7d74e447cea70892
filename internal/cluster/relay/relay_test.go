package relay

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/leasemq/leasemq/internal/testing/logtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m, goleak.IgnoreCurrent()) }

const patience = time.Minute

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func listen() net.Listener { return must(net.Listen("tcp", "127.0.0.1:0")) }

func start(t *testing.T, o Options) *Relay {
	o.Plain, o.TLS, o.Logger = listen(), listen(), cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if o.now == nil { // a loaded machine must not count as a freeze
		o.now = func() time.Duration { return 0 }
	}
	r := Start(o)
	t.Cleanup(r.Close)
	return r
}

func connect(t *testing.T, l net.Listener) *net.TCPConn {
	c := must(net.Dial("tcp", l.Addr().String()))
	t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(patience))
	return c.(*net.TCPConn)
}

type served struct {
	Conn
	client  netip.AddrPort
	overTLS bool
	relayed bool
}

// server passes its connections to the test.
type server struct {
	conns  chan served
	closed atomic.Bool
}

func newServer() *server { return &server{conns: make(chan served, 10)} }

func (s *server) Serve(c net.Conn, client netip.AddrPort, overTLS bool) error {
	return s.take(served{c.(Conn), client, overTLS, false})
}

func (s *server) ServeRelayed(c net.Conn, client netip.AddrPort, overTLS bool) error {
	return s.take(served{c.(Conn), client, overTLS, true})
}

func (s *server) take(c served) error {
	_ = c.SetDeadline(time.Now().Add(patience))
	s.conns <- c
	return nil
}

func (s *server) Close() error {
	s.closed.Store(true)
	return nil
}

func (s *server) next(t *testing.T) served {
	t.Helper()
	select {
	case c := <-s.conns:
		t.Cleanup(func() { c.Close() })
		return c
	case <-time.After(patience):
		t.Fatal("no connection was served")
		return served{}
	}
}

// to returns a Dial that reaches another relay.
func to(leader *Relay) Dial {
	return func(_ context.Context, client netip.AddrPort, overTLS bool) (Conn, error) {
		l := listen()
		defer l.Close()
		near := must(net.Dial("tcp", l.Addr().String()))
		far := must(l.Accept())
		leader.running.Go(func() { leader.Relayed(far.(*net.TCPConn), client, overTLS) })
		return near.(*net.TCPConn), nil
	}
}

func wantClosed(t *testing.T, c net.Conn) {
	t.Helper()
	if b, err := io.ReadAll(c); len(b) > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("got %q, %v; want a close without an answer", b, err)
	}
}

// twoNodes returns a follower, and the server of its leader.
func twoNodes(t *testing.T) (*Relay, *server) {
	leader, follower, s := start(t, Options{Wait: patience}), start(t, Options{Wait: patience}), newServer()
	leader.SetLocal(s)
	follower.SetRemote(to(leader))
	return follower, s
}

func TestTheLeaderSeesTheClientsAddressAndPort(t *testing.T) {
	follower, s := twoNodes(t)
	alone := start(t, Options{Wait: patience})
	alone.SetLocal(s)
	for _, r := range []*Relay{follower, alone} {
		for port, overTLS := range map[net.Listener]bool{r.opts.Plain: false, r.opts.TLS: true} {
			c := connect(t, port)
			got := s.next(t)
			if got.client.String() != c.LocalAddr().String() || got.overTLS != overTLS {
				t.Errorf("got %v, TLS %v; want %v, TLS %v", got.client, got.overTLS, c.LocalAddr(), overTLS)
			}
			if want := r == follower; got.relayed != want {
				t.Errorf("relayed = %v, want %v", got.relayed, want)
			}
		}
	}
}

func TestBytesAndClosesPassBothWays(t *testing.T) {
	follower, s := twoNodes(t)
	sent := make([]byte, 3<<20+1)
	rand.Read(sent)
	for _, upstream := range []bool{true, false} {
		from := Conn(connect(t, follower.opts.Plain))
		dest := s.next(t).Conn
		if !upstream {
			from, dest = dest, from
		}
		go func() {
			_, _ = from.Write(sent)
			from.Close()
		}()
		if got, err := io.ReadAll(dest); err != nil || !bytes.Equal(got, sent) {
			t.Errorf("upstream %v: got %d of %d bytes, %v", upstream, len(got), len(sent), err)
		}
	}
}

func TestAChangeOfTheRouteClosesItsConnections(t *testing.T) {
	follower, s := twoNodes(t)
	c := connect(t, follower.opts.Plain)
	far := s.next(t)
	own := newServer()
	follower.SetLocal(own)
	wantClosed(t, c)
	wantClosed(t, far)
	if follower.SetNone(); !own.closed.Load() {
		t.Error("the local server is still open")
	}
}

// The old leader refuses, or is frozen. The client keeps its connection, and its bytes reach the new one.
func TestAConnectionWaitsForTheNextLeader(t *testing.T) {
	for _, frozen := range []bool{false, true} {
		r, dialed := start(t, Options{Wait: patience}), make(chan struct{})
		tell := sync.OnceFunc(func() { close(dialed) })
		r.SetRemote(func(ctx context.Context, _ netip.AddrPort, _ bool) (Conn, error) {
			if tell(); frozen {
				<-ctx.Done()
			}
			return nil, errors.New("no answer")
		})
		c := connect(t, r.opts.Plain)
		must(c.Write([]byte("hello")))
		c.Close()
		<-dialed
		s := newServer()
		r.SetNone()
		r.SetLocal(s)
		if got := must(io.ReadAll(s.next(t))); string(got) != "hello" {
			t.Errorf("got %q", got)
		}
	}
}

func TestWithoutALeaderAConnectionIsClosed(t *testing.T) {
	lines := new(logtest.Buffer)
	r := start(t, Options{Wait: time.Millisecond, Logger: slog.New(slog.NewTextHandler(lines, nil))})
	wantClosed(t, connect(t, r.opts.Plain))
	// A former leader has no route while it reopens its log, although the other nodes serve clients.
	if !strings.Contains(lines.String(), "this node is cut off or waits for its disk") {
		t.Errorf("the log blames only the other nodes:\n%s", lines)
	}
}

func TestAConnectionIsNeverRelayedTwice(t *testing.T) {
	lines := new(logtest.Buffer)
	first := start(t, Options{Wait: patience})
	second := start(t, Options{Wait: 50 * time.Millisecond, Logger: slog.New(slog.NewTextHandler(lines, nil))})
	first.SetRemote(to(second))
	second.SetRemote(func(context.Context, netip.AddrPort, bool) (Conn, error) {
		t.Error("the second node has dialed a third")
		return nil, errors.New("no answer")
	})
	wantClosed(t, connect(t, first.opts.Plain))
	if lines.String() != "" {
		t.Errorf("the second node knows a leader, but has logged:\n%s", lines)
	}
}

func TestTheConnectionLimit(t *testing.T) {
	leader, follower, s := start(t, Options{Wait: patience}), start(t, Options{Wait: patience, MaxConnections: 1}), newServer()
	leader.SetLocal(s)
	follower.SetRemote(to(leader))
	connect(t, follower.opts.Plain)
	s.next(t)
	wantClosed(t, connect(t, follower.opts.Plain))
}
