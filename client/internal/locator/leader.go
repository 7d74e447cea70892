package locator

import (
	"context"
	"errors"
	"time"
)

// A relayed connection costs the nodes much more CPU time than a direct one, so the client prefers the leader's
// address. It looks for the leader only while it connects, before it has logged in or sent a call. That suffices
// because a change of leader closes all connections. A working connection is never replaced, so no call or session
// notices the choice.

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
func (l *Locator) preferLeader(ctx context.Context, relayed *answer, endpoints []Endpoint) *answer {
	limit := min(max(leaderSearchTime, slowLeaderFactor*relayed.openTime), maxLeaderSearchTime)
	ctx, cancel := context.WithTimeout(ctx, l.searchLimit(ctx, limit))
	defer cancel()
	dialBy := time.Now().Add(leaderSearchTime)
	others := without(endpoints, relayed.endpoint)
	direct, err := l.race(ctx, others, nextCandidateAfter, func(ctx context.Context, e Endpoint) (*answer, error) {
		began := time.Now()
		dialing, cancel := context.WithDeadline(ctx, dialBy)
		defer cancel()
		nc, err := l.dial(dialing, e.Dialed)
		if err != nil {
			return nil, errNotLeader
		}
		a, err := l.greet(ctx, nc, e, relayed.Identity, began)
		if err != nil {
			return nil, errNotLeader
		}
		if !relayed.isRelayedTo(a) {
			a.conn.Close()
			return nil, errNotLeader
		}
		return a, nil
	})
	if err != nil {
		return relayed
	}
	relayed.conn.Close()
	return direct
}

// isRelayedTo reports whether a is relayed to the leader that other reaches directly. The epoch tells that leader from
// a former one that still answers HELLO.
func (a *answer) isRelayedTo(other *answer) bool {
	return a.Role == Follower && other.Role == Leader && other.Identity == a.Identity && other.Epoch == a.Epoch
}
