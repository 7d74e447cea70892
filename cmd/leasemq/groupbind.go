package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// bindFlags are the flags with which group create and group update bind a group to topics.
type bindFlags struct {
	topics, tags []string
}

func newBindFlags(flags *pflag.FlagSet) *bindFlags {
	f := new(bindFlags)
	flags.StringSliceVar(&f.topics, "topic", nil,
		"bind the group to this topic now, so that its messages are kept before the first pop; can be repeated")
	flags.StringSliceVar(&f.tags, "tag", nil, "with --topic: deliver only messages with one of these tags")
	return f
}

// check returns a usage error for flags that no broker would accept.
func (f *bindFlags) check(flags *pflag.FlagSet, group string) error {
	switch {
	case len(f.topics) == 0 && flags.Changed("topic"):
		return usageError{errors.New("--topic is empty")}
	case len(f.topics) == 0 && flags.Changed("tag"):
		return usageError{errors.New("--tag needs --topic: a tag filter applies to a topic")}
	}
	if err := checkTags(f.tags); err != nil {
		return usageError{err}
	}
	for _, topic := range f.topics {
		if err := (&protocol.SubscribeRequest{Group: group, Topic: topic, Tags: f.tags}).Validate(); err != nil {
			return usageError{err}
		}
	}
	return nil
}

// checkTopicsExist runs before the group is changed, so that a mistyped topic leaves nothing half done.
func (f *bindFlags) checkTopicsExist(ctx context.Context, c *client.Client) error {
	for _, topic := range f.topics {
		if _, err := c.Backlog(ctx, client.BacklogFilter{Topic: topic}); err != nil {
			return err
		}
	}
	return nil
}

// bind binds the group to the topics of the flags.
func (a *app) bind(ctx context.Context, c *client.Client, group string, f *bindFlags) error {
	for _, topic := range slices.Compact(slices.Sorted(slices.Values(f.topics))) {
		created, err := c.Subscribe(ctx, group, topic, client.SubscribeOptions{Tags: f.tags})
		switch {
		case err != nil:
			return fmt.Errorf("group %s exists, but binding it to topic %s failed: %w", group, topic, err)
		case created:
			a.note("bound group %s to topic %s", group, topic)
		default:
			a.note("group %s is already bound to topic %s", group, topic)
		}
	}
	return nil
}
