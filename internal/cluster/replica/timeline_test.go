package replica

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

func TestANewLeaderBeginsItsOwnTimeline(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		must(t, s.CreateTopicWith(s.ctx, "reports", client.TopicOptions{Queues: 1}))
		must(t, s.CreateGroupWith(s.ctx, "printers", client.GroupOptions{}))
		_, err := s.Subscribe(s.ctx, "printers", "reports", client.SubscribeOptions{})
		must(t, err)
		_, err = s.Producer(client.ProducerOptions{}).SendBatch(s.ctx, "reports", []*client.Message{{}, {}, {}})
		must(t, err)
		time.Sleep(20 * time.Second)
		began := time.Now()
		s.failOvers(func() {
			time.Sleep(11 * time.Second)
			series, err := s.Timeline(s.ctx, client.TimelineQuery{Groups: []string{"printers"}})
			must(t, err)
			points := series[0]
			if len(points) < 2 || points[0].Age > time.Since(began) {
				t.Fatalf("%v after the fault, the timeline is %+v", time.Since(began), points)
			}
			if newest := points[len(points)-1]; newest.Backlog != 3 || newest.Wait < 20*time.Second {
				t.Errorf("the newest point is %+v", newest)
			}
			began = time.Now()
		})
	})
}
