package replica

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestTransferWaitsForAFollowerThatNeedsSeveralAttempts(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		next := s.others(s.first)[0]
		next.stalled.Store(true)
		s.send("job")
		time.AfterFunc(1500*time.Millisecond, func() { next.stalled.Store(false) })
		must(t, s.first.replica.Transfer(s.ctx, next.name))
		s.wantServedBy(next, "job")
	})
}

func TestFailedTransferIsReported(t *testing.T) {
	t.Parallel()
	for _, x := range []struct {
		reason string
		hinder func(s *story, next *node)
		within time.Duration
	}{
		{"is too far behind", func(s *story, next *node) { next.stalled.Store(true); s.fill(100) }, time.Second},
		{"is sick", func(s *story, next *node) { next.stalled.Store(true); s.send("early") }, 4 * time.Second},
		{"is unreachable", func(s *story, next *node) { s.net.isolate(next) }, 1500 * time.Millisecond},
		{"has not caught up within 5s", func(s *story, next *node) { s.net.loseEntries(next); s.send("early") }, 6 * time.Second},
	} {
		t.Run(x.reason, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				next := s.others(s.first)[0]
				x.hinder(s, next)
				began := time.Now()
				err := s.first.replica.Transfer(s.ctx, next.name)
				if took := time.Since(began); err == nil || !IsRefusal(err) || !strings.Contains(err.Error(), x.reason) || took > x.within {
					t.Errorf("after %v, the transfer has the result %v", took, err)
				}
				s.send("job")
				if s.leader() != s.first {
					t.Error("the leader has changed")
				}
				next.stalled.Store(false)
				s.net.heal()
			})
		})
	}
}

func TestTransferToANodeWhoseDiskHasJustHungPausesCommitsBriefly(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.send("early")
		time.Sleep(time.Second)
		next, began := s.others(s.first)[0], time.Now()
		next.votesHang.Store(true)
		defer next.votesHang.Store(false)
		err := s.first.replica.Transfer(s.ctx, next.name)
		s.send("job")
		const twoAttempts = 2 * electionTicks * tickEvery
		if took := time.Since(began); !IsRefusal(err) || took > twoAttempts+tickEvery {
			t.Errorf("commits paused for %v, and the transfer has the result %v", took, err)
		}
	})
}

// sendInBackground starts a send of a message whose outcome does not matter.
func (s *story) sendInBackground(bytes int) {
	go func() {
		ctx, cancel := context.WithTimeout(s.ctx, 30*time.Second)
		defer cancel()
		_, _ = s.producer.Send(ctx, &client.Message{Topic: topic, Body: make([]byte, bytes)})
	}()
}

// beginImport leaves the followers receiving an entry that needs the given number of seconds more.
func (s *story) beginImport(seconds int) {
	const bytesPerSecond = 1000
	s.net.throttle(bytesPerSecond, 0)
	s.sendInBackground((seconds + 1) * bytesPerSecond)
	time.Sleep(time.Second)
}

func TestTransferWithSlowFlushesNeedsOneElection(t *testing.T) {
	t.Parallel()
	for _, flush := range []time.Duration{300 * time.Millisecond, 600 * time.Millisecond, 990 * time.Millisecond} {
		t.Run(flush.String(), func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				for _, x := range s.nodes {
					x.leastFlush.Store(int64(flush))
				}
				s.send("slow")
				time.Sleep(2 * flush) // until the slower follower has flushed it too
				next, term, began := s.others(s.first)[0], s.first.replica.Status().Term, time.Now()
				time.AfterFunc(100*time.Millisecond, func() { s.sendInBackground(1) }) // it must not make the log grow
				must(t, s.first.replica.Transfer(s.ctx, next.name))
				leader := s.awaitSuccessor(s.first)
				if took, elections := time.Since(began), leader.replica.Status().Term-term; leader != next || elections != 1 || took > 7*flush {
					t.Errorf("node %s leads after %v and %d elections, want node %s", leader.name, took, elections, next.name)
				}
			})
		})
	}
}

func TestShutdownDuringAnImportPassesTheLeadOn(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.beginImport(3)
		s.first.shutDown()
		s.net.heal()
		const beforeAnyElectionTimeout = electionTicks * tickEvery / 2
		s.eventually("another node leads", beforeAnyElectionTimeout, func() bool { return s.leader() != nil })
	})
}

func TestShutdownDoesNotWaitForAHopelessTransfer(t *testing.T) {
	t.Parallel()
	const oneAttempt, closing = electionTicks * tickEvery, 100 * time.Millisecond
	eachFollower := func(hinder func(*node)) func(*story) {
		return func(s *story) {
			for _, x := range s.others(s.first) {
				hinder(x)
			}
			s.sendInBackground(1)
			time.Sleep(tickEvery)
		}
	}
	for name, x := range map[string]struct {
		hinder func(*story)
		within time.Duration
	}{
		"dead followers":             {eachFollower((*node).kill), oneAttempt},
		"stalled disks":              {eachFollower(func(x *node) { x.stalled.Store(true) }), oneAttempt},
		"slow flushes":               {eachFollower(func(x *node) { x.leastFlush.Store(int64(400 * time.Millisecond)) }), oneAttempt},
		"followers die in an import": {func(s *story) { s.beginImport(20); eachFollower((*node).kill)(s) }, oneAttempt + lastMessageTime},
		"a long entry":               {func(s *story) { s.beginImport(20) }, maxTransferTime + lastMessageTime},
	} {
		t.Run(name, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				x.hinder(s)
				began := time.Now()
				s.first.shutDown()
				if took := time.Since(began); took > x.within+closing {
					t.Errorf("the shutdown took %v, want at most %v", took, x.within+closing)
				}
			})
		})
	}
}
