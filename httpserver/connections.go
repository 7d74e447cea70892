package httpserver

import (
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
)

// Each connection uses a file descriptor that the broker may need. These limits keep their number small, and keep one
// host from taking all of them.
const (
	mostConnections       = 512
	mostConnectionsOfHost = 64
)

// limitListener closes connections that exceed the limits. At the total limit, it first evicts the connection that has
// been idle longest, so that silent clients cannot lock out the console, the metrics and the health checks.
type limitListener struct {
	net.Listener
	log *slog.Logger

	mu     sync.Mutex
	all    int
	byHost map[netip.Addr]int
	idle   []net.Conn // without a request in progress, oldest first
}

func (l *limitListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		host := hostOf(c.RemoteAddr().String())
		if l.acquire(host) || l.evictIdle(host) && l.acquire(host) {
			return &countedConn{Conn: c, end: func() { l.release(host) }}, nil
		}
		l.log.Warn("a connection to the HTTP port is refused: there are too many", "peer", c.RemoteAddr().String())
		_ = c.Close()
	}
}

func (l *limitListener) acquire(host netip.Addr) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.all >= mostConnections || l.atHostLimit(host) {
		return false
	}
	if l.byHost == nil {
		l.byHost = map[netip.Addr]int{}
	}
	l.all++
	l.byHost[host]++
	return true
}

// atHostLimit reports whether host may open no more connections. The loopback has no such limit, because a proxy may
// run there. The caller must hold l.mu.
func (l *limitListener) atHostLimit(host netip.Addr) bool {
	return !host.IsLoopback() && l.byHost[host] >= mostConnectionsOfHost
}

// track is the server's ConnState hook.
func (l *limitListener) track(c net.Conn, state http.ConnState) {
	if secured, ok := c.(*tls.Conn); ok {
		c = secured.NetConn() // closing it never waits for the client
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.Index(l.idle, c); i >= 0 {
		l.idle = slices.Delete(l.idle, i, i+1)
	}
	if state == http.StateNew || state == http.StateIdle {
		l.idle = append(l.idle, c)
	}
}

// evictIdle closes the oldest idle connection to make room for host, and reports whether it did.
func (l *limitListener) evictIdle(host netip.Addr) bool {
	l.mu.Lock()
	if len(l.idle) == 0 || l.atHostLimit(host) {
		l.mu.Unlock()
		return false
	}
	oldest := l.idle[0]
	l.idle = slices.Delete(l.idle, 0, 1)
	l.mu.Unlock()
	_ = oldest.Close()
	return true
}

func (l *limitListener) release(host netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all--
	if l.byHost[host]--; l.byHost[host] == 0 {
		delete(l.byHost, host)
	}
}

// countedConn is a connection that releases its slot in the limitListener when it is closed.
type countedConn struct {
	net.Conn
	once sync.Once
	end  func()
}

func (c *countedConn) Close() error {
	defer c.once.Do(c.end)
	return c.Conn.Close()
}

// CloseWrite shuts down the writing side, if the underlying connection supports that.
func (c *countedConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}
