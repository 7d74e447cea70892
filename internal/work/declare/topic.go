package declare

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

const ownTopicHint = "to run a task on workers of its own, give it a topic: topic= in Python, a queue in Django, task.Topic in Go"

// CheckFilter returns an error if a worker would make its group skip the jobs of one of its tasks. That happens if the
// tags that it asks for, or those of the group's filter, omit the task. It waits for a broker that is down until ctx ends.
func CheckFilter(ctx context.Context, c *client.Client, log *slog.Logger, group, topic string, tasks, asked []string) error {
	if task, ok := firstMissing(tasks, asked); ok && len(asked) > 0 {
		return fmt.Errorf("the tag filter omits the task %q, so the group %s would skip its jobs for all workers; %s",
			task, group, ownTopicHint)
	}
	var matched []string
	var filterSize int
	err := untilAnswered(ctx, log.With("group", group), "cannot read a group's filter; retrying", func() (err error) {
		matched, filterSize, err = c.MatchFilter(ctx, group, topic, tasks...)
		if errors.Is(err, client.ErrGroupNotFound) || errors.Is(err, client.ErrTopicNotFound) {
			return nil
		}
		return err
	})
	// A user who may not look at the group may still consume from it.
	if task, ok := firstMissing(tasks, matched); ok && err == nil && filterSize > 0 {
		return fmt.Errorf("the group %s has a tag filter that omits the task %q, so it would skip its jobs; "+
			"remove the filter with leasemq group filter %[1]s --topic %[3]s --all; %s", group, task, topic, ownTopicHint)
	}
	return nil
}

func firstMissing(wanted, have []string) (string, bool) {
	if i := slices.IndexFunc(wanted, func(x string) bool { return !slices.Contains(have, x) }); i >= 0 {
		return wanted[i], true
	}
	return "", false
}

// MaxUniqueFor is the longest time for which a topic remembers a unique key.
const MaxUniqueFor = protocol.MaxUniqueForMs * time.Millisecond

// newTopicQueues is the number of queues of a topic that is created on first use.
const newTopicQueues = 8

// UniqueKeys gives a topic the UniqueKeyFor and UniqueUntil of o, unless they are zero. A missing topic is created, with
// o.Priorities. Unlike the rules of a group, this also changes an existing topic, because a sender usually creates the
// topic before any worker starts. UniqueKeys waits for a broker that is down until ctx ends. A refusal is only logged.
func UniqueKeys(ctx context.Context, c *client.Client, log *slog.Logger, topic string, o client.TopicOptions) {
	change := client.TopicOptions{UniqueKeyFor: o.UniqueKeyFor, UniqueUntil: o.UniqueUntil}
	if change == (client.TopicOptions{}) {
		return
	}
	log = log.With("topic", topic)
	if o.UniqueKeyFor != 0 {
		log = log.With("unique_for", o.UniqueKeyFor)
	}
	if o.UniqueUntil != "" {
		log = log.With("unique_until", o.UniqueUntil)
	}
	o.Queues = newTopicQueues
	err := untilAnswered(ctx, log, "cannot set how long a topic remembers unique keys; retrying", func() error {
		// It looks first, because a user who may only consume is not allowed to change the topic.
		topics, err := c.ListTopics(ctx)
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(topics, func(t client.TopicInfo) bool { return t.Name == topic }); i < 0 {
			err = c.CreateTopicWith(ctx, topic, o)
			if !errors.Is(err, client.ErrExists) {
				return err
			}
		} else if same, err := keepsKeysAsStated(ctx, c, &topics[i], &o); same || err != nil {
			return err
		}
		if err = c.UpdateTopicWith(ctx, topic, change); err == nil {
			log.Info("changed how long the topic remembers unique keys")
		}
		return err
	})
	if err != nil && ctx.Err() == nil {
		log.Error("cannot set how long a topic remembers unique keys; it keeps its time", "error", err)
	}
}

func keepsKeysAsStated(ctx context.Context, c *client.Client, topic *client.TopicInfo, o *client.TopicOptions) (bool, error) {
	if o.UniqueKeyFor != 0 && int64(topic.UniqueKeyMs) != o.UniqueKeyFor.Milliseconds() {
		return false, nil
	}
	if o.UniqueUntil == "" {
		return true, nil
	}
	rules, err := c.TopicRules(ctx)
	return rules[topic.ID].UniqueUntil.String() == string(o.UniqueUntil), err
}

// IsUniqueUntil reports whether until is empty or one of the constants of its type.
func IsUniqueUntil(until client.UniqueUntil) bool {
	return until == "" || slices.Contains(protocol.TopicRuleNumbered(protocol.TopicRuleUniqueUntil).Words, string(until))
}
