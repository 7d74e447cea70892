package replica

import (
	"slices"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
)

// The demand of a rate grows with the lease clock, which a follower knows only from the leader's records.
func TestAllNodesReportTheDemandOfARate(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.wantEqualNodes()
		jobs := slices.Repeat([]*client.Message{{OrderKey: "a"}}, 100)
		groups := map[string]client.GroupOptions{"rate": {MaxRate: 1}, "key-rate": {MaxKeyRate: 1}}
		for name, rules := range groups {
			rules.Invisible, rules.SessionTimeout = time.Hour, time.Minute
			s.createJobs(name, client.TopicOptions{}, rules, jobs...)
		}
		// Between two records, a follower's clock lags by less than a second, which is at most one start of these rates.
		wantDemand := func(when string, least, lag uint64) {
			for name := range groups {
				shown := s.awaitLeader().demandOf(name)
				if shown < least {
					t.Errorf("%s, the demand of %s is %d, want at least %d", when, name, shown, least)
				}
				for _, x := range s.nodes {
					if got := x.demandOf(name); got > shown || got+lag < shown {
						t.Errorf("%s, node %s has the demand %d for %s, and the leader has %d", when, x.name, got, name, shown)
					}
				}
			}
		}
		s.wantEqualNodes()
		wantDemand("without workers", 1, 0)
		for name := range groups {
			s.takeJob(name)
		}
		time.Sleep(10500 * time.Millisecond)
		wantDemand("after a job has run for 10 s", 11, 1)

		// After a grant to any group, the next start of the key delays nothing. A snapshot must still keep it.
		s.createJobs("other", client.TopicOptions{}, client.GroupOptions{Ordered: true}, jobs[0])
		s.takeJob("other")
		s.wantEqualNodes()
		follower := s.others(s.awaitLeader())[0]
		_, err := follower.currentEngine().Snapshot()
		must(t, err)
		follower.kill()
		s.heal()
		s.wantEqualNodes()
		wantDemand("after the restart of a follower from a snapshot", 11, 1)
		time.Sleep(2 * time.Second)
		s.awaitLeader().handOver()
		time.Sleep(2 * time.Second)
		wantDemand("under another leader", 14, 1)
	})
}

// demandOf returns the demand that a node exports as its metric.
func (x *node) demandOf(group string) (handlers uint64) {
	x.currentEngine().EachGroup([]string{group}, func(f *broker.GroupFigures) bool {
		handlers = f.Demand
		return true
	})
	return handlers
}

func (x *node) currentEngine() (e *broker.Engine) {
	x.locked(func() { e = x.engine })
	return e
}
