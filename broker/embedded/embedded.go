// Package embedded runs a broker inside a program:
//
//	b, err := embedded.Start(ctx, embedded.Options{Broker: broker.Options{Dir: "data"}})
//	if err != nil {
//		return err
//	}
//	err = b.Client().Work(ctx, "billing", "orders", handle)
//	return errors.Join(err, b.Close())
//
// Only one process can open a data directory at a time. Clusters, TLS and the HTTP API need the command "leasemq broker".
// For tests, use the package brokertest.
package embedded

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/netserver"
)

// shutdownTimeout limits how long Close waits for the connections of other processes.
const shutdownTimeout = 10 * time.Second

// Options configure an embedded broker. Only Broker.Dir must be set.
type Options struct {
	// Broker configures the storage. Its Logger is slog.Default if it is nil. LocalWithoutUsers is always on, so other
	// machines can connect only when the broker has users.
	Broker broker.Options
	// Listen is an address such as "127.0.0.1:7650", at which other processes can connect. By default, no port is opened.
	Listen string
	// Client configures the broker's own client, such as its login. Its Dialer is replaced, and its Logger is the broker's if
	// it is nil.
	Client client.Options
}

// Broker is a running broker with a client. It is safe for concurrent use.
type Broker struct {
	server *netserver.Server
	client *client.Client
	close  func() error
}

// Start opens the data directory, and connects a client in memory. ctx limits only the client's connecting. The broker runs
// until Close.
//
// If the broker fails later, for example after a disk error, its client is closed. Client.Work then returns, and Close reports
// the cause. Only a restart of the process recovers from that.
func Start(ctx context.Context, o Options) (*Broker, error) {
	logger := cmp.Or(o.Broker.Logger, slog.Default())
	o.Broker.Logger, o.Broker.LocalWithoutUsers = logger, true
	engine, err := broker.Open(o.Broker)
	if err != nil {
		return nil, err
	}
	serve := netserver.Listen
	if o.Listen == "" {
		serve = netserver.Start
	}
	server, err := serve(netserver.Options{
		Listen: o.Listen, Logger: logger,
		NewHandler: func(wake func()) netserver.Handler { return engine.NewLoop(wake) },
	})
	if err != nil {
		return nil, errors.Join(err, engine.Close())
	}
	stop := func() error {
		ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
		defer cancel()
		return errors.Join(server.Shutdown(ctx), engine.Err(), engine.Close())
	}
	o.Client.Logger = cmp.Or(o.Client.Logger, logger)
	o.Client.Dialer = func(_ context.Context, name string) (net.Conn, error) { return server.Connect(name) }
	c, err := client.Dial(ctx, "embedded", o.Client)
	if err != nil {
		return nil, errors.Join(err, stop())
	}
	go func() {
		select {
		case <-engine.Failed():
		case <-server.Done():
		}
		clienthook.Of(c).Abort()
	}()
	// The client closes first, so that its queued messages and last acks reach the disk.
	return &Broker{server, c, sync.OnceValue(func() error { return errors.Join(c.Close(), stop()) })}, nil
}

// Client returns the client that is connected to the broker.
func (b *Broker) Client() *client.Client { return b.client }

// Addr returns the address of the broker's port, or "" without Options.Listen.
func (b *Broker) Addr() string {
	if addr := b.server.Addr(); addr != nil {
		return addr.String()
	}
	return ""
}

// Close closes the client, and shuts the broker down gracefully. Call it after the workers have returned. It also reports
// why the broker has failed, if it has. Further calls return the same result.
func (b *Broker) Close() error { return b.close() }
