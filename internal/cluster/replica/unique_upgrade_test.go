package replica

import (
	"context"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

func TestTasksShareAUniqueRuleOnlyUntilTheFormatRises(t *testing.T) {
	t.Parallel()
	tell(t, inUpgrade, func(t *testing.T, s *story) {
		long := task.New[task.None]("long", task.UniqueFor(time.Hour))
		short := task.New[task.None]("short", task.UniqueFor(time.Second))
		var mux task.Mux
		for _, x := range []*task.Task[task.None, task.None]{long, short} {
			task.Handle(&mux, x, func(context.Context, task.None) error { return nil })
		}
		ctx, stop := context.WithCancel(s.ctx)
		ended := make(chan error)
		go func() { ended <- mux.Work(ctx, s.Client) }()
		p := s.Producer(client.ProducerOptions{})
		holds := func(x *task.Task[task.None, task.None], key string) bool {
			var job *task.Job[task.None]
			for range 2 {
				time.Sleep(2 * time.Second)
				var err error
				job, err = x.Send(s.ctx, p, task.None{}, task.UniqueKey(key))
				must(t, err)
			}
			return job.Duplicate
		}
		if !holds(long, "before") || !holds(short, "before") {
			t.Error("the topic has not got the longest time")
		}
		s.wantFormat(previousFormat)

		s.net.pretendOld()
		s.eventually("the worker stores its rules", time.Minute, func() bool {
			rules, err := plumbing.UniqueRules(s.ctx, s.Client, "tasks")
			return err == nil && len(rules.Rules) == 2
		})
		if !holds(long, "after") || holds(short, "after") {
			t.Error("the tasks do not follow their own rules")
		}
		stop()
		must(t, <-ended)
		s.wantFormat(codec.NewestFormat)
	})
}
