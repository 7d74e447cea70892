package gateway

import (
	"bytes"
	"errors"
	"io"
	"net"
	"sync"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasemq/leasemq/internal/system/loginlimit"
)

// The first byte of a connection tells its protocol.
const (
	firstOfTLS   = 0x16 // a handshake record
	firstOfHTTP2 = 'P'  // of "PRI * HTTP/2.0"
	firstOfV4    = 0x00 // the high byte of the length of a RocketMQ 4 frame
)

// handshaker serves TLS and plaintext on one port, because some clients default to TLS and others to plaintext.
type handshaker struct {
	credentials.TransportCredentials // of TLS
	g                                *Gateway
}

func newHandshaker(g *Gateway) handshaker { return handshaker{credentials.NewTLS(g.opts.TLS), g} }

func (h handshaker) Clone() credentials.TransportCredentials { return h }

func (h handshaker) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	first := make([]byte, 1)
	if _, err := io.ReadFull(raw, first); err != nil {
		return nil, nil, err
	}
	conn := newClientConn(raw, first)
	from := conn.RemoteAddr().String()
	var reason string
	switch {
	case first[0] == firstOfTLS:
		secured, info, err := h.TransportCredentials.ServerHandshake(conn)
		if err == nil {
			return secured, connInfo{info, conn}, nil
		}
		reason = "tls"
		h.g.log.Warn("a TLS handshake failed", "from", from, "error", err)
	case first[0] == firstOfHTTP2 && h.g.opts.Plaintext:
		plain, info, err := insecure.NewCredentials().ServerHandshake(conn)
		return plain, connInfo{info, conn}, err
	case first[0] == firstOfHTTP2:
		reason = "plaintext"
		h.g.log.Warn("refused a client without TLS: enable TLS in the client, or set --allow-plaintext", "from", from)
	case first[0] == firstOfV4:
		reason = "rocketmq4"
		h.g.log.Warn("refused a client that speaks the remoting protocol of RocketMQ 4: use a gRPC client of version 5",
			"from", from)
	default:
		reason = "protocol"
		h.g.log.Warn("refused a connection that is not gRPC", "from", from)
	}
	h.g.metrics.refusedConnections.WithLabelValues(reason).Inc()
	return nil, nil, errors.New("connection refused: " + reason)
}

// clientConn is the connection of a client.
type clientConn struct {
	net.Conn
	r          io.Reader // begins with the bytes that the handshake has read ahead
	closed     chan struct{}
	markClosed func()
	proven     loginlimit.Proven // by the name of the access key
}

func newClientConn(raw net.Conn, readAhead []byte) *clientConn {
	c := &clientConn{Conn: raw, r: io.MultiReader(bytes.NewReader(readAhead), raw), closed: make(chan struct{})}
	c.markClosed = sync.OnceFunc(func() { close(c.closed) })
	return c
}

func (c *clientConn) Read(b []byte) (int, error) { return c.r.Read(b) }

func (c *clientConn) Close() error {
	c.markClosed()
	return c.Conn.Close()
}

// connInfo tells the handler of a call on which connection the call has arrived.
type connInfo struct {
	credentials.AuthInfo
	conn *clientConn
}
