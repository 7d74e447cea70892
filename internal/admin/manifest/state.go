package manifest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

func (b Broker) readTopics(ctx context.Context) (map[string]topicState, error) {
	var list []client.TopicInfo
	var rules map[uint32]protocol.TopicRules
	err := b.within(ctx, func(ctx context.Context) (err error) {
		if list, err = b.Client.ListTopics(ctx); err == nil {
			rules, err = plumbing.TopicRules(ctx, b.Client)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("listing the topics: %w", err)
	}
	topics := map[string]topicState{}
	for _, t := range list {
		state := topicState{queues: cmp.Or(uint16(rules[t.ID].LevelQueues), t.Queues), uniqueKeyMs: t.UniqueKeyMs, rules: rules[t.ID]}
		if state.rules.UniqueUntil != protocol.UniqueUntilWindow {
			err := b.within(ctx, func(ctx context.Context) error {
				unique, err := plumbing.UniqueRules(ctx, b.Client, t.Name)
				state.unlimitedKeys = err == nil && unique.Topic.ForMs == 0
				return err
			})
			if err != nil && !errors.Is(err, client.ErrTopicNotFound) {
				return nil, fmt.Errorf("reading topic %s: %w", t.Name, err)
			}
		}
		topics[t.Name] = state
	}
	return topics, nil
}

// groupState is a group as the broker has it.
type groupState struct {
	rules             protocol.GroupRules
	sources           plumbing.Sources
	topics            []string        // those that it is bound to, sorted
	isOperatorsFilter map[string]bool // by topic; workers may add tags to the other filters
}

// readGroup may return client.ErrGroupNotFound.
func (b Broker) readGroup(ctx context.Context, name string) (g groupState, err error) {
	err = b.within(ctx, func(ctx context.Context) (err error) {
		if g.rules, err = clienthook.Of(b.Client).GroupRules(ctx, name); err != nil {
			return err
		}
		if g.topics, err = admin.Subscriptions(ctx, b.Client, name); err != nil {
			return err
		}
		g.sources, g.isOperatorsFilter, err = plumbing.GroupAndFilterSources(ctx, b.Client, name)
		return err
	})
	if err != nil {
		return groupState{}, fmt.Errorf("reading group %s: %w", name, err)
	}
	slices.Sort(g.topics)
	return g, nil
}

func (b Broker) readUsers(ctx context.Context) (users []admin.User, err error) {
	err = b.within(ctx, func(ctx context.Context) (err error) {
		users, err = admin.Users(ctx, b.Client)
		return err
	})
	if err != nil {
		err = fmt.Errorf("listing the users: %w", err)
	}
	return users, err
}
