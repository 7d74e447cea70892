package httpserver

import (
	"log/slog"
	"net"
	"net/netip"
	"sync"
)

// Files that the system gives to connections are missing to the broker. So there are few of them, and one machine can't
// have them all.
const (
	mostConnections       = 512
	mostConnectionsOfHost = 64
)

// limited closes the connections of l that are too many.
type limited struct {
	net.Listener
	log *slog.Logger

	mu     sync.Mutex
	all    int
	byHost map[netip.Addr]int
}

func (l *limited) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		host := hostOf(c.RemoteAddr().String())
		if l.take(host) {
			return &counted{Conn: c, end: func() { l.give(host) }}, nil
		}
		l.log.Warn("a connection to the HTTP port is refused: there are too many", "peer", c.RemoteAddr().String())
		_ = c.Close()
	}
}

func (l *limited) take(host netip.Addr) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	// On this machine there may be a proxy, which asks for many.
	if l.all >= mostConnections || !host.IsLoopback() && l.byHost[host] >= mostConnectionsOfHost {
		return false
	}
	if l.byHost == nil {
		l.byHost = map[netip.Addr]int{}
	}
	l.all++
	l.byHost[host]++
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
