package client

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A cluster elects a new leader in about a second, and every node passes connections on to the leader. The client's
// part in a fail-over is to notice the loss and to reach a working node, both within 3 s. A frozen node neither refuses
// nor closes connections, so the client probes a silent connection, and does not wait for one address before it tries
// the next.

const (
	// nextAddressAfter is the head start of each attempt to connect, as in RFC 8305.
	nextAddressAfter = 250 * time.Millisecond
	// probeAfter is how long a cluster may be silent while requests are open, before the client sends a probe.
	probeAfter = time.Second
	// probeTimeout is how long it may stay silent after that.
	probeTimeout = 1250 * time.Millisecond
	// failoverTime is how long after the loss of a connection the client retries without backing off further.
	failoverTime = 10 * time.Second

	clusterCloseGrace = protocol.ClusterCloseGraceMs * time.Millisecond
)

// failsOver reports whether another broker may take over from the one that the link has lost. If so, nothing proves
// that leases have stopped running.
func (l *link) failsOver() bool { return len(l.addrs) > 1 || l.cluster.Load() }

// open returns a greeted connection to the leader, or else to the first node that answers. It fails when every address
// has failed or is foreign.
func (l *link) open(ctx context.Context) (*conn, error) {
	l.home.expireReturn()
	c, s, err := l.find(ctx, l.home.identity)
	if err != nil && l.home.mayLeave(s) {
		c, s, err = l.find(ctx, "")
	}
	if err != nil {
		return nil, l.home.explainWait(err)
	}
	if c.identity != "" && c.identity != l.home.identity {
		c = l.chooseCluster(ctx, c, s.endpoints)
	}
	if c.relayed {
		c = l.preferLeader(ctx, c, s.inOrder())
	}
	if l.home.join(c); !l.home.single {
		l.cluster.Store(true)
	}
	if _, _, isName := splitName(c.endpoint.dialed); isName && l.resolver.lookup != nil { // the dialer has resolved it
		l.home.last.dialed = c.socket.RemoteAddr().String()
	}
	return c, nil
}

// find resolves the link's addresses, and searches them for a broker that matches identity.
func (l *link) find(ctx context.Context, identity string) (*conn, *search, error) {
	ctx, cancel := context.WithTimeout(ctx, l.connectTimeout())
	defer cancel()
	return l.newSearch(l.resolver.resolve(ctx), identity).runFollowingNames(ctx)
}

// race starts an attempt for one address after the other, without ending the earlier ones. While an attempt hangs, the
// addresses that have failed are tried again, because their nodes may have elected a leader meanwhile.
func race(ctx context.Context, addrs []endpoint, headStart time.Duration,
	open func(context.Context, endpoint) (*conn, error),
) (*conn, error) {
	type result struct {
		index int
		conn  *conn
		err   error
	}
	ctx, cancel := context.WithCancel(ctx)
	results := make(chan result, len(addrs))
	var attempts sync.WaitGroup
	defer func() {
		cancel()
		attempts.Wait()
		close(results)
		for r := range results {
			if r.conn != nil {
				r.conn.close()
			}
		}
	}()
	running, errs := make([]bool, len(addrs)), make([]error, len(addrs))
	timer := time.NewTimer(0)
	defer timer.Stop()
	for turn := 0; slices.Contains(errs, nil); {
		select {
		case r := <-results:
			if r.err == nil {
				return r.conn, nil
			}
			if running[r.index] = false; errs[r.index] == nil || ctx.Err() == nil {
				errs[r.index] = r.err
			}
			if turn < len(addrs) {
				timer.Reset(0)
			}
		case <-timer.C:
			timer.Reset(headStart)
			for range addrs {
				i := turn % len(addrs)
				if turn++; running[i] || errs[i] != nil && !shouldRetryDial(errs[i]) || errors.Is(errs[i], errForeign) {
					continue
				}
				running[i] = true
				attempts.Go(func() {
					c, err := open(ctx, addrs[i])
					results <- result{i, c, err}
				})
				break
			}
		}
	}
	// A broker's own refusal, such as a missing log-in, says more than the addresses that did not answer.
	if i := slices.IndexFunc(errs, brokerRefused); i >= 0 {
		return nil, errs[i]
	}
	return nil, addressErrors(slices.CompactFunc(errs, func(a, b error) bool { return a.Error() == b.Error() }))
}

// brokerRefused reports whether a broker has answered an attempt to connect, and would refuse another one too.
func brokerRefused(err error) bool {
	_, insecure := errors.AsType[*TLSError](err)
	return insecure || errors.Is(err, ErrWrongShard) || saidGoodbye(err) && !shouldRetryDial(err)
}

// addressErrors holds the error of each address. Unlike errors.Join, it prints them on one line.
type addressErrors []error

func (e addressErrors) Unwrap() []error { return e }

func (e addressErrors) Error() string {
	texts := make([]string, len(e))
	for i, err := range e {
		texts[i] = err.Error()
	}
	return strings.Join(texts, "; ")
}

// probe is the watchdog's part for a cluster. It returns an error if the leader seems frozen or cut off. The probe is a
// HELLO, which a leader answers without waiting for its disk or its followers.
func (c *conn) probe(silent time.Duration) error {
	l, now := c.link, time.Since(c.born)
	if sent := time.Duration(c.probed.Load()); time.Duration(c.lastActivity.Load()) < sent {
		if now-sent < probeTimeout {
			return nil
		}
		return fmt.Errorf("leasemq: the node at %s has not answered for %v", c.addr, silent.Round(time.Millisecond))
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

// A relayed connection costs the nodes much more CPU time than a direct one, so the client prefers the leader's address.
// It looks for the leader only while it connects, before it has logged in or sent a call. That suffices because a change
// of leader closes all connections. A working connection is never replaced, so no call or session notices the choice.

const (
	// leaderSearchTime is how long the search for the leader may delay a connection. It is short, because it prolongs
	// each fail-over of a client that cannot reach the leader.
	leaderSearchTime = 500 * time.Millisecond
	// A leader is slow while all clients reconnect to it. A node that has accepted the connection therefore gets
	// slowLeaderFactor times as long as the relayed connection took, up to maxLeaderSearchTime.
	slowLeaderFactor    = 8
	maxLeaderSearchTime = 2 * time.Second
	// nextCandidateAfter is the head start of each address in that search.
	nextCandidateAfter = 50 * time.Millisecond
)

// errNotLeader rules an address out for the rest of one search.
var errNotLeader = errors.New("the leader does not answer at this address")

// preferLeader tries each of the other addresses once. If the leader answers at one of them, it closes the relayed
// connection and returns the direct one. Otherwise it returns the relayed connection.
func (l *link) preferLeader(ctx context.Context, relayed *conn, endpoints []endpoint) *conn {
	limit := min(max(leaderSearchTime, slowLeaderFactor*relayed.openTime), maxLeaderSearchTime)
	ctx, cancel := context.WithTimeout(ctx, l.searchLimit(ctx, limit))
	defer cancel()
	dialBy := time.Now().Add(leaderSearchTime)
	others := without(endpoints, relayed.endpoint)
	direct, err := race(ctx, others, nextCandidateAfter, func(ctx context.Context, e endpoint) (*conn, error) {
		dialing, cancel := context.WithDeadline(ctx, dialBy)
		defer cancel()
		nc, err := l.opts.Dialer(dialing, e.dialed)
		if err != nil {
			return nil, errNotLeader
		}
		c, err := l.openOver(ctx, nc, e, relayed.identity)
		if err != nil {
			return nil, errNotLeader
		}
		if !relayed.isRelayedTo(c) {
			c.close()
			return nil, errNotLeader
		}
		return c, nil
	})
	if err != nil {
		return relayed
	}
	relayed.close()
	return direct
}

// isRelayedTo reports whether c is relayed to the leader that other reaches directly. The epoch tells that leader from a
// former one that still answers HELLO.
func (c *conn) isRelayedTo(other *conn) bool {
	return c.relayed && other.direct && other.identity == c.identity && other.epoch == c.epoch
}

// searchLimit shortens the time for finding a better connection, so that enough remains for the login.
func (l *link) searchLimit(ctx context.Context, limit time.Duration) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	return min(limit, l.connectTimeout()/2)
}

// A request on a connection that the client has given up may still be on its way, in the network or in a frozen node.
// It must not take effect after the requests that the client sends next.

// newClientID returns a value that is not zero. It must be unpredictable, because it can close the client's connection.
func newClientID() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.LittleEndian.Uint64(b[:]) | 1
}

// supersede sends the second HELLO, whose answer confirms that nothing from the client's older connections can take
// effect any more. The first HELLO cannot do this, because an attempt that loses the race between addresses must not
// supersede the winner. After an error the connection is closed.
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
