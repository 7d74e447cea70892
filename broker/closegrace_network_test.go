package broker_test

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// once dials a single connection.
type once struct {
	mu   sync.Mutex
	conn *net.TCPConn
}

func (o *once) dial(ctx context.Context, addr string) (net.Conn, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.conn != nil {
		return nil, errors.New("cut off")
	}
	var d net.Dialer
	c, err := d.DialContext(ctx, "tcp", addr)
	if err == nil {
		o.conn = c.(*net.TCPConn)
	}
	return c, err
}

// sessionFor registers a session with a close grace over a connection that nothing replaces. It returns when the broker
// has answered its first heartbeat.
func (s *served) sessionFor(ctx context.Context, grace time.Duration) *net.TCPConn {
	s.t.Helper()
	var way once
	c, err := client.Dial(ctx, s.server.Addr().String(), client.Options{Dialer: way.dial})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = c.Close() })
	x, err := c.Register(ctx, "g", client.RegisterOptions{Create: true, CloseGrace: grace})
	if err != nil {
		s.t.Fatal(err)
	}
	for before := x.AliveUntil(); x.AliveUntil().Equal(before); time.Sleep(time.Millisecond) {
		if ctx.Err() != nil {
			s.t.Fatal("no heartbeat is answered")
		}
	}
	return way.conn
}

// sessions are how many the broker knows.
func sessions(ctx context.Context, t *testing.T, c *client.Client) int {
	t.Helper()
	g, err := c.ShowGroup(ctx, "g")
	if err != nil {
		t.Fatal(err)
	}
	return len(g.Sessions)
}

// TestWaysToCloseAConnection: whichever way a client's connection ends, its session does, long before its timeout.
func TestWaysToCloseAConnection(t *testing.T) {
	s := serve(t, 2, nil)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	other := s.dial(ctx)
	// The session timeout outlasts ctx, so only the close grace can end a session.
	rules := client.GroupOptions{Heartbeat: 3 * time.Second, SessionTimeout: 5 * time.Minute}
	if err := other.CreateGroupWith(ctx, "g", rules); err != nil {
		t.Fatal(err)
	}
	for name, end := range map[string]func(*net.TCPConn){
		"closed":      func(c *net.TCPConn) { _ = c.Close() },
		"half closed": func(c *net.TCPConn) { _ = c.CloseWrite() },
		"reset": func(c *net.TCPConn) {
			_ = c.SetLinger(0)
			_ = c.Close()
		},
	} {
		conn := s.sessionFor(ctx, 200*time.Millisecond)
		if n := sessions(ctx, t, other); n != 1 {
			t.Fatalf("%s: %d sessions", name, n)
		}
		began := time.Now()
		end(conn)
		for sessions(ctx, t, other) > 0 {
			time.Sleep(5 * time.Millisecond)
		}
		if took := time.Since(began); took < 200*time.Millisecond {
			t.Errorf("%s: the session ended after %v", name, took)
		}
	}
}
