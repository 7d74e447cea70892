package replica

import (
	"context"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// forgetIndexes restarts each node, so that its pops must read the index from the disk, and waits until all are healthy.
func (s *story) forgetIndexes() (leader *node) {
	s.sendBacklog()
	for _, x := range s.nodes {
		x.shutDown()
		x.start()
		s.eventually("the node has caught up", time.Minute, s.isWhole)
	}
	time.Sleep(2 * healthyAfter)
	return s.awaitLeader()
}

// tryPop pops for at most a second.
func (s *story) tryPop(session *client.Session) (jobs int) {
	ctx, cancel := context.WithTimeout(s.ctx, time.Second)
	defer cancel()
	batch, err := session.Pop(ctx, client.PopOptions{Topic: topic, Max: 1, Await: time.Second})
	if err != nil {
		return 0
	}
	return len(batch.Deliveries)
}

func TestBriefFailureOfReadsMovesNoLead(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.sendBacklog()
		session := s.register(s.Client)
		time.Sleep(healthyAfter)
		s.first.readsFail.Store(true)
		time.AfterFunc(600*time.Millisecond, func() { s.first.readsFail.Store(false) })
		s.tryPop(session)
		for range 15 {
			if time.Sleep(time.Second); s.terms.Load() != 1 || !s.isWhole() {
				t.Fatalf("the cluster has had %d leaders, or a node is not ready", s.terms.Load())
			}
		}
	})
}

func TestNodeThatWorksAgainSoonReplacesItsSuccessor(t *testing.T) {
	t.Parallel()
	for name, sicken := range map[string]func(*story, *node) (cure func()){
		"after failed reads": func(s *story, x *node) func() {
			session := s.register(s.Client)
			x.indexFails.Store(true)
			s.tryPop(session)
			return x.wake
		},
		"after lost frames": func(s *story, x *node) func() {
			x.losesLargeFrames.Store(true)
			go func() { _, _ = s.producer.Send(s.ctx, &client.Message{Topic: topic, Body: make([]byte, 2<<10)}) }()
			return x.wake
		},
	} {
		t.Run(name, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				first := s.forgetIndexes()
				cure := sicken(s, first)
				s.awaitSuccessor(first)
				time.Sleep(2 * time.Second)
				cure()
				for _, x := range s.others(first) {
					x.readsHang.Store(true)
				}
				// The successor cannot follow while its reads hang, so the third node must still store entries.
				s.eventually("the first node leads again", 10*time.Second, func() bool { return s.leader() == first })
				if s.tryPop(s.register(s.Client)) == 0 {
					t.Error("it delivers nothing")
				}
			})
		})
	}
}

// No retry can find this fault, so the nodes must learn from their relapses.
func TestLeadComesToRestIfEachNodeFailsOnlyAsTheLeader(t *testing.T) {
	t.Parallel()
	tell(t, func(c *cluster) { c.options.Internal.Verify = false }, func(t *testing.T, s *story) {
		s.forgetIndexes()
		changesIn := func(length time.Duration) int64 {
			before := s.terms.Load()
			for began := time.Now(); time.Since(began) < length; time.Sleep(100 * time.Millisecond) {
				for _, x := range s.nodes {
					x.readsHang.Store(x == s.leader())
				}
			}
			return s.terms.Load() - before
		}
		if first, later := changesIn(100*time.Second), changesIn(100*time.Second); first > 8 || later > 0 {
			t.Errorf("the lead has moved %d times, and then %d times more", first, later)
		}
	})
}
