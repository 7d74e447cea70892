package work

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/work/declare"
)

// statedKeys is a rule for unique keys in a ready line.
type statedKeys struct {
	UniqueForMs int64              `json:"unique_for_ms"`
	UniqueUntil client.UniqueUntil `json:"unique_until"`
}

func (s statedKeys) check() error {
	if s.UniqueForMs < 0 || s.UniqueForMs > declare.MaxUniqueFor.Milliseconds() {
		return errors.New("unique_for_ms must be between 0 and 30 days")
	}
	if !declare.IsUniqueUntil(s.UniqueUntil) {
		return errors.New("unique_until must be window, started or ended")
	}
	return nil
}

func (s statedKeys) ruleFor(task string) declare.KeyRule {
	return declare.KeyRule{Task: task, For: time.Duration(s.UniqueForMs) * time.Millisecond, Until: s.UniqueUntil}
}

// keysOf returns what a subscription states about the unique keys of its tasks.
func keysOf(s *subscription) (declare.Keys, error) {
	keys := declare.Keys{Topic: s.Topic, Priorities: s.Priorities}
	if err := s.statedKeys.check(); err != nil {
		return keys, fmt.Errorf("topic %s: %w", s.Topic, err)
	}
	for task, stated := range s.UniqueRules {
		if err := stated.check(); err != nil {
			return keys, fmt.Errorf("topic %s, task %q: %w", s.Topic, task, err)
		}
		if !slices.Contains(s.Tasks, task) {
			return keys, fmt.Errorf("topic %s: unique_rules names the task %q, which is not in tasks", s.Topic, task)
		}
	}
	for _, task := range s.Tasks {
		if s.UniqueRules != nil {
			keys.Rules = append(keys.Rules, s.UniqueRules[task].ruleFor(task))
		} else if s.statedKeys != (statedKeys{}) {
			keys.Rules = append(keys.Rules, s.ruleFor(task))
		}
	}
	return keys, nil
}

// declareKeys stores what a subscription states about unique keys. If the broker cannot store that yet, it goes on trying
// until the run stops or a later process states something else.
func (r *runner) declareKeys(ctx context.Context, s *subscription, keys declare.Keys) error {
	retrying, cancel := context.WithCancel(r.stopping)
	if earlier, ok := r.declared.Swap("keys "+s.Topic+" "+s.Group, cancel); ok {
		earlier.(context.CancelFunc)()
	}
	if len(keys.Rules) == 0 {
		if s.UniqueRules != nil {
			return nil
		}
		return declare.TopicKeys(ctx, r.client, r.Logger, s.Topic, s.ruleFor(""), s.Priorities)
	}
	pending, err := keys.Apply(ctx, r.client, r.Logger)
	if pending {
		go keys.Retry(retrying, r.client, r.Logger)
	}
	return err
}
