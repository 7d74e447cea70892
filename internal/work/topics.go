package work

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/work/declare"
)

// prepareTopics checks the filters of the subscriptions, and applies what they state about their topics. It does so once
// per run, as putSchedules does. An error means that a restart of the process would not help.
func (r *runner) prepareTopics(ctx context.Context, subscriptions []subscription) error {
	for _, s := range subscriptions {
		key := fmt.Sprintf("subscription %s %s %d %q %t %q", s.Topic, s.Group, s.UniqueForMs, s.UniqueUntil, s.StrictUnique, s.Tasks)
		if _, done := r.declared.Load(key); done {
			continue
		}
		if s.UniqueForMs < 0 || s.UniqueForMs > declare.MaxUniqueFor.Milliseconds() {
			return fmt.Errorf("topic %s: unique_for_ms must be between 0 and 30 days", s.Topic)
		}
		if !declare.IsUniqueUntil(s.UniqueUntil) {
			return fmt.Errorf("topic %s: unique_until must be window, started or ended", s.Topic)
		}
		if len(s.Tasks) > 0 {
			if err := declare.CheckFilter(ctx, r.client, r.Logger, s.Group, s.Topic, s.Tasks, r.Consumer.FilterTags); err != nil {
				return err
			}
		}
		rule := declare.KeyRule{For: time.Duration(s.UniqueForMs) * time.Millisecond, Until: s.UniqueUntil, Strict: s.StrictUnique}
		keys := declare.Keys{Topic: s.Topic, Rules: []declare.KeyRule{rule}}
		if err := keys.Apply(ctx, r.client, r.Logger, s.Priorities); err != nil || ctx.Err() != nil {
			return err
		}
		r.declared.Store(key, true)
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
