package replica

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
)

const eightDays = 8 * 24 * time.Hour

// steppedClock is a machine's clock that a test can set while the node runs.
type steppedClock struct {
	broker.Clock
	step *atomic.Int64
}

func (c steppedClock) Wall() time.Time { return c.Clock.Wall().Add(time.Duration(c.step.Load())) }

// sendDelayed sends one message with a delay and one with a calendar time, which are due at the same time.
func (s *story) sendDelayed(delay time.Duration) {
	_, err := s.producer.SendBatch(s.ctx, topic, []*client.Message{
		{Body: []byte("due"), Delay: delay}, {Body: []byte("due"), DeliverAt: time.Now().Add(delay)},
	})
	must(s.t, err)
}

// electAfterReboot has a follower boot with a wrong clock while the leader is down, and win the election.
func (s *story) electAfterReboot(skew time.Duration) {
	wrong, other := s.others(s.first)[0], s.others(s.first)[1]
	other.kill()
	must(s.t, s.CreateTopicWith(s.ctx, "later", client.TopicOptions{Queues: 1})) // only the wrong node has this entry, so only it can win
	s.losePower(s.first, wrong)
	wrong.skew = skew
	wrong.start()
	other.start()
	if leader := s.awaitLeader(); leader != wrong {
		s.t.Fatalf("node %s leads", leader.name)
	}
}

func TestLeaderThatBootsWithAWrongClockMovesNoTime(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		payment := client.Message{Topic: topic, Body: []byte("payment"), UniqueKey: "order-1"}
		_, err := s.producer.Send(s.ctx, new(payment))
		must(t, err)
		s.sendDelayed(time.Minute)
		due := time.Now().Add(time.Minute)
		s.electAfterReboot(eightDays)
		_, err = s.producer.Send(s.ctx, new(payment))
		must(t, err)
		time.Sleep(time.Until(due) - time.Second)
		s.wantStored("payment")
		time.Sleep(4 * time.Second)
		s.wantStored("payment", "due", "due")
	})
}

func TestDowntimeCountsIfTheVotersAgreeOnIt(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		s.sendDelayed(24 * time.Hour)
		s.losePower(s.nodes...)
		for _, x := range s.nodes {
			x.skew = eightDays
		}
		s.heal()
		s.awaitLeader()
		time.Sleep(2 * time.Second)
		s.wantStored("due", "due")
	})
}

func TestOneClockThatIsSetChangesNoDueTime(t *testing.T) {
	steps := map[*node]*atomic.Int64{}
	tell(t, func(c *cluster) {
		for _, x := range c.nodes {
			step := new(atomic.Int64)
			steps[x], x.adjust = step, func(o *broker.Options) { o.Clock = steppedClock{o.Clock, step} }
		}
	}, func(t *testing.T, s *story) {
		s.sendDelayed(30 * time.Second)
		due := time.Now().Add(30 * time.Second)
		steps[s.first].Store(int64(eightDays))
		time.Sleep(5 * time.Second)
		steps[s.first].Store(0)

		// The follower that remains is behind, but the lost leader has reported the right time.
		behind, right := s.others(s.first)[0], s.others(s.first)[1]
		steps[behind].Store(int64(-eightDays))
		s.leadWith(right)
		s.first.kill()
		time.Sleep(time.Until(due) - time.Second)
		s.wantStored()
		time.Sleep(3 * time.Second)
		s.wantStored("due", "due")
	})
}

// The step of a clock that is corrected at boot looks like downtime to its own node.
func TestClockThatIsCorrectedAtBootMovesNoTime(t *testing.T) {
	t.Parallel()
	const behind = -48 * time.Hour
	for name, noEstimates := range map[string]bool{"with estimates of the delay clock": false, "without them": true} {
		t.Run(name, func(t *testing.T) {
			tell(t, nil, func(t *testing.T, s *story) {
				if noEstimates {
					s.net.rewriteReports(func(r *report) { r.ClockMs = 0 })
				}
				wrong := s.others(s.first)[0]
				s.losePower(wrong)
				wrong.skew = behind
				wrong.start()
				s.wantEqualNodes()
				payment := client.Message{Topic: topic, Body: []byte("payment"), UniqueKey: "order-1"}
				_, err := s.producer.Send(s.ctx, new(payment))
				must(t, err)
				s.sendDelayed(30 * time.Second)
				due := time.Now().Add(30 * time.Second)
				s.electAfterReboot(0)
				_, err = s.producer.Send(s.ctx, new(payment))
				must(t, err)
				time.Sleep(time.Until(due) - time.Second)
				s.wantStored("payment")
				time.Sleep(4 * time.Second)
				s.wantStored("payment", "due", "due")
			})
		})
	}
}

// The delay clock begins with the wall clock of the first leader, so it is behind if the founders' clocks are.
func TestClockThatIsCorrectedLastMovesNoTime(t *testing.T) {
	tell(t, func(c *cluster) {
		for _, x := range c.nodes {
			x.skew = -48 * time.Hour
		}
	}, func(t *testing.T, s *story) {
		leader := s.first
		for _, x := range []*node{s.others(leader)[1], leader} {
			x.shutDown()
			x.skew = 0
			x.start()
			s.wantEqualNodes()
		}
		s.leadWith(leader)
		_, err := s.producer.Send(s.ctx, &client.Message{Topic: topic, Body: []byte("due"), Delay: 24 * time.Hour})
		must(t, err)
		s.electAfterReboot(0)
		time.Sleep(5 * time.Second)
		s.wantStored()
	})
}
