package webport

import (
	"crypto/tls"
	"errors"
	"io"
	"log"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"
)

// A port with HTTPS sends no HSTS header, because browsers would apply that to all ports of the host, where other
// programs may serve plain HTTP.

// notHTTPS is the response to a plain HTTP request on the HTTPS port.
const notHTTPS = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nX-Content-Type-Options: nosniff\r\nConnection: close\r\n\r\n" +
	"This port speaks HTTPS: the address has to begin with https://\n"

var errNotTLS = errors.New("the client speaks HTTP without TLS")

const (
	unreadTime  = time.Second // bounds writing notHTTPS and discarding the request
	unreadBytes = 1 << 20
)

// OverTLS returns a TLS listener that tells clients of plain HTTP to use HTTPS.
func OverTLS(l net.Listener, config *tls.Config) net.Listener {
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

// firstByteConn responds with notHTTPS if the first byte looks like plain HTTP. net/http has its own response for that,
// but it resets the connection if the request is long, and browsers then do not show it.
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

// isLetter reports whether b can begin an HTTP method. A TLS handshake begins with the byte 22.
func isLetter(b byte) bool { return 'A' <= b && b <= 'Z' }

func (c *firstByteConn) answer() {
	_ = c.Conn.SetDeadline(time.Now().Add(unreadTime))
	if _, err := io.WriteString(c.Conn, notHTTPS); err != nil {
		return
	}
	_ = CloseWrite(c.Conn)
	_, _ = io.CopyN(io.Discard, c.Conn, unreadBytes) // closing with unread input would destroy the answer
}

// ErrorLog returns the ErrorLog of an http.Server that writes to logger.
func ErrorLog(logger *slog.Logger) *log.Logger { return log.New(serverLog{logger}, "", 0) }

// serverLog forwards the error log of an http.Server. Any client can cause handshake errors, so it gives those a
// constant message, which the log rate-limits, with the client and the reason as attributes.
type serverLog struct{ log *slog.Logger }

func (l serverLog) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	about, failed := strings.CutPrefix(text, "http: TLS handshake error from ")
	switch peer, why, _ := strings.Cut(about, ": "); {
	case !failed:
		l.log.Warn("the HTTP port: " + text)
	case why != io.EOF.Error(): // EOF is only a probe of whether the port is open
		l.log.Info("a TLS handshake of the HTTP port failed", "peer", peer, "error", why)
	}
	return len(line), nil
}
