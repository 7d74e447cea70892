package summary

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// UnreadTopic is a topic that has messages, no group and no limit. The broker keeps these messages for its first
// group, however long that takes.
type UnreadTopic struct {
	Topic    string `json:"topic"`
	Messages uint64 `json:"messages"` // stored or delayed
}

// Unread returns the unread topics, those with the most messages first. backlog must cover all groups. Dead-letter
// topics and others that keep nothing for a group are left out.
func Unread(ctx context.Context, c *client.Client, backlog []client.Backlog) (unread []UnreadTopic, err error) {
	delayed := map[string]uint64{} // by topic without a group
	for i := range backlog {
		x := &backlog[i]
		if x.Group == "" && x.HiddenGroups == 0 && !x.Expiring && !strings.HasPrefix(x.Topic, protocol.DeadLetterPrefix) {
			delayed[x.Topic] = x.Delayed
		}
	}
	if len(delayed) == 0 {
		return nil, nil
	}
	limits, err := c.TopicLimits(ctx)
	if err != nil {
		return nil, err
	}
	topics, err := c.ListTopics(ctx)
	for _, t := range topics {
		if l := limits[t.ID]; l.MaxAge > 0 || l.MaxBytes > 0 {
			continue
		}
		if n, ok := delayed[t.Name]; ok && n+t.Messages > 0 {
			unread = append(unread, UnreadTopic{t.Name, n + t.Messages})
		}
	}
	slices.SortStableFunc(unread, func(a, b UnreadTopic) int { return cmp.Compare(b.Messages, a.Messages) })
	return unread, err
}
