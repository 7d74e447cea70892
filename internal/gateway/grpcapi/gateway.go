// Package grpcapi serves the gRPC protocol of the RocketMQ 5 clients.
//
// It stores nothing. A receipt handle (handle.go) carries all that is needed to ack a message, and a consumer's session
// is shared by all gateways (consumers.go). Any gateway can therefore answer any call, and one can be killed at any
// time.
package grpcapi

import (
	"context"
	"net"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
)

// Gateway is the part of a gateway that serves gRPC. Its methods may be called concurrently.
type Gateway struct {
	*bridge.Bridge
	server    *grpc.Server
	accepted  *connQueue
	unsigned  atomic.Int32 // running calls without a valid access key
	consumers consumerTable
	producers producerTable

	answering     context.Context // ends when Drain begins
	stopAnswering context.CancelFunc
}

// New returns a gateway, which must be stopped with Drain.
func New(b *bridge.Bridge) *Gateway {
	g := &Gateway{Bridge: b, accepted: &connQueue{conns: make(chan net.Conn), closed: b.Serving.Done()}}
	g.answering, g.stopAnswering = context.WithCancel(b.Running)
	g.consumers.g, g.consumers.all = g, map[consumerKey]*consumer{}
	g.producers.all = map[producerKey]*producer{}
	g.server = g.newServer()
	b.Background.Go(func() { g.server.Serve(g.accepted) })
	b.Every(watchInterval, g.watchConsumers)
	b.CheckTransactions(g.producers.byTopic)
	return g
}

// Accept takes over a connection, after its TLS handshake if it has one.
func (g *Gateway) Accept(conn net.Conn) {
	select {
	case g.accepted.conns <- conn:
	case <-g.accepted.closed:
		conn.Close()
	}
}

// Sessions returns the number of sessions that the gateway keeps alive.
func (g *Gateway) Sessions() int { return g.consumers.attached() }

// Drain waits for the running calls during the shutdown of the bridge. It ends no session, so consumers keep their
// messages when they reconnect to this gateway or to another one.
func (g *Gateway) Drain() {
	g.stopAnswering()
	defer context.AfterFunc(g.Running, g.server.Stop)()
	g.server.GracefulStop()
}

// connQueue is the listener from which gRPC takes its connections.
type connQueue struct {
	conns  chan net.Conn
	closed <-chan struct{}
}

func (q *connQueue) Accept() (net.Conn, error) {
	select {
	case conn := <-q.conns:
		return conn, nil
	case <-q.closed:
		return nil, net.ErrClosed
	}
}

func (q *connQueue) Close() error   { return nil }
func (q *connQueue) Addr() net.Addr { return new(net.TCPAddr) }

// handshaker gives each connection its connInfo.
type handshaker struct {
	credentials.TransportCredentials
}

func (h handshaker) Clone() credentials.TransportCredentials { return h }

func (h handshaker) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c := &clientConn{Conn: raw, closed: make(chan struct{})}
	c.markClosed = sync.OnceFunc(func() { close(c.closed) })
	conn, info, err := h.TransportCredentials.ServerHandshake(c)
	return conn, connInfo{info, c}, err
}

// clientConn is the connection of a client.
type clientConn struct {
	net.Conn
	closed     chan struct{}
	markClosed func()
	proven     loginlimit.Proven // by the name of the access key
}

func (c *clientConn) Close() error {
	c.markClosed()
	return c.Conn.Close()
}

// connInfo tells the handler of a call on which connection the call has arrived.
type connInfo struct {
	credentials.AuthInfo
	conn *clientConn
}
