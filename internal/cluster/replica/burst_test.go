package replica

import (
	"errors"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestABurstIsRefusedDuringAnUpgrade(t *testing.T) {
	t.Parallel()
	tell(t, inUpgrade, func(t *testing.T, s *story) {
		s.leadWith(s.nodes[0])
		for _, rules := range []client.GroupOptions{{MaxRate: 9, Burst: 2}, {MaxKeyRate: 9, KeyBurst: 2}} {
			refusal, _ := errors.AsType[*client.StatusError](s.UpdateGroupWith(s.ctx, "g", rules))
			if refusal == nil || refusal.Status != client.StatusUnsupported {
				t.Errorf("a burst in the old format: %v", refusal)
			}
		}
		must(t, s.UpdateGroupWith(s.ctx, "g", client.GroupOptions{MaxRate: 9, Burst: 1}))
		s.wantFormat(previousFormat)
	})
}

func TestTheRateOfABurstHoldsThroughAFailOver(t *testing.T) {
	t.Parallel()
	const quota, jitter = 4, 500 * time.Millisecond
	tell(t, nil, func(t *testing.T, s *story) {
		must(t, s.UpdateGroupWith(s.ctx, "g", client.GroupOptions{
			MaxKeyRate: quota, KeyRatePer: time.Minute, KeyBurst: quota, SessionTimeout: time.Minute,
		}))
		for range quota + 1 {
			_, err := s.producer.SendBatch(s.ctx, topic, []*client.Message{{OrderKey: "a"}})
			must(t, err)
		}
		session := s.register(s.Client)
		pop := func() []*client.Delivery {
			batch, err := session.Pop(s.ctx, client.PopOptions{Topic: topic, Max: 10, Await: time.Second})
			must(t, err)
			return batch.Deliveries
		}
		burst, began := pop(), time.Now()
		if len(burst) != quota {
			t.Fatalf("%d jobs have started at once, want %d", len(burst), quota)
		}
		s.ack(session, burst)
		leader := s.awaitLeader()
		leader.kill()
		s.awaitSuccessor(leader)
		for len(pop()) == 0 {
			if time.Since(began) > 2*time.Minute {
				t.Fatal("the last job has not started")
			}
		}
		if took := time.Since(began); took < time.Minute-jitter {
			t.Errorf("%d jobs have started in %v", quota+1, took)
		}
	})
}
