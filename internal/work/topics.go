package work

import (
	"cmp"
	"context"
	"fmt"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/work/declare"
)

// prepareTopics checks the filters of the subscriptions, and applies what they state about their topics. It does so
// only if that has changed during the run. An error means that a restart of the process would not help.
func (r *runner) prepareTopics(ctx context.Context, subscriptions []subscription) error {
	for _, s := range subscriptions {
		key := "subscription " + s.Topic + " " + s.Group
		stated := fmt.Sprintf("%v %v %q", s.statedKeys, s.UniqueRules, s.Tasks)
		if last, _ := r.declared.Load(key); last == stated {
			continue
		}
		keys, err := keysOf(&s)
		if err != nil {
			return err
		}
		if len(s.Tasks) > 0 {
			if err := declare.CheckFilter(ctx, r.client, r.Logger, s.Group, s.Topic, s.Tasks, r.Consumer.FilterTags); err != nil {
				return err
			}
		}
		if err := r.declareKeys(ctx, &s, keys); err != nil || ctx.Err() != nil {
			return err
		}
		r.declared.Store(key, stated)
	}
	return nil
}

// tasksOf returns the tasks of a subscription, and marks those that have one of the schedules.
func (r *runner) tasksOf(s *subscription, schedules []statedSchedule) (list []client.DeclaredTask) {
	scheduled := map[string]bool{}
	for _, x := range schedules {
		if cmp.Or(x.Topic, r.Topic) == s.Topic {
			scheduled[x.Name] = true
		}
	}
	for _, name := range s.Tasks {
		list = append(list, client.DeclaredTask{Name: name, Scheduled: scheduled[name]})
	}
	return list
}
