package replica

import (
	"strings"
	"testing"
	"time"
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
		{"is sick", func(s *story, next *node) { next.stalled.Store(true); s.fill(10) }, 4 * time.Second},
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
