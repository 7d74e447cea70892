package client

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/leasemq/leasemq/client/internal/locator"
	"github.com/leasemq/leasemq/protocol"
)

// connector makes connections that are ready for calls. Its locator chooses the broker, and the connector does the
// handshakes: TLS, HELLO and the login. It knows nothing of calls. Calls of connect and connectFirst must not overlap.
type connector struct {
	opts         Options
	log          *slog.Logger
	hasOwnDialer bool // Options.Dialer is the user's
	locator      *locator.Locator
	login        authenticator
	schedule     connectSchedule

	id          uint64 // see supersede
	connections uint64 // the number of the newest connection
}

// newConnector returns a connector whose work in the background ends with ctx.
func newConnector(
	ctx context.Context, addrs []string, lookupHost locator.LookupFunc, opts Options, log *slog.Logger,
) *connector {
	k := &connector{opts: opts, log: log, hasOwnDialer: lookupHost == nil, id: newClientID()}
	k.login.login = opts.Login
	k.login.certificate = opts.TLS != nil && (len(opts.TLS.Certificates) > 0 || opts.TLS.GetClientCertificate != nil)
	k.schedule.maxTimeout = opts.ConnectTimeout
	k.locator = locator.New(ctx, locator.Config{
		Addrs: addrs, Lookup: lookupHost, Dial: opts.Dialer, Greeter: k, Log: log,
	})
	return k
}

// maxDialWait is the longest wait between two attempts of Dial.
const maxDialWait = time.Second

// connectFirst is like connect, but retries for Options.DialFor.
func (k *connector) connectFirst(ctx context.Context) (*conn, error) {
	began := time.Now()
	var wait backOff
	for {
		c, err := k.connect(ctx)
		if err == nil || !shouldRetryDial(err) {
			return c, err
		}
		d := wait.within(maxDialWait)
		if most := k.opts.DialFor; most >= 0 && time.Since(began)+d > most {
			return nil, err
		}
		if !pause(ctx, d) {
			return nil, fmt.Errorf("%w: %w", ctx.Err(), err)
		}
	}
}

// connect returns a connection that has exchanged HELLO, and logged in if the broker has users.
func (k *connector) connect(ctx context.Context) (*conn, error) {
	found, err := k.locator.Open(ctx)
	if err != nil {
		return nil, err
	}
	c := found.(*conn)
	err = k.supersede(ctx, c)
	if err == nil && c.hasUsers {
		err = k.logIn(ctx, c)
	}
	if err == nil && k.opts.shardList != nil {
		err = k.opts.shardList.read(ctx, c, k.Timeout(), k.log)
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

// Timeout implements locator.Greeter.
func (k *connector) Timeout() time.Duration { return k.schedule.timeout() }

// IsRefusal implements locator.Greeter.
func (*connector) IsRefusal(err error) bool {
	_, insecure := errors.AsType[*TLSError](err)
	return insecure || errors.Is(err, ErrWrongShard) || saidGoodbye(err) && !shouldRetryDial(err)
}

// Greet implements locator.Greeter. If the broker refuses, the error wraps a *StatusError.
func (k *connector) Greet(ctx context.Context, socket net.Conn, e locator.Endpoint) (_ locator.Conn, err error) {
	nc := socket
	if k.opts.TLS != nil {
		if nc, err = k.secure(ctx, socket, e.Listed); err != nil {
			return nil, fmt.Errorf("leasemq: connect to %s: %w", e, err)
		}
	}
	c := newConn(nc, socket, e)
	release := context.AfterFunc(ctx, func() { nc.SetDeadline(time.Unix(1, 0)) })
	err = c.greet(k.helloRequest(), k.opts.Shard)
	if !release() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		nc.Close()
		err = explainTLSError(err) // with TLS 1.3 a client learns only here that its certificate is refused
		if ctx.Err() != nil {
			err = fmt.Errorf("%w: %w", ctx.Err(), err)
		}
		return nil, fmt.Errorf("leasemq: HELLO to %s: %w", e, err)
	}
	return c, nil
}

// greetAgain exchanges HELLO on a second socket to the broker of main. It closes the socket if it fails.
func (k *connector) greetAgain(ctx context.Context, socket net.Conn, main *conn) (*conn, error) {
	c, err := k.Greet(ctx, socket, main.endpoint)
	if err != nil {
		return nil, err
	}
	if err := k.locator.Check(main.endpoint, c.Broker(), main.broker.Identity); err != nil {
		c.Close()
		return nil, err
	}
	return c.(*conn), nil
}

func (k *connector) helloRequest() *protocol.HelloRequest {
	return &protocol.HelloRequest{
		MinVersion: protocol.Version, MaxVersion: protocol.NewestVersion,
		Features: protocol.Features | protocol.FeatureRuns, ClientInfo: k.opts.ClientInfo,
	}
}

// logIn logs in on a connection that carries no calls yet. After an error the connection is closed.
func (k *connector) logIn(ctx context.Context, c *conn) error {
	// Use the full ConnectTimeout, because the broker has already answered, and it takes a second to refuse a login.
	ctx, cancel := context.WithTimeout(ctx, k.opts.ConnectTimeout)
	defer cancel()
	release := context.AfterFunc(ctx, func() { c.net.SetDeadline(time.Unix(1, 0)) })
	err := k.login.run(ctx, c.loginStep)
	if !release() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		c.net.Close()
		return fmt.Errorf("leasemq: broker at %s: %w", c.endpoint, err)
	}
	return nil
}

// A request on a connection that the client has given up may still be on its way, in the network or in a frozen node.
// It must not take effect after the requests that the client sends next.

// newClientID returns a value that is not zero. It must be unpredictable, because it can close the client's connection.
func newClientID() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.LittleEndian.Uint64(b[:]) | 1
}

// supersede sends the second HELLO, whose answer confirms that nothing from the client's older connections can take
// effect any more. The first HELLO cannot do this, because an attempt that loses the race between addresses must not
// supersede the winner. After an error the connection is closed.
func (k *connector) supersede(ctx context.Context, c *conn) error {
	timeout := k.Timeout()
	if k.locator.HasUsedCluster() { // the node may have frozen since its first answer
		timeout = min(timeout, locator.MaxSilence)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	k.connections++
	c.number = k.connections
	request := k.helloRequest()
	request.ClientID, request.Connection = k.id, c.number
	release := context.AfterFunc(ctx, func() { c.net.SetDeadline(time.Unix(1, 0)) })
	err := c.greet(request, k.opts.Shard)
	if !release() {
		err = ctx.Err()
	}
	if err != nil {
		c.net.Close()
		return fmt.Errorf("leasemq: HELLO to %s: %w", c.endpoint, err)
	}
	return nil
}
