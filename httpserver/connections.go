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

// Files that the system gives to connections are missing to the broker. So there are few of them, and one machine can't
// have them all.
const (
	mostConnections       = 512
	mostConnectionsOfHost = 64
)

// limited closes the connections of l that are too many. When all places are taken, the connection that has been idle
// longest makes room, so that silent clients cannot lock out the console, the metrics and the health checks.
type limited struct {
	net.Listener
	log *slog.Logger

	mu     sync.Mutex
	all    int
	byHost map[netip.Addr]int
	idle   []net.Conn // without a request in progress, oldest first
}

func (l *limited) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		host := hostOf(c.RemoteAddr().String())
		if l.take(host) || l.evictIdle(host) && l.take(host) {
			return &counted{Conn: c, end: func() { l.give(host) }}, nil
		}
		l.log.Warn("a connection to the HTTP port is refused: there are too many", "peer", c.RemoteAddr().String())
		_ = c.Close()
	}
}

func (l *limited) take(host netip.Addr) bool {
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

// atHostLimit needs l.mu. This machine has no limit of its own, because it may run a proxy.
func (l *limited) atHostLimit(host netip.Addr) bool {
	return !host.IsLoopback() && l.byHost[host] >= mostConnectionsOfHost
}

// track is the server's ConnState hook.
func (l *limited) track(c net.Conn, state http.ConnState) {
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
func (l *limited) evictIdle(host netip.Addr) bool {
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

func (l *limited) give(host netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all--
	if l.byHost[host]--; l.byHost[host] == 0 {
		delete(l.byHost, host)
	}
}

// counted is a connection that makes room when it is closed.
type counted struct {
	net.Conn
	once sync.Once
	end  func()
}

func (c *counted) Close() error {
	defer c.once.Do(c.end)
	return c.Conn.Close()
}

// CloseWrite ends what this side sends.
func (c *counted) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}
