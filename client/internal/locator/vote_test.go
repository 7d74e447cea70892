package locator

import (
	"strings"
	"testing"
	"time"
)

func TestAVoteWaitsOnlyForAnswersThatCanChangeIt(t *testing.T) {
	frozen, lost := node{behavior: silent}, node{behavior: unreachable}
	for name, test := range map[string]struct {
		nodes []node
		took  time.Duration
	}{
		"all nodes answer":               {[]node{leader, follower, answers(Leader, "red")}, 0},
		"a majority answers":             {[]node{leader, follower, frozen}, nextCandidateAfter},
		"most addresses are unreachable": {[]node{leader, lost, lost}, leaderSearchTime},
		"most addresses stay silent":     {[]node{leader, frozen, frozen}, electionTime},
	} {
		simulate(t, func(t *testing.T, n *network) {
			if at, took := n.open(n.listOf(test.nodes...)); at != "a" || took != test.took {
				t.Errorf("%s: at %s after %v", name, at, took)
			}
		})
	}
}

func TestTheOtherAddressFamilyOfANameIsNotAskedForAVote(t *testing.T) {
	simulate(t, func(t *testing.T, n *network) {
		n.name("mq", "a", "a6")
		n.set(leader, "a")
		n.set(node{behavior: unreachable}, "a6")
		if _, took := n.open(n.locator("mq")); took != 0 {
			t.Errorf("took %v", took)
		}
	})
}

func TestAClientReturnsToAClusterThatAnswersMoreSlowlyThanTheMajority(t *testing.T) {
	simulate(t, func(t *testing.T, n *network) {
		n.keepConnected(n.listOf(leader, follower, follower))
		n.nodeAfter(time.Second)
		n.set(node{behavior: stopped}, "c")
		n.set(answers(Leader, "green"), "a", "b")
		n.nodeAfter(2 * leaveAfter)
		n.set(withGreetTime(leader, time.Second), "c")
		if at, _ := n.nodeAfter(2 * maxRecheck); at != "c" || strings.Count(n.log.String(), "moving to") != 2 {
			t.Errorf("at %q; the log has:\n%s", at, &n.log)
		}
	})
}
