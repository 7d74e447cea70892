package replica

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

func TestRatesPerMinuteHoldThroughFailOvers(t *testing.T) {
	t.Parallel()
	const (
		quota  = 20
		jobs   = quota + 1
		jitter = 500 * time.Millisecond // between a start on the leader and its arrival here
	)
	tenants := testsize.Choose(20, 250, 1000)
	tell(t, nil, func(t *testing.T, s *story) {
		must(t, s.UpdateGroupWith(s.ctx, "g", client.GroupOptions{MaxKeyRate: quota, KeyRatePer: time.Minute, SessionTimeout: time.Minute}))
		var round []*client.Message
		for i := range tenants {
			round = append(round, &client.Message{OrderKey: fmt.Sprint(i)})
		}
		for range jobs {
			_, err := s.producer.SendBatch(s.ctx, topic, round)
			must(t, err)
		}
		session := s.register(s.Client)
		starts := map[string][]time.Time{}
		began, outages := time.Now(), time.Duration(0)
		for started := 0; started < tenants*jobs; {
			if took := time.Since(began) - outages; took > time.Minute+5*time.Second {
				t.Fatalf("only %d of %d jobs have started in %v with a leader", started, tenants*jobs, took)
			}
			batch, err := session.Pop(s.ctx, client.PopOptions{Topic: topic, Max: 250, Await: time.Second})
			must(t, err)
			if len(batch.Deliveries) == 0 {
				continue
			}
			for _, d := range batch.Deliveries {
				starts[d.OrderKey()] = append(starts[d.OrderKey()], time.Now())
			}
			s.ack(session, batch.Deliveries)
			started += len(batch.Deliveries)
			switch leader, at := s.awaitLeader(), time.Now(); started {
			case 5 * tenants:
				leader.handOver()
				s.awaitSuccessor(leader)
				outages += time.Since(at)
			case 10 * tenants:
				leader.kill()
				s.awaitSuccessor(leader)
				outages += time.Since(at)
			}
		}
		if outages == 0 {
			t.Error("the leader has not changed")
		}
		for tenant, at := range starts {
			for i := 1; i < len(at); i++ {
				if gap := at[i].Sub(at[i-1]); gap < time.Minute/quota-jitter {
					t.Fatalf("start %d of tenant %s follows the previous one after %v", i, tenant, gap)
				}
			}
			if took := at[quota].Sub(at[0]); took < time.Minute-jitter {
				t.Fatalf("tenant %s has %d starts in %v", tenant, jobs, took)
			}
		}
	})
}
