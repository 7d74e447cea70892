package cluster

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/cluster/peer"
	"github.com/leasemq/leasemq/internal/cluster/relay"
)

// ErrNoLeader means that the node knows no leader.
var ErrNoLeader = errors.New("the cluster has no leader: a majority of its nodes must run and reach each other")

// CheckLeader returns ErrNoLeader unless this node leads or knows another node that does. It takes no lock.
func (n *Node) CheckLeader() error {
	if leader := n.replica.Status().Leader; leader == "" || leader == n.opts.Name && n.leading.Load() == nil {
		return ErrNoLeader
	}
	return nil
}

// ErrThawing refuses an action whose client may have given up, and repeated it elsewhere, while this node was frozen.
var ErrThawing = errors.New("this node was frozen, so the request may be out of date and was not carried out: try again")

// Awake must be called for each request to an HTTP port that changes something. It returns a context with whose end
// the request must be abandoned, or ErrThawing. It takes no lock.
func (n *Node) Awake() (context.Context, error) {
	if !n.started.Load() {
		return context.Background(), nil
	}
	ctx, ok := n.relay.Awake()
	if !ok {
		return nil, ErrThawing
	}
	return ctx, nil
}

// ConnectConsole connects this node's console to the leader, on behalf of the browser at an address. The leader treats
// the connection as one of its own console, which never serves another machine without a log-in.
//
// No connection works from a freeze until Awake succeeds again, so a request that was under way is abandoned before its
// client can send it.
func (n *Node) ConnectConsole(ctx context.Context, browser netip.AddrPort) (net.Conn, error) {
	if !browser.IsValid() {
		return nil, errors.New("the browser's address is unknown")
	}
	for _, err := n.Awake(); err != nil; _, err = n.Awake() {
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return nil, err
		}
	}
	c, err := n.connectToLeader(ctx, browser)
	if err != nil {
		return nil, err
	}
	return n.relay.UntilFreeze(c), nil
}

func (n *Node) connectToLeader(ctx context.Context, browser netip.AddrPort) (net.Conn, error) {
	if l := n.leading.Load(); l != nil {
		return l.server.Connect(browser.String())
	}
	leader := n.replica.Status().Leader
	if leader == "" || leader == n.opts.Name {
		return nil, ErrNoLeader
	}
	c, err := n.endpoint.DialConsole(ctx, leader, browser)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// awaitLeading waits while this node has won the election but has not taken over, because the other nodes already take
// it for the leader then. It returns nil if the node does not lead.
func (n *Node) awaitLeading(ctx context.Context) *leading {
	ctx, cancel := context.WithTimeout(ctx, relay.DefaultWait)
	defer cancel()
	for {
		if l := n.leading.Load(); l != nil || n.replica.Status().Leader != n.opts.Name {
			return l
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return nil
		}
	}
}

// serveConsole connects another node's console to the network server, until either side closes.
func (n *Node) serveConsole(ctx context.Context, c *peer.Conn) {
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	l := n.awaitLeading(ctx)
	if l == nil {
		return
	}
	local, err := l.server.Connect(c.Remote.Client.String())
	if err != nil {
		return
	}
	pass := func(dst, src net.Conn) {
		_, _ = io.Copy(dst, src)
		dst.Close()
		src.Close()
	}
	var other sync.WaitGroup
	other.Go(func() { pass(local, c.Stream) })
	pass(c.Stream, local)
	other.Wait()
}
