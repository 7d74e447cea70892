// Package relay owns the client ports of a cluster node for the life of the process, and routes each connection to the
// leader.
//
// On the leader, a connection is handed to the network server, and the relay is no longer involved. A follower copies
// its bytes to and from the leader without reading them, so TLS ends at the leader. Without a leader, a connection
// waits and is then closed without an answer. A connection never outlives its route, and is never relayed twice.
// Clients rely on the first rule: they look for the leader only when they connect.
//
// A request must not reach the leader long after its client has given up. A follower therefore drops its connections
// when it loses its leader or has been frozen, together with the bytes that it has not delivered.
package relay

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/internal/system/acceptloop"
	"github.com/leasemq/leasemq/internal/system/logline"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// DefaultWait is the default of Options.Wait.
	DefaultWait = 5 * time.Second

	// redialAfter is the pause before an unreachable leader is dialed again.
	redialAfter = 100 * time.Millisecond
	// maxDials keeps the clients that all reconnect after a fail-over from flooding the leader's peer port.
	maxDials = 64
)

// Conn is a connection whose two directions can end separately.
type Conn interface {
	net.Conn
	CloseWrite() error
}

// Server serves clients on the leader. A *netserver.Server from netserver.Start is one.
type Server interface {
	// Serve takes over c, which is a TCP or Unix socket, also when it fails. A Unix socket has the method EndedByFIN.
	Serve(c net.Conn, client netip.AddrPort, overTLS bool) error
	// ServeRelayed is like Serve, for a connection that another node relays.
	ServeRelayed(c net.Conn, client netip.AddrPort, overTLS bool) error
	// Close closes all connections.
	Close() error
}

// Dial connects to the leader on behalf of a client. The leader must pass its end to Relay.Relayed.
type Dial func(ctx context.Context, client netip.AddrPort, overTLS bool) (Conn, error)

// Options configure a relay.
type Options struct {
	// Plain and TLS are the client ports. Either may be nil. The relay closes them.
	Plain, TLS net.Listener
	// Wait is how long a connection waits for a leader.
	Wait time.Duration
	// MaxConnections limits the connections that wait or are copied. The default is 12,000, or less if the limit on open
	// files requires it. A Server has its own limit.
	MaxConnections int
	Logger         *slog.Logger // nil means slog.Default()

	now func() time.Duration // replaces the monotonic clock in tests
}

// Relay routes client connections. It is safe for concurrent use.
type Relay struct {
	opts    Options
	log     *slog.Logger
	ctx     context.Context // ends with Close
	cancel  context.CancelFunc
	running sync.WaitGroup
	open    atomic.Int64
	dials   chan struct{}
	freezes freezeDetector

	changing sync.Mutex
	route    atomic.Pointer[route]
}

// route leads to server or through dial. With neither, there is no leader.
type route struct {
	server Server
	dial   Dial
	ctx    context.Context // ends when the route is replaced
	cancel context.CancelFunc
}

// Start begins to accept connections. There is no route yet.
func Start(o Options) *Relay {
	o.Wait, o.MaxConnections = cmp.Or(o.Wait, DefaultWait), cmp.Or(o.MaxConnections, connectionLimit())
	r := &Relay{opts: o, dials: make(chan struct{}, maxDials)}
	r.log = slog.New(logline.NewLimiter(cmp.Or(o.Logger, slog.Default()).Handler()))
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.SetNone()
	if r.freezes.now = o.now; o.now == nil {
		began := time.Now()
		r.freezes.now = func() time.Duration { return time.Since(began) }
	}
	r.freezes.renewAwake()
	r.running.Go(func() { r.freezes.run(r.ctx, r.dropRelayed) })
	r.listen(o.Plain, false)
	r.listen(o.TLS, true)
	return r
}

// connectionLimit returns the default of Options.MaxConnections.
func connectionLimit() int {
	var files syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) != nil {
		files.Cur = math.MaxInt32
	}
	connections, wills := protocol.RelayLimits(uint64(files.Cur))
	return connections + wills
}

func (r *Relay) listen(l net.Listener, overTLS bool) {
	if l == nil {
		return
	}
	r.running.Go(func() {
		acceptloop.Run(r.ctx, l, r.log, func(c *net.TCPConn) {
			accepted := r.freezes.now()
			if r.route.Load().server == nil && r.freezes.frozenSince(accepted-refuseFor) {
				c.Close()
				return
			}
			addr, _ := c.RemoteAddr().(*net.TCPAddr)
			client := netip.AddrPortFrom(addr.AddrPort().Addr().Unmap(), addr.AddrPort().Port())
			r.running.Go(func() { r.serve(c, client, overTLS, false, accepted) })
		})
	})
}

// SetLocal routes connections to s. The next change of the route closes s.
func (r *Relay) SetLocal(s Server) { r.set(&route{server: s}) }

// SetRemote routes connections to another node.
func (r *Relay) SetRemote(dial Dial) { r.set(&route{dial: dial}) }

// SetNone makes connections wait for a leader.
func (r *Relay) SetNone() { r.set(&route{}) }

// set replaces the route, and closes the connections of the old one. It returns when an old Server has been closed.
func (r *Relay) set(next *route) {
	r.changing.Lock()
	defer r.changing.Unlock()
	r.setLocked(next)
}

func (r *Relay) setLocked(next *route) {
	next.ctx, next.cancel = context.WithCancel(r.ctx)
	if old := r.route.Swap(next); old != nil {
		if old.cancel(); old.server != nil {
			_ = old.server.Close()
		}
	}
}

// dropRelayed closes the connections that are relayed to another node, after the process was frozen.
func (r *Relay) dropRelayed(frozen time.Duration) {
	r.changing.Lock()
	defer r.changing.Unlock()
	if dial := r.route.Load().dial; dial != nil {
		r.log.Warn("this node was frozen, and closes the connections that it relays", "frozen", frozen.Round(time.Millisecond))
		r.setLocked(&route{dial: dial})
	}
}

// Close closes the ports and all connections, and waits for the relay's goroutines.
func (r *Relay) Close() {
	r.cancel()
	r.SetNone()
	r.running.Wait()
}

// Relayed takes over a connection that another node relays for a client. It is served only if this node leads within
// Options.Wait. Relayed blocks until that is decided, or until the end if c is not a plain socket.
func (r *Relay) Relayed(c Conn, client netip.AddrPort, overTLS bool) {
	r.serve(c, client, overTLS, true, r.freezes.now())
}

func (r *Relay) serve(c Conn, client netip.AddrPort, overTLS, relayed bool, accepted time.Duration) {
	defer r.open.Add(-1)
	if r.open.Add(1) > int64(r.opts.MaxConnections) {
		r.log.Warn("closing a connection: too many are relayed or wait for a leader", "limit", r.opts.MaxConnections)
		c.Close()
		return
	}
	waiting, cancel := context.WithTimeout(r.ctx, r.opts.Wait)
	defer cancel()
	for waiting.Err() == nil {
		route := r.route.Load()
		var again <-chan time.Time
		switch {
		case route.server != nil:
			if err := handOver(route, c, client, overTLS, relayed); err != nil && route.ctx.Err() == nil {
				r.log.Warn("cannot serve a connection", "peer", client, "error", err)
			}
			return
		case route.dial != nil && !relayed:
			// Nothing was read from the client yet, so after a failure the connection can wait for the next leader.
			if leader, err := r.dial(waiting, route, client, overTLS); err == nil {
				join(route.ctx, c, leader, func() bool { return r.freezes.frozenSince(accepted) })
				return
			}
			again = time.After(redialAfter)
		}
		select {
		case <-again:
		case <-route.ctx.Done():
		case <-waiting.Done():
		}
	}
	// Until an election ends, the other nodes relay their clients to a former leader that has restarted quickly.
	if misdirected := relayed && r.route.Load().dial != nil; r.ctx.Err() == nil && !misdirected {
		r.log.Warn("closing a connection: no leader is reachable; either the cluster has no majority, "+
			"or this node is cut off or waits for its disk", "peer", client, "waited", r.opts.Wait)
	}
	c.Close()
}

// dial connects to the leader of a route. It gives up when ctx ends or the route changes.
func (r *Relay) dial(ctx context.Context, route *route, client netip.AddrPort, overTLS bool) (Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(route.ctx, cancel)()
	select {
	case r.dials <- struct{}{}:
		defer func() { <-r.dials }()
		return route.dial(ctx, client, overTLS)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
