package classic

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestOnlyACommitWithinTheBatchAcks(t *testing.T) {
	const first = 100
	for commit, want := range map[int64]int{-1: 0, first - 1: 0, first: 0, first + 1: 1, first + 2: 2, first + 3: 0} {
		var s queueSet
		s.fill(&s.queues[0], first, []*client.Delivery{{}, {}}, time.Now())
		s.noteCommit(&s.queues[1], first+2, time.Now())
		for range 2 {
			s.noteCommit(&s.queues[0], commit, time.Now())
		}
		if len(s.acks) != want {
			t.Errorf("the commit %d acks %d jobs, want %d", commit, len(s.acks), want)
		}
	}
}

func TestOverdueBatchIsReportedOnce(t *testing.T) {
	var s queueSet
	now := time.Now()
	s.fill(&s.queues[0], 100, []*client.Delivery{nil, {}, {}}, now)
	for i, want := range []int{0, 1, 0} {
		if got := s.newlyOverdue(now.Add(time.Duration(i) * overdueAge)); len(got) != want {
			t.Errorf("call %d reports %d jobs, want %d", i, len(got), want)
		}
	}
}
