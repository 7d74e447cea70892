package locator

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"
)

// The nodes of these tests state no identity, so no vote precedes the search for the leader.
var plainLeader, plainFollower = answers(Leader, ""), answers(Follower, "")

// listOf sets up the nodes a, b, c and so on, and returns a Locator for them.
func (n *network) listOf(nodes ...node) *Locator {
	var list []string
	for i, to := range nodes {
		list = append(list, string(rune('a'+i)))
		n.set(to, list[i])
	}
	l := n.locator(list...)
	l.resolver.lookup = nil // each attempt then dials once
	return l
}

func TestTheSearchForTheLeaderIsShort(t *testing.T) {
	frozen, lost := node{behavior: silent}, node{behavior: unreachable}
	for name, test := range map[string]struct {
		nodes        []node
		want, dialed string
		took         time.Duration
	}{
		"the leader is first":       {[]node{plainLeader, plainFollower, plainFollower}, "a", "a", 0},
		"the leader is second":      {[]node{plainFollower, plainLeader, plainFollower}, "b", "a b", 0},
		"the leader is last":        {[]node{plainFollower, plainFollower, plainLeader}, "c", "a b c", 0},
		"a frozen node is between":  {[]node{plainFollower, frozen, plainLeader}, "c", "a b c", nextCandidateAfter},
		"the first is frozen":       {[]node{frozen, plainFollower}, "b", "a b a", NextAddressAfter + leaderSearchTime},
		"there is one address":      {[]node{plainFollower}, "a", "a", 0},
		"the leader is not listed":  {[]node{plainFollower, plainFollower}, "a", "a b", 0},
		"the leader is unreachable": {[]node{plainFollower, {}, lost}, "a", "a b c", leaderSearchTime},
	} {
		simulate(t, func(t *testing.T, n *network) {
			l := n.listOf(test.nodes...)
			at, took := n.open(l)
			if l.Watch(t.Context()) {
				t.Errorf("%s: Watch has moved", name)
			}
			dialed := n.takeDials()
			if at != test.want || took != test.took || !slices.Equal(dialed, strings.Fields(test.dialed)) {
				t.Errorf("%s: at %s after %v and dials of %v", name, at, took, dialed)
			}
		})
	}
}

func withGreetTime(to node, d time.Duration) node {
	to.greetTime = d
	return to
}

// A leader answers slowly while all clients reconnect, and so do the connections that are relayed to it.
func TestTheSearchWaitsLongerInASlowCluster(t *testing.T) {
	const relayedTakes = 200 * time.Millisecond
	for name, test := range map[string]struct {
		leader node
		want   string
		search time.Duration
	}{
		"a slow leader":         {withGreetTime(plainLeader, time.Second), "b", time.Second},
		"a frozen node":         {node{behavior: silent}, "a", slowLeaderFactor * relayedTakes},
		"an unreachable leader": {node{behavior: unreachable}, "a", leaderSearchTime},
	} {
		simulate(t, func(t *testing.T, n *network) {
			at, took := n.open(n.listOf(withGreetTime(plainFollower, relayedTakes), test.leader))
			if search := took - relayedTakes; at != test.want || search != test.search {
				t.Errorf("%s: at %s after a search of %v", name, at, search)
			}
		})
	}
}

func TestTheSearchForTheLeaderLeavesTimeForTheLogin(t *testing.T) {
	simulate(t, func(t *testing.T, n *network) {
		ctx, cancel := context.WithTimeout(t.Context(), leaderSearchTime/2)
		defer cancel()
		if _, err := n.listOf(plainFollower, node{behavior: unreachable}).Open(ctx); err != nil || ctx.Err() != nil {
			t.Errorf("got %v, and the context has ended with %v", err, ctx.Err())
		}
	})
}
