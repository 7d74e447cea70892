package client

import (
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client/internal/locator"
	"github.com/leasemq/leasemq/protocol"
)

// A cluster elects a new leader in about a second, and every node passes connections on to the leader. The client's
// part in a fail-over is to notice the loss and to reach a working node, both within 3 s. A frozen node neither refuses
// nor closes connections, so the client probes a silent connection, and does not wait for one address before it tries
// the next.

const (
	// probeAfter is how long a cluster may be silent while requests are open, before the client sends a probe.
	probeAfter = time.Second
	// probeTimeout is how long it may stay silent after that.
	probeTimeout = locator.MaxSilence - probeAfter

	clusterCloseGrace = protocol.ClusterCloseGraceMs * time.Millisecond
)

// probe is the watchdog's part for a cluster. It returns an error if the leader seems frozen or cut off. The probe is a
// HELLO, which a leader answers without waiting for its disk or its followers.
func (c *conn) probe(silent time.Duration) error {
	l, now := c.link, time.Since(c.born)
	if sent := time.Duration(c.probed.Load()); time.Duration(c.lastActivity.Load()) < sent {
		if now-sent < probeTimeout {
			return nil
		}
		return fmt.Errorf("leasemq: the node at %s has not answered for %v", c.endpoint, silent.Round(time.Millisecond))
	}
	if silent >= probeAfter && l.hasPending() {
		c.probed.Store(int64(now))
		l.submitDetached(l.newProbe(), nil)
	}
	return nil
}

func (l *link) hasPending() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.pending) > 0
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
