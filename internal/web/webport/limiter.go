// Package webport has the parts that the broker's two HTTP ports share: the limit on connections, TLS, the error log,
// and the checks of where a request comes from.
package webport

import (
	"container/list"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"
)

// Limits bound the connections of a port. Each connection uses a file descriptor that the broker may need.
type Limits struct {
	Total int
	// PerHost keeps one remote host from taking all connections. The loopback is exempt, because a proxy may run
	// there. With 0, there is no such limit.
	PerHost int
	// Excess is how many connections are accepted beyond Total, so that the server can tell their clients about the
	// limit (see IsExcess). Further clients wait in the listen queue. With 0, a connection beyond Total is closed.
	Excess int
	// MinIdle is how long a connection must have been idle before a new one may replace it.
	MinIdle time.Duration
}

// retryAdmitEvery is how often a connection that waits for a slot is tried again.
const retryAdmitEvery = 5 * time.Millisecond

// Limiter is a listener that enforces Limits. At the total limit, it first evicts the connection that has been idle
// longest, so that silent clients cannot lock out the others.
type Limiter struct {
	net.Listener
	limits Limits
	log    *slog.Logger

	mu     sync.Mutex // a leaf; it is released before a connection is closed
	all    int
	excess int
	byHost map[netip.Addr]int
	idle   list.List // of *countedConn without a request in progress, oldest first
}

// Limit returns a listener with limits. The server must use its method Track as the ConnState hook.
func Limit(l net.Listener, limits Limits, log *slog.Logger) *Limiter {
	return &Limiter{Listener: l, limits: limits, log: log, byHost: map[netip.Addr]int{}}
}

// Accept returns the next connection that the limits admit.
func (l *Limiter) Accept() (net.Conn, error) {
	for {
		raw, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		c := &countedConn{Conn: raw, limiter: l, host: hostOf(raw.RemoteAddr().String())}
		admitted := l.admit(c)
		if !admitted || c.excess {
			l.log.Warn("a connection to the HTTP port is refused: there are too many", "peer", raw.RemoteAddr().String())
		}
		if admitted {
			return c, nil
		}
		_ = raw.Close()
	}
}

// admit gives c a slot, and reports whether it did.
func (l *Limiter) admit(c *countedConn) bool {
	for {
		if l.acquire(c.host) || l.evictIdle(c.host) && l.acquire(c.host) {
			return true
		}
		if c.excess = l.acquireExcess(); c.excess || l.limits.Excess == 0 {
			return c.excess
		}
		time.Sleep(retryAdmitEvery) // each excess connection is soon answered, or becomes old enough to be evicted
	}
}

func (l *Limiter) acquire(host netip.Addr) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.all >= l.limits.Total || l.atHostLimit(host) {
		return false
	}
	l.all++
	l.byHost[host]++
	return true
}

func (l *Limiter) acquireExcess() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.excess >= l.limits.Excess {
		return false
	}
	l.excess++
	return true
}

// atHostLimit reports whether host may open no more connections. The caller must hold l.mu.
func (l *Limiter) atHostLimit(host netip.Addr) bool {
	return l.limits.PerHost > 0 && !host.IsLoopback() && l.byHost[host] >= l.limits.PerHost
}

// Track is the server's ConnState hook.
func (l *Limiter) Track(conn net.Conn, state http.ConnState) {
	c := counted(conn)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.removeIdle(c)
	if state == http.StateNew || state == http.StateIdle {
		c.idle, c.idleSince = l.idle.PushBack(c), time.Now()
	}
}

// removeIdle takes c off the list of idle connections, if it is there. The caller must hold l.mu.
func (l *Limiter) removeIdle(c *countedConn) {
	if c.idle != nil {
		l.idle.Remove(c.idle)
		c.idle = nil
	}
}

// evictIdle closes the oldest idle connection to make room for host, and reports whether it did.
func (l *Limiter) evictIdle(host netip.Addr) bool {
	l.mu.Lock()
	first := l.idle.Front()
	if first == nil || l.atHostLimit(host) || time.Since(first.Value.(*countedConn).idleSince) < l.limits.MinIdle {
		l.mu.Unlock()
		return false
	}
	oldest := first.Value.(*countedConn)
	l.removeIdle(oldest)
	l.mu.Unlock()
	_ = oldest.Close() // this is below TLS, so it never waits for the client
	return true
}

func (l *Limiter) release(host netip.Addr, excess bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if excess {
		l.excess--
		return
	}
	l.all--
	if l.byHost[host]--; l.byHost[host] == 0 {
		delete(l.byHost, host)
	}
}

// IsExcess reports whether a connection from a Limiter was accepted beyond the limit. The server must answer its
// request with an error, and close it.
func IsExcess(c net.Conn) bool { return counted(c).excess }

// counted returns the Limiter's connection below the layers of OverTLS.
func counted(c net.Conn) *countedConn {
	if secured, ok := c.(*tls.Conn); ok {
		c = secured.NetConn().(*firstByteConn).Conn
	}
	return c.(*countedConn)
}

// countedConn is a connection that releases its slot in the Limiter when it is closed.
type countedConn struct {
	net.Conn
	limiter *Limiter
	host    netip.Addr
	excess  bool
	once    sync.Once

	// Guarded by limiter.mu.
	idle      *list.Element // nil while a request is in progress
	idleSince time.Time
}

func (c *countedConn) Close() error {
	defer c.once.Do(func() { c.limiter.release(c.host, c.excess) })
	return c.Conn.Close()
}

// CloseWrite shuts down the writing side, if the underlying connection supports that.
func (c *countedConn) CloseWrite() error { return CloseWrite(c.Conn) }

// CloseWrite shuts down the writing side of c, if c supports that.
func CloseWrite(c net.Conn) error {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}
