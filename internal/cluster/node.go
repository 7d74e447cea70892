// Package cluster runs one node of a cluster on the network. It joins a replica, the connections to the other nodes
// (package peer) and the client ports (package relay).
//
// The ports live as long as the node. An engine lives until the replica reopens it, and a network server lives while
// that engine leads.
package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/internal/cluster/peer"
	"github.com/leasemq/leasemq/internal/cluster/relay"
	"github.com/leasemq/leasemq/internal/cluster/replica"
	"github.com/leasemq/leasemq/netserver"
)

// Options configure a node.
type Options struct {
	Name    string
	Members map[string]string // the peer address of each node by name, this one included
	Secret  []byte
	// ExtraSecret, if set, is also accepted from other nodes. Node.Reload changes it, Secret and the addresses.
	ExtraSecret []byte
	PeerTLS     bool // encrypts the connections between nodes; all nodes must agree on it
	// Broker configures each engine. The node adds its own metrics to those of Broker.FrontStats.
	Broker broker.Options

	// PeerPort accepts other nodes. PlainPort and TLSPort accept clients, and either may be nil. Run closes all three.
	PeerPort, PlainPort, TLSPort net.Listener
	// TLS serves the clients that came to the TLS port of any node, while this one leads.
	TLS *tls.Config

	// OnEngine, if set, is called with each engine when it has opened, and with nil before that engine is closed.
	OnEngine func(*broker.Engine)
}

// Node is one node of a cluster. It is safe for concurrent use.
type Node struct {
	opts     Options
	log      *slog.Logger
	process  string // random; see identity
	replica  *replica.Replica
	endpoint *peer.Endpoint
	links    links
	relay    *relay.Relay

	started  atomic.Bool // relay is set
	stopping atomic.Bool
	failure  atomic.Pointer[error] // of a network server
	watching sync.WaitGroup        // for such a failure

	accessMu sync.Mutex
	access   peer.Access

	mu       sync.Mutex              // orders changes of the route and of leading
	toLeader relay.Dial              // to the last other node that was known to lead; nil if there was none
	leading  atomic.Pointer[leading] // nil while this node serves no clients itself
}

// leading is an engine that leads, with its network server.
type leading struct {
	engine *broker.Engine
	server *netserver.Server
}

// New locks the data directory and checks that it can belong to this node. Unless it fails, the caller must call Run.
func New(o Options) (n *Node, err error) {
	if len(o.Secret) == 0 {
		return nil, errEmptySecret
	}
	n = &Node{opts: o, log: cmp.Or(o.Broker.Logger, slog.Default()), process: rand.Text(), links: newLinks(&o)}
	if o.OnEngine == nil {
		n.opts.OnEngine = func(*broker.Engine) {}
	}
	o.Broker.Internal.Cluster, o.Broker.Internal.Members, o.Broker.Internal.FrontStats = true, n.Members, n.stats
	o.Broker.Internal.ChangeCluster = n.change
	n.replica, err = replica.New(replica.Options{
		Name: o.Name, Members: slices.Sorted(maps.Keys(o.Members)), Secret: o.Secret, Broker: o.Broker, Transport: n.links,
		OnOpen: n.opts.OnEngine, OnLead: n.lead, OnClose: n.closeEngine, OnLeader: n.follow,
	})
	if err != nil {
		return nil, err
	}
	n.endpoint, err = peer.New(peer.Config{
		Node: o.Name, Members: o.Members, Secret: o.Secret, SegmentBytes: n.replica.Identity().SegmentBytes,
		Opaque: n.identify, Check: n.meet, MaxFrameBytes: replica.MaxFrameBytes, Logger: n.log, TLS: o.PeerTLS,
	})
	if err != nil {
		n.replica.Abort()
		return nil, errors.Join(err, n.replica.Run(context.Background())) // which only unlocks the directory
	}
	n.access = peer.Access{Members: o.Members, Secret: o.Secret, ExtraSecret: o.ExtraSecret}
	n.applyAccess()
	return n, nil
}

// Run runs the node until ctx ends, and then shuts it down gracefully: a leader first hands the lead over. It returns
// an error if the node cannot go on.
func (n *Node) Run(ctx context.Context) error {
	n.relay = relay.Start(relay.Options{Plain: n.opts.PlainPort, TLS: n.opts.TLSPort, Logger: n.log})
	n.started.Store(true)
	network, closeNetwork := context.WithCancel(context.Background()) // the hand-over needs it after ctx has ended
	var running sync.WaitGroup
	running.Go(func() { n.endpoint.Serve(network, n.opts.PeerPort, func(c *peer.Conn) { n.accept(network, c) }) })
	for _, k := range n.links {
		running.Go(func() { n.keepConnected(network, k) })
	}
	running.Go(func() { n.awaitFounding(network) })
	defer context.AfterFunc(ctx, func() { n.stopping.Store(true) })()

	err := n.replica.Run(ctx)
	if replica.IsRemoval(err) {
		n.relayAfterRemoval(ctx)
	}
	n.relay.Close()
	closeNetwork()
	running.Wait()
	n.watching.Wait()
	if failure := n.failure.Load(); failure != nil {
		return errors.Join(err, *failure)
	}
	return err
}

// Adjust changes the settings of the open engine, and of all later ones.
func (n *Node) Adjust(a broker.Adjustable) {
	n.replica.Adjust(a)
	n.mu.Lock()
	defer n.mu.Unlock()
	if l := n.leading.Load(); l != nil {
		l.server.SetUnreadBytes(l.engine.Limits().UnreadBytes)
	}
}

// lead begins to serve clients with an engine that has taken over.
func (n *Node) lead(engine *broker.Engine) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	server, err := netserver.Start(netserver.Options{
		Cluster: true, TLS: n.opts.TLS, Logger: n.log, UnreadBytes: engine.Limits().UnreadBytes,
		NewHandler: func(wake func()) netserver.Handler { return engine.NewLoop(wake) },
	})
	if err != nil {
		return err
	}
	n.watching.Go(func() {
		<-server.Done()
		if err := server.Err(); err != nil {
			n.failure.Store(&err)
			n.replica.Abort()
		}
	})
	n.leading.Store(&leading{engine, server})
	n.relay.SetLocal(server)
	return nil
}

// follow routes clients to a new leader. If that is this node, they wait until its engine has taken over.
func (n *Node) follow(leader string, _ uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case n.leading.Load() != nil: // closeEngine comes next, and may block
	case leader == "" || leader == n.opts.Name:
		n.relay.SetNone()
	default:
		n.toLeader = func(ctx context.Context, client netip.AddrPort, overTLS bool) (relay.Conn, error) {
			return n.endpoint.DialRelay(ctx, leader, client, overTLS)
		}
		n.relay.SetRemote(n.toLeader)
	}
}

// closeEngine returns when nothing uses the engine any more. Clients just lose their connections, as after a kill.
func (n *Node) closeEngine() {
	n.mu.Lock()
	n.relay.SetNone()
	n.leading.Store(nil)
	n.mu.Unlock()
	n.opts.OnEngine(nil)
}
