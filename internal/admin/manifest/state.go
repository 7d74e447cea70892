package manifest

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

func (b Broker) readTopics(ctx context.Context) (map[string]topicState, error) {
	topics := map[string]topicState{}
	err := b.within(ctx, func(ctx context.Context) error {
		list, err := b.Client.ListTopics(ctx)
		if err != nil {
			return err
		}
		rules, err := plumbing.TopicRules(ctx, b.Client)
		if err != nil {
			return err
		}
		for _, t := range list {
			state := topicState{queues: cmp.Or(uint16(rules[t.ID].LevelQueues), t.Queues), uniqueKeyMs: t.UniqueKeyMs, rules: rules[t.ID]}
			if state.rules.UniqueUntil != protocol.UniqueUntilWindow {
				unique, err := plumbing.UniqueRules(ctx, b.Client, t.Name)
				if err != nil && !errors.Is(err, client.ErrTopicNotFound) {
					return err
				}
				state.unlimitedKeys = err == nil && unique.Topic.ForMs == 0
			}
			topics[t.Name] = state
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("listing the topics: %w", err)
	}
	return topics, nil
}

// readGroup returns the rules of a group and the topics that it is bound to. The error may be client.ErrGroupNotFound.
func (b Broker) readGroup(ctx context.Context, name string) (rules protocol.GroupRules, topics []string, err error) {
	err = b.within(ctx, func(ctx context.Context) (err error) {
		if rules, err = clienthook.Of(b.Client).GroupRules(ctx, name); err == nil {
			topics, err = admin.Subscriptions(ctx, b.Client, name)
		}
		return err
	})
	if err != nil {
		err = fmt.Errorf("reading group %s: %w", name, err)
	}
	return rules, topics, err
}

func (b Broker) readSources(ctx context.Context, group string) (sources plumbing.Sources, err error) {
	err = b.within(ctx, func(ctx context.Context) (err error) {
		sources, err = plumbing.GroupSources(ctx, b.Client, group)
		return err
	})
	if err != nil {
		err = fmt.Errorf("reading group %s: %w", group, err)
	}
	return sources, err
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
