package httpapi

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/internal/web/webport"
)

const (
	maxConnections = 10_000
	// excessConnections is how many connections beyond the limit are kept open long enough to get an error.
	excessConnections = 64
	// minIdleTime gives a connection time to send its request before a new connection may replace it.
	minIdleTime = time.Second
	// otherFiles is the number of open files that the log, the broker's other ports and the API's logins may need.
	otherFiles = 12_000

	// stallTime is how long a client may accept no byte of a response before its connection is closed.
	stallTime = 30 * time.Second
	// stallCheckEvery is how often a blocked write checks for progress.
	stallCheckEvery = time.Second
)

// ConnectionLimit returns the Options.MaxConnections that the process's limit on open files allows.
func ConnectionLimit() int {
	var files syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) != nil {
		files.Cur = 1024
	}
	return connectionLimit(int(min(uint64(files.Cur), otherFiles+maxConnections)))
}

// connectionLimit gives the API the files that the broker cannot need. If there are few, the API gets a share that is
// small enough to leave the log its files even when all ports are full.
func connectionLimit(files int) int { return max(files-otherFiles, min(files/8, 256), 1) }

// connection is what the requests on one connection share.
type connection struct {
	net.Conn
	proven loginlimit.Proven
}

type connectionKey struct{}

func withConnection(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connectionKey{}, &connection{Conn: c})
}

func connectionOf(r *http.Request) *connection {
	return r.Context().Value(connectionKey{}).(*connection)
}

// stallListener returns connections whose writes fail after stallTime without progress. http.Server.WriteTimeout would
// limit a whole response, and so end waits and streams.
type stallListener struct {
	net.Listener
	stopping context.Context
}

func (l stallListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &stallConn{c, l.stopping}, nil
}

type stallConn struct {
	net.Conn
	stopping context.Context // once it has ended, a blocked write fails at its next check
}

func (c *stallConn) Write(b []byte) (written int, err error) {
	for stalled := time.Duration(0); ; {
		if err := c.SetWriteDeadline(time.Now().Add(stallCheckEvery)); err != nil {
			return written, err
		}
		n, err := c.Conn.Write(b[written:])
		written += n
		if stalled += stallCheckEvery; n > 0 {
			stalled = 0
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) || stalled >= stallTime || c.stopping.Err() != nil {
			return written, err
		}
	}
}

// CloseWrite lets net/http close a connection without destroying its last response.
func (c *stallConn) CloseWrite() error { return webport.CloseWrite(c.Conn) }
