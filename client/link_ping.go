package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// pingOfflineWait is how long Ping waits for a connection. It is below the second that Kubernetes allows a probe.
const pingOfflineWait = 500 * time.Millisecond

// Ping checks that the broker, or the leader of the cluster, answers. It suits a readiness probe: it needs no rights, and
// works with brokers of any version. A leader that has lost its majority still answers until it steps down, within a few
// seconds. Give ctx a deadline, because a frozen or overloaded broker leaves its connection open.
//
// Errors: ErrNotConnected after half a second without a connection, together with the cause, such as ErrLoginFailed or a
// *TLSError; ErrConnectionLost; ErrDraining while the broker shuts down; ErrClosed; the error of ctx.
func (c *Client) Ping(ctx context.Context) error {
	err := c.link.ping(ctx)
	switch {
	case errors.Is(err, ErrOutcomeUnknown) && ctx.Err() != nil:
		return fmt.Errorf("leasemq: no answer from %s: %w", c.link.addr, ctx.Err())
	case err == nil && c.isDraining():
		return ErrDraining
	}
	return err
}

// ping sends a probe and waits for its answer.
func (l *link) ping(ctx context.Context) error {
	x := l.newProbe()
	x.maxOffline = pingOfflineWait
	owned, err := l.do(ctx, x)
	if owned {
		l.free(x)
	}
	return err
}

// newProbe returns a HELLO that is sent ahead of all other calls.
func (l *link) newProbe() *call {
	x := l.newCall(protocol.OpHello, 0, 1<<minFrameClass)
	x.frame.b, x.first = l.connector.helloRequest().Append(x.frame.b), true
	return x
}
