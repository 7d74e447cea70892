package work

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/work/declare"
)

// prepare fills in what each subscription of a ready line declares. It checks their filters, and applies what belongs to no
// task. An error means that a restart of the process would not help.
func (r *runner) prepare(ctx context.Context, ready *readiness) error {
	groups, err := r.groupsOf(ready.subscriptions)
	if err != nil {
		return err
	}
	others := slices.Clone(ready.schedules)
	for i := range ready.subscriptions {
		s := &ready.subscriptions[i]
		s.worker, s.profile = groups[s.Group].Worker, groups[s.Group].profile
		if s.worker.Tasks, err = keysOf(s); err != nil {
			return err
		}
		isOfTask := func(x statedSchedule) bool {
			return cmp.Or(x.Topic, r.Topic) == s.Topic && x.Tag == x.Name && slices.Contains(s.Tasks, x.Name)
		}
		for _, x := range ready.schedules {
			if !isOfTask(x) {
				continue
			}
			schedule, err := r.scheduleOf(x, ready)
			if err != nil {
				return err
			}
			s.worker.Schedules = append(s.worker.Schedules, schedule)
		}
		others = slices.DeleteFunc(others, isOfTask)
		if err := r.prepareTopic(ctx, s); err != nil {
			return err
		}
	}
	return r.putSchedules(ctx, others, ready)
}

// prepareTopic checks the filter of a subscription with tasks, or applies the rule for unique keys of one without. It does so
// only if that has changed during the run.
func (r *runner) prepareTopic(ctx context.Context, s *subscription) (err error) {
	key, stated := "subscription "+s.Topic+" "+s.Group, fmt.Sprintf("%v %q", s.statedKeys, s.Tasks)
	if last, _ := r.declared.Load(key); last == stated {
		return nil
	}
	if len(s.Tasks) > 0 {
		err = declare.CheckFilter(ctx, r.client, r.Logger, s.Group, s.Topic, s.Tasks, r.Consumer.FilterTags)
	} else if s.UniqueRules == nil {
		err = declare.TopicKeys(ctx, r.client, r.Logger, s.Topic, s.ruleFor(""), s.Priorities)
	}
	if err == nil && ctx.Err() == nil {
		r.declared.Store(key, stated)
	}
	return err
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
