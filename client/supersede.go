package client

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"time"
)

// A request on a connection that the client has given up may still be on its way, in the network or in a frozen node.
// It must not take effect after the requests that the client sends next.

// newClientID returns a value that is not zero. It must be unpredictable, because it can close the client's connection.
func newClientID() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.LittleEndian.Uint64(b[:]) | 1
}

// supersede sends the second HELLO, whose answer confirms that nothing from the client's older connections can take
// effect any more. The first HELLO cannot do this: an older broker would refuse its additional fields, and an attempt
// that loses the race between addresses must not supersede the winner. After an error the connection is closed.
func (c *conn) supersede(ctx context.Context) error {
	l := c.link
	timeout := l.connectTimeout()
	if l.cluster.Load() { // the node may have frozen since its first answer
		timeout = min(timeout, probeAfter+probeTimeout)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	l.connections++
	request := l.helloRequest()
	request.ClientID, request.Connection = l.id, l.connections
	release := context.AfterFunc(ctx, func() { c.net.SetDeadline(time.Unix(1, 0)) })
	err := c.greet(request)
	if !release() {
		err = ctx.Err()
	}
	if err != nil {
		c.net.Close()
		return fmt.Errorf("leasemq: HELLO to %s: %w", c.addr, err)
	}
	return nil
}

// discardUnsent makes closing the connection drop what the broker has not received. The operating system would
// otherwise go on transmitting it, even after the process has ended.
func (c *conn) discardUnsent() {
	if socket, ok := c.socket.(interface{ SetLinger(int) error }); ok {
		_ = socket.SetLinger(0) // it fails only if the socket is already closed
	}
}

// hasAbandonedChange reports whether a request whose caller got ErrOutcomeUnknown is still unanswered.
func (l *link) hasAbandonedChange() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.pending {
		if c.abandoned && c.op().Writes() && !c.op().Repeatable() {
			return true
		}
	}
	return false
}
