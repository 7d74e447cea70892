package netserver

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/internal/system/netconn"
	"github.com/leasemq/leasemq/protocol"
)

// addrRecorder reports the address of each connection.
type addrRecorder struct {
	*fake
	addrs chan string
}

func (r addrRecorder) Open(p netconn.Peer) {
	r.addrs <- p.Addr()
	r.fake.Open(p)
}

func startPortless(t *testing.T, o Options) (s *Server, l *net.TCPListener, addrs chan string) {
	addrs = make(chan string, 100)
	o.Logger = slog.New(slog.DiscardHandler)
	o.NewHandler = func(func()) Handler { return addrRecorder{newFake(&fake{}), addrs} }
	s, err := Start(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	if l, err = net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return s, l, addrs
}

var farClient = netip.MustParseAddrPort("192.0.2.7:4711")

func TestAGivenConnectionHasItsClientsAddress(t *testing.T) {
	s, l, addrs := startPortless(t, Options{TLS: testTLS(t).server})
	served := make(chan error, 1)
	go func() {
		c, err := l.AcceptTCP()
		if err == nil {
			err = s.Serve(c, farClient, overTLS)
		}
		served <- err
	}()
	c := dialTest(t, l.Addr().String())
	c.send(request(protocol.OpHello, 1, nil))
	c.expect(1, nil)
	if err, addr := <-served, <-addrs; err != nil || addr != farClient.String() {
		t.Errorf("address %s, error %v", addr, err)
	}
	if s.Close(); s.open.Load() != 0 {
		t.Errorf("%d connections are open", s.open.Load())
	}
}

func givenPair(t *testing.T, l *net.TCPListener) (near net.Conn, far *net.TCPConn) {
	near, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { near.Close() })
	if far, err = l.AcceptTCP(); err != nil {
		t.Fatal(err)
	}
	return near, far
}

func TestServeRefusesWhatItCannotJudge(t *testing.T) {
	s, l, addrs := startPortless(t, Options{})
	for client, secured := range map[netip.AddrPort]bool{{}: false, farClient: true} {
		near, far := givenPair(t, l)
		if err := s.Serve(far, client, secured); err == nil {
			t.Fatalf("%v with TLS %v is served", client, secured)
		}
		if b, _ := io.ReadAll(near); len(b) > 0 || len(addrs) > 0 {
			t.Errorf("answered with %q", b)
		}
	}
}

func TestCloseEndsConnectionsThatAreBeingGiven(t *testing.T) {
	s, l, _ := startPortless(t, Options{HelloTimeout: time.Hour})
	var giving sync.WaitGroup
	for i := range 32 {
		near, far := givenPair(t, l)
		giving.Go(func() {
			_ = s.Serve(far, farClient, false)
			_ = near.SetDeadline(time.Now().Add(patience))
			if b, err := io.ReadAll(near); len(b) > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("got %q, %v; want a close", b, err)
			}
		})
		if i == 16 {
			giving.Go(func() { s.Close() })
		}
	}
	giving.Wait()
}
