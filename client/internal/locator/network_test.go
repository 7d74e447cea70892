package locator

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/internal/testing/logtest"
)

const (
	searchTimeout = 10 * time.Second
	retryAfter    = 250 * time.Millisecond
)

// behavior is how a node treats connections.
type behavior string

const (
	stopped     behavior = "stopped"
	unreachable behavior = "unreachable"
	silent      behavior = "silent"
	closing     behavior = "closing"
	rejecting   behavior = "rejecting" // its broker refuses the client
	answering   behavior = "answering"
)

var errRejected = errors.New("the broker refuses the client")

type node struct {
	behavior  behavior
	broker    Broker
	dialTime  time.Duration
	greetTime time.Duration
}

func answers(role Role, identity string) node {
	return node{behavior: answering, broker: Broker{Identity: identity, Role: role}}
}

var leader, follower, single = answers(Leader, "blue"), answers(Follower, "blue"), answers(Single, "blue")

// network simulates the nodes and DNS for one Locator, and is its Greeter. It opens no socket. Tests name each node,
// and the network makes up its IP address.
type network struct {
	t   *testing.T
	log logtest.Buffer

	mu      sync.Mutex
	ips     []string // the name of each node, by the number in its IP address
	nodes   map[string]node
	detours map[string][]node // take the next dials of a node, as behind a load balancer
	names   map[string]func(context.Context) ([]string, error)
	changed chan struct{} // closed and replaced by set
	dialed  []string
	dialing int
	sockets []*socket // the open ones
	current *socket   // the client's connection; see keepConnected
	lastErr error     // of its latest attempt
}

// simulate runs test in a bubble.
func simulate(t *testing.T, test func(*testing.T, *network)) {
	synctest.Test(t, func(t *testing.T) {
		test(t, &network{
			t: t, nodes: map[string]node{}, detours: map[string][]node{}, changed: make(chan struct{}),
			names: map[string]func(context.Context) ([]string, error){},
		})
	})
}

// ipOf returns the IP address of a node. The caller holds mu.
func (n *network) ipOf(name string) string {
	if !slices.Contains(n.ips, name) {
		n.ips = append(n.ips, name)
	}
	if strings.HasSuffix(name, "6") {
		return fmt.Sprint("2001:db8::", 1+slices.Index(n.ips, name))
	}
	return fmt.Sprint("192.0.2.", 1+slices.Index(n.ips, name))
}

// nodeIn returns the node whose address occurs in text, or "". The caller holds mu.
func (n *network) nodeIn(text string) string {
	for _, name := range n.ips {
		if strings.Contains(text, net.JoinHostPort(n.ipOf(name), "1")) {
			return name
		}
	}
	return ""
}

// set changes the given nodes, and ends the client's connection to any of them.
func (n *network) set(to node, names ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, name := range names {
		n.ipOf(name)
		n.nodes[name] = to
		if n.current != nil && n.current.name == name {
			n.current.lose()
		}
	}
	close(n.changed)
	n.changed = make(chan struct{})
}

// detour lets the next dials of a node reach a failed one instead.
func (n *network) detour(name string, dials int, to behavior) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.detours[name] = slices.Repeat([]node{{behavior: to}}, dials)
}

// name gives a host name the addresses of nodes.
func (n *network) name(host string, nodes ...string) {
	n.nameFunc(host, func(context.Context) ([]string, error) { return nodes, nil })
}

func (n *network) nameFunc(host string, lookUp func(context.Context) ([]string, error)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.names[host] = lookUp
}

func (n *network) lookUp(ctx context.Context, host string) (ips []net.IPAddr, err error) {
	n.mu.Lock()
	lookUp := n.names[host]
	n.mu.Unlock()
	nodes, err := lookUp(ctx)
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, name := range nodes {
		ips = append(ips, net.IPAddr{IP: net.ParseIP(n.ipOf(name))})
	}
	return ips, err
}

// socket is a connection to a node, before and after its greeting.
type socket struct {
	net.Conn // nil, because the Locator neither reads nor writes
	network  *network
	name     string
	detour   *node
	lose     context.CancelFunc
}

func (s *socket) Close() error {
	s.network.mu.Lock()
	defer s.network.mu.Unlock()
	s.network.sockets = slices.DeleteFunc(s.network.sockets, func(other *socket) bool { return other == s })
	return nil
}

// peer returns the node at the other end, and a channel that is closed when it may have changed.
func (s *socket) peer() (node, <-chan struct{}) {
	s.network.mu.Lock()
	defer s.network.mu.Unlock()
	if s.detour != nil {
		return *s.detour, nil
	}
	return s.network.nodes[s.name], s.network.changed
}

type greeted struct {
	socket *socket
	broker Broker
}

func (c greeted) Broker() Broker { return c.broker }
func (c greeted) Close()         { c.socket.Close() }

func (n *network) dial(ctx context.Context, addr string) (net.Conn, error) {
	n.mu.Lock()
	s := &socket{network: n, name: n.nodeIn(addr)}
	if next := n.detours[s.name]; len(next) > 0 {
		s.detour, n.detours[s.name] = &next[0], next[1:]
	}
	n.dialed = append(n.dialed, s.name)
	n.dialing++
	n.mu.Unlock()
	err := s.connect(ctx)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.dialing--
	if err != nil {
		return nil, err
	}
	n.sockets = append(n.sockets, s)
	return s, nil
}

func (s *socket) connect(ctx context.Context) error {
	switch peer, _ := s.peer(); {
	case s.name == "":
		return &net.DNSError{Err: "the name is not resolved"}
	case peer.behavior == unreachable:
		<-ctx.Done()
	case peer.behavior == stopped, peer.behavior == "":
		return os.NewSyscallError("connect", syscall.ECONNREFUSED)
	case peer.dialTime > 0:
		pause(ctx, peer.dialTime)
	}
	return ctx.Err()
}

func (n *network) Greet(ctx context.Context, nc net.Conn, e Endpoint) (Conn, error) {
	s := nc.(*socket)
	peer, changed := s.peer()
	for ; peer.behavior == silent && ctx.Err() == nil; peer, changed = s.peer() {
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	if peer.greetTime > 0 {
		pause(ctx, peer.greetTime)
	}
	err := ctx.Err()
	switch {
	case err != nil:
	case peer.behavior == answering:
		return greeted{s, peer.broker}, nil
	case peer.behavior == rejecting:
		err = errRejected
	default:
		err = io.EOF
	}
	s.Close()
	return nil, fmt.Errorf("HELLO to %s: %w", e, err)
}

func (*network) IsRefusal(err error) bool { return errors.Is(err, errRejected) }
func (*network) Timeout() time.Duration   { return searchTimeout }

// locator returns a Locator for a list of nodes and host names.
func (n *network) locator(list ...string) *Locator {
	n.mu.Lock()
	defer n.mu.Unlock()
	c := Config{Lookup: n.lookUp, Dial: n.dial, Greeter: n, Log: slog.New(slog.NewTextHandler(&n.log, nil))}
	for _, host := range list {
		if n.names[host] == nil {
			host = n.ipOf(host)
		}
		c.Addrs = append(c.Addrs, net.JoinHostPort(host, "1"))
	}
	l := New(n.t.Context(), c)
	n.t.Cleanup(l.Wait)
	return l
}

// open calls l.Open, and closes the connection again. It returns the node, and how long Open took.
func (n *network) open(l *Locator) (at string, took time.Duration) {
	n.t.Helper()
	began := time.Now()
	c, err := l.Open(n.t.Context())
	if err != nil {
		n.t.Fatal(err)
	}
	c.Close()
	if open := n.countSockets(); open != 0 {
		n.t.Errorf("Open has left %d other sockets open", open)
	}
	return c.(greeted).socket.name, time.Since(began)
}

func (n *network) countSockets() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.sockets)
}

// takeDials returns the nodes that were dialed since its previous call.
func (n *network) takeDials() (dialed []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	dialed, n.dialed = n.dialed, nil
	return dialed
}

// keepConnected uses l as a client does, until the test ends.
func (n *network) keepConnected(l *Locator) {
	ctx := n.t.Context()
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			c, err := l.Open(ctx)
			if err != nil {
				n.setCurrent(nil, err)
				pause(ctx, retryAfter)
				continue
			}
			s := c.(greeted).socket
			connected, lose := context.WithCancel(ctx)
			s.lose = lose
			n.setCurrent(s, nil)
			if !l.Watch(connected) {
				<-connected.Done()
			}
			n.setCurrent(nil, nil)
			c.Close()
		}
	})
	n.t.Cleanup(func() {
		running.Wait()
		if open := n.countSockets(); open != 0 {
			n.t.Errorf("%d sockets were never closed", open)
		}
	})
}

func (n *network) setCurrent(s *socket, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.current, n.lastErr = s, err
}

func (n *network) disconnect() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.current.lose()
}

// nodeAfter waits, and returns the node to which the client is then connected, or else its latest error.
func (n *network) nodeAfter(d time.Duration) (string, error) {
	time.Sleep(d)
	synctest.Wait()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.current == nil {
		return "", n.lastErr
	}
	return n.current.name, nil
}
