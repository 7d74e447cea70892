// Package gateway serves the gRPC protocol of the RocketMQ 5 clients and translates it into calls of package client.
//
// A gateway stores nothing. A receipt handle (handle.go) carries all that is needed to ack a message, a consumer's
// session is shared by all gateways (consumers.go), and an open transaction is a delayed message in the broker
// (transactions.go). Any gateway can therefore answer any call, and one can be killed at any time.
package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
)

// DefaultTransactionCheck is the default of Options.TransactionCheck.
const DefaultTransactionCheck = 10 * time.Second

// Options configure a Gateway.
type Options struct {
	// Addr is the broker's address, as client.Dial takes it.
	Addr string
	// Client configures the connections to the broker. With Keys, each key's user replaces Client.Login.
	Client client.Options
	// Keys are the access keys that clients must sign with. If it is nil, every client is accepted.
	Keys *Keys
	// TLS serves the clients that begin with a TLS handshake. It is required.
	TLS *tls.Config
	// Plaintext also accepts clients without TLS, on the same port.
	Plaintext bool
	// Create creates topics and groups on first use, if the user may manage them.
	Create bool
	// TransactionCheck is the age at which the gateway first asks a producer about an open transaction.
	TransactionCheck time.Duration
	// Logger defaults to slog.Default().
	Logger *slog.Logger
}

// Gateway is a server for RocketMQ 5 clients. Its methods may be called concurrently.
type Gateway struct {
	opts     Options
	log      *slog.Logger
	server   *grpc.Server
	metrics  *metrics
	keys     atomic.Pointer[Keys]
	unsigned atomic.Int32 // running calls without a valid access key
	guesses  *loginlimit.Limit

	serving     context.Context // ends when Shutdown begins
	stopServing context.CancelFunc
	running     context.Context // ends when Shutdown has stopped waiting for calls
	stopRunning context.CancelFunc
	background  sync.WaitGroup

	consumers consumerTable
	producers producerTable
	refusals  refusalLog

	mu        sync.Mutex
	upstreams map[string]*upstream // by user
}

// New returns a gateway, which must be stopped with Shutdown. The broker need not be reachable yet.
func New(o Options) *Gateway {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.Client.Logger = o.Logger
	o.TransactionCheck = cmp.Or(o.TransactionCheck, DefaultTransactionCheck)
	g := &Gateway{opts: o, log: o.Logger, guesses: loginlimit.New(o.Logger), upstreams: map[string]*upstream{}}
	g.keys.Store(o.Keys)
	g.consumers.all = map[consumerKey]*consumer{}
	g.producers.all = map[producerKey]*producer{}
	g.serving, g.stopServing = context.WithCancel(context.Background())
	g.running, g.stopRunning = context.WithCancel(context.Background())
	g.metrics = newMetrics(g)
	g.server = g.newServer()
	g.connectEarly()
	g.every(watchInterval, g.watchConsumers)
	g.every(o.TransactionCheck/2, newTransactionChecker(g).checkAll)
	return g
}

// Serve accepts clients on l. It returns nil after Shutdown.
func (g *Gateway) Serve(l net.Listener) error {
	if err := g.server.Serve(l); !errors.Is(err, grpc.ErrServerStopped) {
		return err
	}
	return nil
}

// SetKeys replaces the access keys. Calls with a key that was removed are refused from now on. It must not be called
// during or after Shutdown.
func (g *Gateway) SetKeys(k *Keys) {
	g.keys.Store(k)
	g.mu.Lock()
	defer g.mu.Unlock()
	for user, u := range g.upstreams {
		if _, kept := k.passwords[user]; !kept {
			delete(g.upstreams, user)
			g.background.Go(u.close)
		}
	}
}

// connectEarly reports a wrong address or password in the log before the first client needs the broker.
func (g *Gateway) connectEarly() {
	users := []string{""}
	if g.opts.Keys != nil {
		users = slices.Collect(maps.Keys(g.opts.Keys.passwords))
	}
	for _, user := range users {
		g.background.Go(func() {
			ctx, cancel := context.WithTimeout(g.serving, 3*time.Second)
			defer cancel()
			g.upstreamOf(user).connect(ctx)
		})
	}
}

// Shutdown stops accepting calls, ends telemetry streams, cuts long polls short, and waits for calls until ctx ends.
// It ends no session, so consumers keep their messages when they reconnect to this gateway or to another one.
func (g *Gateway) Shutdown(ctx context.Context) {
	g.stopServing()
	defer context.AfterFunc(ctx, func() {
		g.stopRunning()
		g.server.Stop()
	})()
	g.server.GracefulStop()
	g.background.Wait()
	g.stopRunning()
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, u := range g.upstreams {
		u.close()
	}
}

// every calls f at an interval until Shutdown begins.
func (g *Gateway) every(interval time.Duration, f func()) {
	g.background.Go(func() {
		ticker := time.NewTicker(interval)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				f()
			case <-g.serving.Done():
				return
			}
		}
	})
}
