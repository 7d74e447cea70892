// Package locator chooses the broker to which a client connects.
//
// A client has a list of addresses, and a host name stands for all of its IP addresses. Any of them may refuse
// connections, drop packets, stay silent, or lead to a broker of another installation. A [Locator] finds a broker of
// the client's own cluster quickly, and the leader if it can reach it. It knows nothing of the wire protocol: a
// [Greeter] turns each socket into a connection, and says who has answered.
//
//	resolve.go  turns the addresses into endpoints
//	search.go   tries the endpoints until one answers, with race.go and redial.go
//	home.go     remembers the client's cluster, and says when another one has replaced it
//	vote.go     chooses between clusters, and checks a doubtful choice again
//	leader.go   replaces a relayed connection with a direct one
package locator

import (
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"time"
)

const (
	// NextAddressAfter is the head start of each attempt to connect, as in RFC 8305.
	NextAddressAfter = 250 * time.Millisecond
	// MaxSilence is how long a node of a cluster may leave a HELLO unanswered before it counts as frozen.
	MaxSilence = 2250 * time.Millisecond
)

// Role is a broker's place in a cluster.
type Role uint8

// The roles.
const (
	Single   Role = iota // the broker belongs to no cluster
	Leader               // the connection leads directly to the leader
	Follower             // a follower relays the connection to the leader
)

// Broker is what a broker says about itself in HELLO.
type Broker struct {
	Identity string // of its cluster; empty if it states none, which matches any
	Site     uint32 // grows with each promotion of a standby; 0 if it states none
	Epoch    uint32 // changes with each restart and each new leader
	Role     Role
}

// Conn is a connection that has exchanged HELLO.
type Conn interface {
	Broker() Broker
	Close()
}

// Greeter is the client's part in an attempt to connect. Its methods are called concurrently.
type Greeter interface {
	// Greet exchanges HELLO on a socket that leads to e. It closes the socket if it fails.
	Greet(ctx context.Context, socket net.Conn, e Endpoint) (Conn, error)
	// IsRefusal reports whether an error shows that a broker has answered, and would refuse another attempt too.
	IsRefusal(err error) bool
	// Timeout returns the current time limit of one search.
	Timeout() time.Duration
}

// DialFunc opens a socket.
type DialFunc = func(ctx context.Context, addr string) (net.Conn, error)

// Config configures a Locator.
type Config struct {
	Addrs   []string   // at least one
	Lookup  LookupFunc // nil if Dial resolves names itself; a dial that hangs is then not repeated
	Dial    DialFunc
	Greeter Greeter
	Log     *slog.Logger
}

// Locator finds the broker for each connection of one client. Calls of Open and Watch must not overlap. The other
// methods are safe for concurrent use.
type Locator struct {
	dial     DialFunc
	greeter  Greeter
	resolver resolver
	redialer redialer
	home     home

	current        *answer // the latest result of Open
	hasUsedCluster atomic.Bool
}

// answer is a connection to a broker that has answered at an endpoint.
type answer struct {
	Broker
	conn     Conn
	socket   net.Conn
	endpoint Endpoint
	openTime time.Duration // of the dial and the greeting
}

// New returns a Locator. Lookups of names may continue in the background until ctx ends.
func New(ctx context.Context, c Config) *Locator {
	return &Locator{
		dial: c.Dial, greeter: c.Greeter,
		resolver: resolver{addrs: c.Addrs, lookup: c.Lookup, ctx: ctx}, home: home{log: c.Log},
	}
}

// Wait waits for the lookups in the background, after the context of New has ended.
func (l *Locator) Wait() { l.resolver.running.Wait() }

// HasUsedCluster reports whether Open has ever returned a connection to a node of a cluster.
func (l *Locator) HasUsedCluster() bool { return l.hasUsedCluster.Load() }

// FailsOver reports whether another broker may take over from one that the client has lost.
func (l *Locator) FailsOver() bool { return len(l.resolver.addrs) > 1 || l.HasUsedCluster() }

// Open returns a connection of the Greeter to the leader, or else to the first node that answers. It fails when every
// address has failed or is foreign. Unless FailsOver is true, IsConnectionRefused matches its error only if the
// broker's own address has refused the connection.
func (l *Locator) Open(ctx context.Context) (Conn, error) {
	l.home.expireReturn()
	a, s, err := l.find(ctx, l.home.identity)
	if err != nil && l.home.mayLeave(s, l.resolver.hasFailures()) {
		a, s, err = l.find(ctx, "")
	}
	if err != nil {
		return nil, l.home.explainWait(err)
	}
	if a.Identity != "" && a.Identity != l.home.identity {
		a = l.chooseCluster(ctx, a, s.endpoints)
	}
	if a.Role == Follower {
		a = l.preferLeader(ctx, a, s.inOrder())
	}
	l.current = a
	l.home.join(a)
	if a.Role != Single {
		l.hasUsedCluster.Store(true)
	}
	if _, _, isName := splitName(a.endpoint.Dialed); isName && l.resolver.lookup != nil { // the dialer has resolved it
		l.home.last.Dialed = a.socket.RemoteAddr().String()
	}
	return a.conn, nil
}

// DialRepeatedly opens a further socket to an IP address. It repeats a dial that hangs, as Open does.
func (l *Locator) DialRepeatedly(ctx context.Context, dial DialFunc, addr string) (net.Conn, error) {
	return l.redialer.dial(ctx, dial, addr)
}

// Check returns an error if the broker at e has another identity than the given one, or a promoted standby has replaced
// it.
func (l *Locator) Check(e Endpoint, b Broker, identity string) error {
	return l.home.check(e, b, identity)
}

// find resolves the addresses, and searches them for a broker that matches identity.
func (l *Locator) find(ctx context.Context, identity string) (*answer, *search, error) {
	ctx, cancel := context.WithTimeout(ctx, l.greeter.Timeout())
	defer cancel()
	return l.newSearch(l.resolver.resolve(ctx), identity).runFollowingNames(ctx)
}

// greet exchanges HELLO on a socket whose dial began at the given time, and checks that the broker matches identity. It
// closes the socket if it fails.
func (l *Locator) greet(
	ctx context.Context, socket net.Conn, e Endpoint, identity string, began time.Time,
) (*answer, error) {
	c, err := l.greeter.Greet(ctx, socket, e)
	if err != nil {
		return nil, err
	}
	if err := l.home.check(e, c.Broker(), identity); err != nil {
		c.Close()
		return nil, err
	}
	return &answer{Broker: c.Broker(), conn: c, socket: socket, endpoint: e, openTime: time.Since(began)}, nil
}

// searchLimit shortens the time for finding a better connection, so that enough remains for the login.
func (l *Locator) searchLimit(ctx context.Context, limit time.Duration) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	return min(limit, l.greeter.Timeout()/2)
}
