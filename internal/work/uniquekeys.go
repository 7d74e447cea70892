package work

import (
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
func keysOf(s *subscription) (keys []declare.KeyRule, err error) {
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
			keys = append(keys, s.UniqueRules[task].ruleFor(task))
		} else {
			keys = append(keys, s.ruleFor(task))
		}
	}
	return keys, nil
}
