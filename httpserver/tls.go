package httpserver

import (
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"
)

// The port speaks HTTPS where Options.TLS is set. It does not ask browsers to remember that (HSTS): they would, for all
// ports of the machine, and others may serve pages without TLS.

// notHTTPS answers a request that came without TLS.
const notHTTPS = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nX-Content-Type-Options: nosniff\r\nConnection: close\r\n\r\n" +
	"This port speaks HTTPS: the address has to begin with https://\n"

var errNotTLS = errors.New("the client speaks HTTP without TLS")

const (
	unreadTime  = time.Second // for what a client still sends when it gets notHTTPS
	unreadBytes = 1 << 20
)

// overTLS has the connections of l begin with a handshake.
func overTLS(l net.Listener, config *tls.Config) net.Listener {
	return tls.NewListener(firstByteListener{l}, config)
}

type firstByteListener struct{ net.Listener }

func (l firstByteListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &firstByteConn{Conn: c}, nil
}

// firstByteConn answers a client that does not begin as TLS does. (What crypto/tls and net/http do then resets the
// connection where the request is long, and the browser does not show their answer.)
type firstByteConn struct {
	net.Conn
	looked sync.Once
}

func (c *firstByteConn) Read(b []byte) (n int, err error) {
	n, err = c.Conn.Read(b)
	c.looked.Do(func() {
		if n > 0 && isLetter(b[0]) {
			c.answer()
			n, err = 0, errNotTLS
		}
	})
	return n, err
}

// isLetter tells whether a request without TLS may begin so: with its method. TLS begins with a 22.
func isLetter(b byte) bool { return 'A' <= b && b <= 'Z' }

func (c *firstByteConn) answer() {
	_ = c.Conn.SetDeadline(time.Now().Add(unreadTime))
	if _, err := io.WriteString(c.Conn, notHTTPS); err != nil {
		return
	}
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite()
	}
	_, _ = io.CopyN(io.Discard, c.Conn, unreadBytes) // closing with unread input would destroy the answer
}

// serverLog takes the lines of a http.Server. Those about handshakes are rewritten, since of lines with one message few
// are logged: they name the client and the reason, and anybody can cause them.
type serverLog struct{ log *slog.Logger }

func (l serverLog) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	about, failed := strings.CutPrefix(text, "http: TLS handshake error from ")
	switch peer, why, _ := strings.Cut(about, ": "); {
	case !failed:
		l.log.Warn("the HTTP port: " + text)
	case why != io.EOF.Error(): // which is how others look whether the port is open
		l.log.Info("a TLS handshake of the HTTP port failed", "peer", peer, "error", why)
	}
	return len(line), nil
}
