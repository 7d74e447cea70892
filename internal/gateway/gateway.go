// Package gateway lets RocketMQ clients use a leasemq broker. It accepts their connections, and passes each to the
// package of its protocol. The rules that do not depend on the protocol are in package bridge.
package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/classic"
	"github.com/leasemq/leasemq/internal/gateway/grpcapi"
)

// DefaultTransactionCheck is the default of Options.TransactionCheck.
const DefaultTransactionCheck = bridge.DefaultTransactionCheck

// acceptPause is the wait after a temporary failure of a listener, such as a lack of file descriptors.
const acceptPause = 100 * time.Millisecond

// lastSendTime is the part of a shutdown that is reserved for confirming the last sends.
const lastSendTime = 500 * time.Millisecond

// Options configure a Gateway.
type Options = bridge.Options

// Keys maps the access keys of clients to users of the broker.
type Keys = bridge.Keys

// ParseKeys reads a file of access keys, as bridge.ParseKeys describes.
func ParseKeys(text string) (*Keys, error) { return bridge.ParseKeys(text) }

// Gateway is a server for RocketMQ clients. Its methods may be called concurrently.
type Gateway struct {
	*bridge.Bridge
	tls     *tls.Config
	grpc    *grpcapi.Gateway
	classic *classic.Gateway
}

// New returns a gateway, which must be stopped with Shutdown. The broker need not be reachable yet.
func New(o Options) *Gateway {
	b := bridge.New(o)
	g := &Gateway{Bridge: b, tls: offerHTTP2(o.TLS), grpc: grpcapi.New(b), classic: classic.New(b)}
	b.Metrics.CountSessions(func() int { return g.grpc.Sessions() + g.classic.Sessions() })
	return g
}

// Serve accepts clients on l, and closes l. It returns nil once Shutdown has begun.
func (g *Gateway) Serve(l net.Listener) error {
	defer l.Close()
	defer context.AfterFunc(g.Serving, func() { l.Close() })()
	for {
		conn, err := l.Accept()
		var failure interface{ Temporary() bool }
		switch {
		case err == nil:
			go g.dispatch(conn)
		case g.Serving.Err() != nil:
			return nil
		case errors.As(err, &failure) && failure.Temporary():
			g.Log.Warn("cannot accept a connection", "error", err)
			time.Sleep(acceptPause)
		default:
			return err
		}
	}
}

// Shutdown stops accepting clients, and waits until ctx ends for the jobs of classic consumers and for running calls.
// While it waits for jobs, it serves the producers that are connected, because they may have no other gateway.
func (g *Gateway) Shutdown(ctx context.Context) {
	g.Bridge.Shutdown(ctx, func() {
		classicSends, endClassicSends := endingEarlier(ctx, lastSendTime)
		grpcCalls, endGRPCCalls := endingEarlier(ctx, lastSendTime+grpcapi.PopWait)
		var protocols sync.WaitGroup
		protocols.Go(func() { g.classic.Drain(classicSends) })
		protocols.Go(func() {
			<-grpcCalls.Done()
			g.grpc.Drain()
		})
		g.classic.AwaitJobs()
		endClassicSends()
		endGRPCCalls()
		protocols.Wait()
	})
}

// endingEarlier returns a context whose deadline is margin before that of ctx, if ctx has one.
func endingEarlier(ctx context.Context, margin time.Duration) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithDeadline(ctx, deadline.Add(-margin))
	}
	return context.WithCancel(ctx)
}
