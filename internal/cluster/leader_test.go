package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// nodeDialer connects a client to the nodes by their names, and knows which of its connections are open.
type nodeDialer struct {
	nodes map[string]*Node
	mu    sync.Mutex
	open  map[net.Conn]string
}

type dialedConn struct {
	net.Conn
	dialer *nodeDialer
}

func (d *nodeDialer) dial(ctx context.Context, addr string) (net.Conn, error) {
	name := strings.TrimSuffix(addr, ":1")
	c, err := new(net.Dialer).DialContext(ctx, "tcp", d.nodes[name].opts.PlainPort.Addr().String())
	if err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.open[c] = name
	return dialedConn{c, d}, nil
}

func (c dialedConn) Close() error {
	c.dialer.mu.Lock()
	defer c.dialer.mu.Unlock()
	delete(c.dialer.open, c.Conn)
	return c.Conn.Close()
}

// checkAtLeader returns an error unless the client's only connection goes to the leader.
func (d *nodeDialer) checkAtLeader(leader string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if at := slices.Collect(maps.Values(d.open)); !slices.Equal(at, []string{leader}) {
		return fmt.Errorf("the client is connected to %v, and %s leads", at, leader)
	}
	return nil
}

func TestAClientFollowsTheLeaderAndKeepsItsLease(t *testing.T) {
	for _, peerTLS := range []bool{false, true} { // a relayed connection takes another way through the server with each
		t.Run(fmt.Sprint("peer TLS ", peerTLS), func(t *testing.T) {
			t.Parallel()
			nodes := startClusterWith(t, func(o *Options) { o.PeerTLS = peerTLS })
			d := &nodeDialer{nodes: nodes, open: map[net.Conn]string{}}
			var c *client.Client
			var names []string
			// A busy machine can delay the leader's answer beyond the client's search, so each step has a few tries.
			retry := func(step func() (leader string)) {
				t.Helper()
				var err error
				for range 5 {
					if err = d.checkAtLeader(step()); err == nil {
						return
					}
				}
				t.Fatal(err)
			}
			leader := func() string { return must(admin.Cluster(t.Context(), c)).Leader().Name }
			retry(func() string {
				if c != nil {
					c.Close()
				}
				first := nodes["a"].replica.Status().Leader
				names = slices.Sorted(maps.Keys(nodes))
				if i := slices.Index(names, first); i >= 0 {
					names = append(slices.Delete(names, i, i+1), first)
				}
				c = must(client.Dial(t.Context(), strings.Join(names, ":1,")+":1", client.Options{
					Dialer: d.dial, DialFor: patience, Logger: slog.New(slog.DiscardHandler),
				}))
				return leader()
			})
			defer c.Close()

			send(t, c, 1)
			session := must(c.Register(t.Context(), "g", client.RegisterOptions{Create: true}))
			leased := must(session.Pop(t.Context(), client.PopOptions{Topic: "t", Max: 1, Invisible: time.Hour})).Deliveries
			retry(func() string {
				// After a loss, the client begins with the next address, so the new leader is the one after that.
				to := names[(slices.Index(names, leader())+2)%len(names)]
				testwait.NoError(t, func() error {
					ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
					defer cancel()
					_, _, err := admin.TransferLead(ctx, c, to)
					return err
				})
				return leader()
			})
			if r, err := session.Ack(t.Context(), leased...); err != nil || len(r) != 1 || r[0].Err != nil {
				t.Errorf("ack: %+v, %v", r, err)
			}
		})
	}
}
