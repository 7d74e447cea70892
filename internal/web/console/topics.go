package console

import (
	"context"
	"errors"
	"net/url"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

type topicRow struct {
	Topic  string `json:"topic"`
	Queues int    `json:"queues"`
	Stored count  `json:"stored"`
	Sent   count  `json:"sent"`
	Limits string `json:"limits"` // the maximum age and size, or ""
	// Dropped counts the messages that the limits deleted before a group had finished them.
	Dropped count `json:"dropped"`
	// Unread is set if the topic has messages, no group and no limit.
	Unread bool `json:"unread"`
	// Unique says until when a unique key is taken. It is empty if only time frees a key.
	Unique string `json:"unique"`
	// Priorities is set if the topic has priorities. Queues counts all three levels.
	Priorities bool `json:"priorities"`
}

func topics(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	topics, err := broker.ListTopics(ctx)
	if err != nil {
		return nil, err
	}
	limits, err := broker.TopicLimits(ctx)
	if err != nil {
		return nil, err
	}
	rules, err := plumbing.TopicRules(ctx, broker)
	if err != nil {
		return nil, err
	}
	backlog, err := broker.Backlog(ctx, client.BacklogFilter{})
	if err != nil {
		return nil, err
	}
	list, err := summary.Unread(ctx, broker, backlog)
	if err != nil {
		return nil, err
	}
	unread := map[string]bool{}
	for _, t := range list {
		unread[t.Topic] = true
	}
	rows := make([]topicRow, len(topics))
	for i, x := range topics {
		l := limits[x.ID]
		rows[i] = topicRow{
			Topic: x.Name, Queues: int(x.Queues), Stored: count(x.Messages), Sent: count(x.Sent),
			Limits: limitsText(l), Dropped: count(l.Dropped), Unread: unread[x.Name],
			Priorities: rules[x.ID].LevelQueues != 0,
		}
		if until := rules[x.ID].UniqueUntil; until != protocol.UniqueUntilWindow {
			rows[i].Unique = until.String()
			switch unique, err := plumbing.UniqueRules(ctx, broker, x.Name); {
			case err == nil && unique.Topic.ForMs != 0:
				rows[i].Unique += ", at most " + protocol.TextOfMs(uint64(x.UniqueKeyMs))
			case err != nil && !errors.Is(err, client.ErrTopicNotFound): // the topic may just have been deleted
				return nil, err
			}
		}
	}
	chosen, err := choose(rows, q)
	return map[string]any{"list": chosen}, err
}

func limitsText(l client.TopicLimits) string {
	var list []string
	if l.MaxAge > 0 {
		list = append(list, protocol.TextOfMs(uint64(l.MaxAge.Milliseconds())))
	}
	if l.MaxBytes > 0 {
		list = append(list, protocol.TextOfBytes(uint64(l.MaxBytes)))
	}
	return strings.Join(list, ", ")
}

type uniqueRuleRow struct {
	Tag    string `json:"tag"`
	Rule   string `json:"rule"`
	Source string `json:"source"`
}

// uniqueRulesOf lists the tags of a topic that have their own rule for unique keys.
func uniqueRulesOf(ctx context.Context, broker *client.Client, topic string) ([]uniqueRuleRow, error) {
	has, err := plumbing.UniqueRules(ctx, broker, topic)
	rows := make([]uniqueRuleRow, len(has.Rules))
	for i, x := range has.Rules {
		rows[i] = uniqueRuleRow{x.Tag, x.String(), plumbing.SourceOf(x.Declared)}
	}
	return rows, err
}
