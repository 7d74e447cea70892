package replica

import (
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

func TestPausedScheduleSurvivesAPowerLoss(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		ctx, operator := t.Context(), s.dial(s.connect)
		put := func(cron string) error {
			x := client.Schedule{Name: "s", Cron: cron, Zone: "singapore", Message: client.Message{Topic: tickTopic}}
			_, err := operator.PutSchedule(ctx, x, client.PutScheduleOptions{Create: true})
			return err
		}
		must(t, put("*/60 9 * * Monday"))
		_, err := admin.RunSchedule(ctx, operator, "s")
		must(t, err)
		must(t, put("0 9 * * mon#1"))
		_, err = admin.PauseSchedule(ctx, operator, "s")
		must(t, err)
		must(t, put("* * * * *"))
		s.fill(300) // the nodes take snapshots
		s.losePower(s.nodes...)
		s.heal()
		time.Sleep(2 * time.Minute)
		list, err := operator.Schedules(ctx, tickTopic)
		if must(t, err); !list[0].Paused || list[0].Sent != 0 {
			t.Errorf("after a power loss the schedule is %+v", list[0])
		}
	})
}

func TestNewLeaderKnowsTheStartDeadlinesOfOpenJobs(t *testing.T) {
	tell(t, nil, func(t *testing.T, s *story) {
		old := s.awaitLeader()
		ctx, admin := t.Context(), s.dial(s.connect)
		must(t, admin.CreateTopicWith(ctx, tickTopic, client.TopicOptions{Queues: 1, UniqueUntil: client.UniqueUntilEnded}))
		must(t, admin.CreateGroupWith(ctx, "idle", client.GroupOptions{}))
		_, err := admin.Subscribe(ctx, "idle", tickTopic, client.SubscribeOptions{})
		must(t, err)
		producer := admin.Producer(client.ProducerOptions{})
		isDuplicate := func(key string, within time.Duration) bool {
			r, err := producer.Send(ctx, &client.Message{Topic: tickTopic, UniqueKey: key, StartWithin: within})
			must(t, err)
			return r.Duplicate
		}
		isDuplicate("late", 5*time.Second)
		isDuplicate("in time", time.Hour)
		_, err = admin.PutSchedule(ctx, client.Schedule{
			Name: "s", Every: 3 * time.Second, SkipIfOpen: true,
			Message: client.Message{Topic: tickTopic, StartWithin: 2 * time.Second},
		}, client.PutScheduleOptions{})
		must(t, err)
		time.Sleep(4 * time.Second)
		s.losePower(old)
		s.awaitSuccessor(old)
		time.Sleep(10 * time.Second)
		if late, inTime := isDuplicate("late", 0), isDuplicate("in time", 0); late || !inTime {
			t.Errorf("a late job keeps its key: %t; a job that can still start: %t", late, inTime)
		}
		list, err := admin.Schedules(ctx, tickTopic)
		if must(t, err); list[0].Skipped != 0 || list[0].Sent < 3 {
			t.Errorf("the schedule has skipped ticks for late jobs: %+v", list[0])
		}
	})
}
