package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// defaultDialer returns the default of Options.Dialer.
func defaultDialer(addrs []string) func(context.Context, string) (net.Conn, error) {
	if len(addrs) == 1 {
		return new(tcpDialer).dial
	}
	return func(ctx context.Context, addr string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}
}

// tcpDialer connects to a single broker.
//
// A name may have several addresses, as localhost often has, and the broker listens at one of them. net.Dialer gives
// the error of the first address only, but a refusal proves that the broker is down only if it comes from the broker's
// own address. So when the error is of another one, the address that was reached last is tried by itself.
type tcpDialer struct {
	net     net.Dialer
	reached atomic.Pointer[string]
}

func (d *tcpDialer) dial(ctx context.Context, addr string) (net.Conn, error) {
	if err := checkAddr(ctx, addr); err != nil {
		return nil, err
	}
	c, err := d.net.DialContext(ctx, "tcp", addr)
	if err == nil {
		remote := c.RemoteAddr().String()
		d.reached.Store(&remote)
		return c, nil
	}
	reached := d.reached.Load()
	var at *net.OpError
	if reached == nil || !errors.As(err, &at) || at.Addr == nil || at.Addr.String() == *reached {
		return nil, err
	}
	probe, err := d.net.DialContext(ctx, "tcp", *reached)
	if err == nil { // the name stands for other addresses by now
		probe.Close()
		err = fmt.Errorf("%s is unreachable, but the broker still answers at its earlier address %s", addr, *reached)
	}
	return nil, err
}

// checkAddr refuses what can never be an address, so that nobody tries it again and again.
func checkAddr(ctx context.Context, addr string) error {
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	if n, err := net.DefaultResolver.LookupPort(ctx, "tcp", port); n == 0 && ctx.Err() == nil {
		return &net.AddrError{Err: "unknown port", Addr: addr}
	} else if err != nil {
		return err
	}
	return nil
}

// mostDialWait is the longest wait between two attempts of Dial.
const mostDialWait = time.Second

// firstConn makes the first connection of l. It tries again for as long as Options.DialFor says.
func (l *link) firstConn(ctx context.Context) (*conn, error) {
	began := time.Now()
	var wait backOff
	for {
		c, err := l.connect(ctx)
		if err == nil || !worthAnotherDial(err) {
			return c, err
		}
		d := wait.within(mostDialWait)
		if most := l.opts.DialFor; most >= 0 && time.Since(began)+d > most {
			return nil, err
		}
		if !pause(ctx, d) {
			return nil, fmt.Errorf("%w: %w", ctx.Err(), err)
		}
	}
}

// worthAnotherDial tells whether an attempt that ended with err may succeed later.
func worthAnotherDial(err error) bool {
	var address *net.AddrError
	var refused *StatusError
	var insecure *TLSError
	switch {
	case errors.As(err, &address), errors.As(err, &insecure): // a port is missing, for instance
		return false
	case errors.As(err, &refused):
		return goingDown(err) || refused.Status == protocol.LimitExceeded || refused.Status == protocol.Internal
	}
	return true
}
