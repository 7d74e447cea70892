package locator

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

var failures = []behavior{stopped, unreachable, silent, closing}

func TestANameFindsTheLeaderAsFastAsAList(t *testing.T) {
	for _, how := range failures {
		simulate(t, func(t *testing.T, n *network) {
			n.name("mq", "a", "b", "c")
			n.set(node{behavior: how}, "a")
			n.set(follower, "b")
			n.set(leader, "c")
			named, byName := n.open(n.locator("mq"))
			listed, byList := n.open(n.locator("a", "b", "c"))
			if named != "c" || listed != "c" || byName != byList || byList > 2*NextAddressAfter {
				t.Errorf("a is %s: the name leads to %s in %v, the list to %s in %v", how, named, byName, listed, byList)
			}
		})
	}
}

func TestTheErrorNamesEachAddressUnlessABrokerHasRefused(t *testing.T) {
	simulate(t, func(t *testing.T, n *network) {
		l := n.locator("a", "b")
		n.set(node{behavior: silent}, "b")
		_, err := l.Open(t.Context())
		if text := err.Error(); !strings.Contains(text, "192.0.2.1:1") || !strings.Contains(text, "192.0.2.2:1") ||
			!errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v", err)
		}
		n.set(node{behavior: rejecting}, "b")
		if _, err := l.Open(t.Context()); !errors.Is(err, errRejected) || strings.Contains(err.Error(), "192.0.2.1:1") {
			t.Errorf("got %v, want only the broker's refusal", err)
		}
	})
}

func TestADeadNodeBehindALoadBalancerDoesNotBlockTheClient(t *testing.T) {
	for name, test := range map[string]struct {
		how    behavior
		dials  int
		within time.Duration
	}{
		"its machine is lost":      {unreachable, 6, 500 * time.Millisecond},
		"it is picked for seconds": {unreachable, 13, 3 * time.Second},
		"it is frozen":             {silent, 3, 6 * time.Second},
	} {
		simulate(t, func(t *testing.T, n *network) {
			n.set(leader, "a")
			l := n.locator("a")
			n.open(l)
			n.detour("a", test.dials, test.how)
			if _, took := n.open(l); took > test.within {
				t.Errorf("%s: took %v", name, took)
			}
		})
	}
}

func TestTheFirstDialIsRepeatedWhileItHangs(t *testing.T) {
	simulate(t, func(t *testing.T, n *network) {
		n.set(leader, "a")
		n.detour("a", 3, unreachable)
		if _, took := n.open(n.locator("a")); took != 3*NextAddressAfter {
			t.Errorf("took %v", took)
		}
	})
}

func withDialTime(to node, d time.Duration) node {
	to.dialTime = d
	return to
}

func TestASlowNetworkStillConnectsWithOneConnection(t *testing.T) {
	simulate(t, func(t *testing.T, n *network) {
		const roundTrip = 3 * time.Second
		n.set(withDialTime(single, roundTrip), "a")
		if _, took := n.open(n.locator("a")); took != roundTrip {
			t.Errorf("took %v", took)
		}
	})
}

func TestALongRoundTripIsNotTakenForAHangingDial(t *testing.T) {
	simulate(t, func(t *testing.T, n *network) {
		n.set(withDialTime(single, 600*time.Millisecond), "a")
		l := n.locator("a")
		for _, maxDials := range []int{3, 1} {
			n.open(l)
			if dials := len(n.takeDials()); dials > maxDials {
				t.Errorf("took %d dials, want at most %d", dials, maxDials)
			}
		}
	})
}

func TestAClientThatIsShortOfCPUTimeAbandonsNoAttempt(t *testing.T) {
	const turn = time.Second // how long a goroutine waits for the CPU
	for name, test := range map[string]struct {
		node        node
		frozenDials int
	}{
		"a single broker":                 {single, 0},
		"a frozen node behind a balancer": {leader, 1},
	} {
		simulate(t, func(t *testing.T, n *network) {
			n.set(test.node, "a")
			l := n.locator("a")
			n.open(l)
			n.takeDials()
			l.redialer.yield = func() { time.Sleep(turn) }
			n.detour("a", test.frozenDials, silent)
			n.set(withDialTime(test.node, 3*turn), "a")
			if _, took := n.open(l); took > 6*turn || len(n.dialed) != test.frozenDials+1 {
				t.Errorf("%s: took %v and %d dials", name, took, len(n.dialed))
			}
		})
	}
}

func TestAClientHoldsTwoConnectionsDuringAnElection(t *testing.T) {
	for _, nodes := range [][]string{{"a"}, {"a", "b", "c"}} {
		simulate(t, func(t *testing.T, n *network) {
			var lookups atomic.Int32
			n.nameFunc("mq", func(context.Context) ([]string, error) { // each lookup returns the next node
				return []string{nodes[int(lookups.Add(1))%len(nodes)]}, nil
			})
			n.set(leader, nodes...)
			n.keepConnected(n.locator("mq"))
			n.nodeAfter(time.Second)
			n.takeDials()
			n.set(node{behavior: silent}, nodes...)
			n.nodeAfter(2 * time.Second)
			if dialed := n.takeDials(); len(dialed) != 2 {
				t.Errorf("has dialed %v in 2 s", dialed)
			}
			for range 30 {
				n.nodeAfter(time.Second)
				if open := n.countSockets(); open > 2 {
					t.Fatalf("%d connections are open", open)
				}
			}
		})
	}
}

func TestHangingDialsAreBounded(t *testing.T) {
	simulate(t, func(t *testing.T, n *network) {
		n.set(leader, "a")
		n.keepConnected(n.locator("a"))
		n.nodeAfter(time.Second)
		n.set(node{behavior: unreachable}, "a")
		most := 0
		for range time.Minute / quickDialAfter {
			n.nodeAfter(quickDialAfter)
			n.mu.Lock()
			most = max(most, n.dialing)
			n.mu.Unlock()
		}
		if most < quickDials || most > quickDials+4 {
			t.Errorf("%d dials were open at once", most)
		}
	})
}

func TestANameIsLookedUpAgainWhileItsAddressHangs(t *testing.T) {
	for _, broker := range []node{single, leader} {
		simulate(t, func(t *testing.T, n *network) {
			n.name("mq", "a")
			n.set(broker, "a")
			n.keepConnected(n.locator("mq"))
			n.nodeAfter(time.Second)
			n.set(node{behavior: unreachable}, "a")
			n.nodeAfter(time.Second)
			n.name("mq", "b") // the new pod has its address before it listens
			n.nodeAfter(time.Second)
			n.set(broker, "b")
			if at, err := n.nodeAfter(1500 * time.Millisecond); at != "b" {
				t.Errorf("at %q: %v", at, err)
			}
		})
	}
}

func TestASlowNameDoesNotHoldUpTheOthers(t *testing.T) {
	simulate(t, func(t *testing.T, n *network) {
		n.name("mq", "a")
		n.nameFunc("slow", func(ctx context.Context) ([]string, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		n.set(leader, "a", "b")
		l := n.locator("mq", "slow")
		n.open(l)
		n.name("mq", "b")
		if at, took := n.open(l); at != "b" || took != NextAddressAfter {
			t.Errorf("at %s after %v", at, took)
		}
	})
}

func TestANameInAListKeepsTheResultOfASlowLookup(t *testing.T) {
	simulate(t, func(t *testing.T, n *network) {
		n.nameFunc("mq", func(ctx context.Context) ([]string, error) {
			pause(ctx, time.Second)
			return []string{"b"}, nil
		})
		n.set(leader, "a", "b")
		l := n.locator("a", "mq")
		n.open(l)
		time.Sleep(time.Minute)
		n.nameFunc("mq", func(context.Context) ([]string, error) { return nil, errors.New("DNS fails") })
		n.set(answers(Leader, "red"), "a")
		if at, _ := n.open(l); at != "b" {
			t.Errorf("at %s", at)
		}
	})
}

// The broker is at b. Its sessions outlast an outage only while that address refuses connections.
func TestOnlyItsOwnAddressProvesThatASingleBrokerIsDown(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the simulated refusal is that of Unix")
	}
	for name, test := range map[string]struct {
		other, own behavior
		resolved   []string
		isDown     bool
	}{
		"both addresses refuse":            {stopped, stopped, []string{"a", "b"}, true},
		"the other address is unreachable": {unreachable, stopped, []string{"a", "b"}, true},
		"only the other address refuses":   {stopped, unreachable, []string{"a", "b"}, false},
		"the broker is frozen":             {stopped, silent, []string{"a", "b"}, false},
		"its former address refuses":       {stopped, stopped, []string{"a"}, true},
		"it listens on its former address": {stopped, silent, []string{"a"}, false},
	} {
		simulate(t, func(t *testing.T, n *network) {
			n.name("mq", "a", "b")
			n.set(node{behavior: test.other}, "a")
			n.set(single, "b")
			l := n.locator("mq")
			n.open(l)
			n.set(node{behavior: test.own}, "b")
			n.name("mq", test.resolved...)
			began := time.Now()
			_, err := l.Open(t.Context())
			if took := time.Since(began); IsConnectionRefused(err) != test.isDown || test.isDown && took > time.Second {
				t.Errorf("%s: got %v after %v", name, err, took)
			}
		})
	}
}
