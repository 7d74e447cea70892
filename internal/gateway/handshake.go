package gateway

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"time"
)

// The first byte of a connection tells its protocol.
const (
	firstOfTLS     = 0x16 // a handshake record
	firstOfHTTP2   = 'P'  // of "PRI * HTTP/2.0"
	firstOfClassic = 0x00 // the high byte of the length of a frame
)

const (
	handshakeTimeout = 10 * time.Second
	alpnHTTP2        = "h2"
)

// dispatch passes a new connection to its protocol. TLS and plaintext share the port, because some clients default to
// TLS and others to plaintext.
func (g *Gateway) dispatch(raw net.Conn) {
	raw.SetDeadline(time.Now().Add(handshakeTimeout))
	stop := context.AfterFunc(g.Serving, func() { raw.Close() })
	conn, first, err := peek(raw)
	secure := first == firstOfTLS
	if secure {
		conn, first, err = g.startTLS(conn)
	}
	stop()
	raw.SetDeadline(time.Time{})
	switch {
	case err != nil:
		raw.Close()
	case first != firstOfHTTP2 && first != firstOfClassic:
		g.refuse(raw, "protocol", "refused a connection that is not gRPC or RocketMQ's classic protocol")
	case !secure && !g.Options.Plaintext:
		g.refuse(raw, "plaintext", "refused a client without TLS: enable TLS in the client, or set --allow-plaintext")
	case first == firstOfClassic:
		g.classic.Accept(conn, raw)
	default:
		g.grpc.Accept(conn)
	}
}

// startTLS returns the decrypted connection and its first byte.
func (g *Gateway) startTLS(raw net.Conn) (net.Conn, byte, error) {
	conn := tls.Server(raw, g.tls)
	if err := conn.Handshake(); err != nil {
		g.refuse(raw, "tls", "a TLS handshake failed", "error", err)
		return nil, 0, err
	}
	if conn.ConnectionState().NegotiatedProtocol == alpnHTTP2 {
		return conn, firstOfHTTP2, nil
	}
	return peek(conn)
}

func (g *Gateway) refuse(conn net.Conn, reason, line string, details ...any) {
	g.Log.Warn(line, append([]any{"from", conn.RemoteAddr().String()}, details...)...)
	g.Metrics.RefusedConnections.WithLabelValues(reason).Inc()
	conn.Close()
}

// offerHTTP2 returns a copy of config that negotiates HTTP/2, as gRPC clients require.
func offerHTTP2(config *tls.Config) *tls.Config {
	if config == nil {
		return nil
	}
	offering := config.Clone()
	offering.NextProtos = []string{alpnHTTP2}
	if config.GetConfigForClient != nil {
		offering.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			current, err := config.GetConfigForClient(hello)
			return offerHTTP2(current), err
		}
	}
	return offering
}

// peek returns the first byte of conn, and a connection that still begins with it.
func peek(conn net.Conn) (net.Conn, byte, error) {
	first := make([]byte, 1)
	_, err := io.ReadFull(conn, first)
	return &peekedConn{conn, io.MultiReader(bytes.NewReader(first), conn)}, first[0], err
}

type peekedConn struct {
	net.Conn
	r io.Reader
}

func (c *peekedConn) Read(b []byte) (int, error) { return c.r.Read(b) }
