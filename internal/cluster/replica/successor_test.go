package replica

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/storage/retention"
)

// wantServedBy checks that a node soon leads, and delivers a job whose body it must read from its disk.
func (s *story) wantServedBy(x *node, body string) {
	s.t.Helper()
	s.eventually(x.name+" leads", 3*time.Second, func() bool { return s.leader() == x })
	if got := bodies(s.pop(s.register(s.Client))); got != body {
		s.t.Errorf("the group got %q, want %q", got, body)
	}
}

func TestLeadPassesToTheHealthyFollower(t *testing.T) {
	t.Parallel()
	keepingFinished := func(c *cluster) { // the leader would otherwise make room on its full disk
		c.options.Watermark, c.options.Retention.Age = 90, retention.DefaultAge
	}
	for name, end := range map[string]func(s *story, healthy *node){
		"at a shutdown": func(s *story, _ *node) { s.first.shutDown() },
		"on request":    func(s *story, _ *node) { s.first.handOver() },
		"after a kill":  func(s *story, _ *node) { s.first.kill() },
		"after a kill, if only the sick one has the last entry": func(s *story, healthy *node) {
			s.net.cutOneWay(s.first, healthy)
			must(s.t, s.CreateTopicWith(s.ctx, "later", client.TopicOptions{Queues: 1}))
			s.first.kill()
		},
		"from a full disk": func(s *story, _ *node) { s.first.fillUp(); s.awaitSuccessor(s.first) },
	} {
		for i := range 2 {
			t.Run(name, func(t *testing.T) {
				tell(t, keepingFinished, func(t *testing.T, s *story) {
					s.send("job")
					s.fill(300)
					sick, healthy := s.others(s.first)[i], s.others(s.first)[1-i]
					sick.readsHang.Store(true)
					time.Sleep(4 * time.Second)
					end(s, healthy)
					s.wantServedBy(healthy, "job")
					if terms := s.terms.Load(); terms != 2 {
						t.Errorf("%d nodes have taken over", terms)
					}
					s.first.disk.SetSpace(1 << 30)
				})
			})
		}
	}
}

func TestTransferToASickNodeIsRefused(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		sick := s.others(s.first)[0]
		sick.readsHang.Store(true)
		time.Sleep(4 * time.Second)
		if err := s.first.replica.Transfer(s.ctx, sick.name); err == nil || !strings.Contains(err.Error(), "log hangs") {
			t.Errorf("the transfer has the result %v", err)
		}
	})
}

// A leader that has given way cannot follow until its flush returns, so the others must be a majority that can serve.
func TestLeaderWithASlowFlushDoesNotPassTheLeadToSickNodes(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		for _, x := range s.others(s.first) {
			x.readsHang.Store(true)
		}
		time.Sleep(4 * time.Second)
		s.first.stalled.Store(true)
		time.AfterFunc(3500*time.Millisecond, func() { s.first.stalled.Store(false) })
		s.send("job")
		s.wantServedBy(s.first, "job")
	})
}
