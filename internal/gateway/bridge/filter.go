package bridge

import (
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// A group has one filter per topic, and skips every message that does not match it. The broker would serve a consumer
// that asks for more tags, but RocketMQ clients have no way to learn that they miss some. The gateway therefore refuses
// every consumer with a tag that the filter lacks. It changes the filter only as widen.go describes. A consumer with fewer
// tags gets its own messages, and the others wait.

// ErrSQLFilter refuses a consumer with an SQL filter.
var ErrSQLFilter = Refuse(BadFilter, "SQL filters are not supported: the broker filters by tag only, as in A || B")

// ParseTags returns the tags of an expression such as "A || B", or none if it selects all messages.
func ParseTags(expression string) (tags []string, err error) {
	if expression = strings.TrimSpace(expression); expression == "" || expression == "*" {
		return nil, nil
	}
	for tag := range strings.SplitSeq(expression, "||") {
		if tag = strings.TrimSpace(tag); tag != "" && !slices.Contains(tags, tag) {
			tags = append(tags, tag)
		}
		if err := CheckTags(tags); err != nil {
			return nil, err
		}
	}
	if len(tags) == 0 {
		return nil, Refuse(BadFilter, "the filter names no tag; * selects all messages")
	}
	return tags, nil
}

// CheckTags refuses tags that do not fit into a filter.
func CheckTags(tags []string) error {
	tooLong := func(tag string) bool { return len(tag) > protocol.MaxFieldBytes }
	if len(tags) > protocol.MaxFilterTags || slices.ContainsFunc(tags, tooLong) {
		return Refuse(BadFilter, "a filter may have %d tags of up to %d bytes each",
			protocol.MaxFilterTags, protocol.MaxFieldBytes)
	}
	return nil
}

// Subscription is a group's use of a topic.
type Subscription struct{ Group, Topic string }

// matchedFilter records when a subscription was last seen to have exactly these tags.
type matchedFilter struct {
	tags []string
	at   time.Time
}

// CheckFilter refuses a consumer that asks for messages which the group's filter skips. No tags stand for all messages.
func (u *Upstream) CheckFilter(ctx context.Context, sub Subscription, consumer string, tags []string) error {
	tags = slices.Sorted(slices.Values(tags))
	if cached, ok := u.filters.Load(sub); ok {
		if last := cached.(*matchedFilter); time.Since(last.at) < rulesTTL && slices.Equal(last.tags, tags) {
			return nil
		}
	}
	conn, err := u.Connect(ctx)
	if err != nil {
		return err
	}
	matched, all, err := clienthook.Of(conn.Client).MatchFilter(ctx, sub.Group, sub.Topic, tags...)
	if errors.Is(err, client.ErrOutcomeUnknown) { // the client does not repeat this request by itself
		matched, all, err = clienthook.Of(conn.Client).MatchFilter(ctx, sub.Group, sub.Topic, tags...)
	}
	switch {
	case errors.Is(err, client.ErrTopicNotFound): // the group does not read the topic yet, so the pop sets the filter
		return nil
	case err != nil:
		return err
	case len(matched) == all && len(tags) == all:
		u.noteFilter(sub, tags)
		return nil
	case len(tags) > 0 && len(matched) == len(tags):
		return nil
	case all == 1 && len(matched) == 0 && conn.hasUnsubscribed(ctx, sub):
		return Refuse(BadFilter, "the group has unsubscribed from the topic, and skips all its messages; "+
			"to subscribe again, run: %s", sub.filterCommand(tags))
	case len(tags) == 0 || len(matched) == all && all > 0:
		if u.mayWiden(sub, tags) {
			return u.widenFilter(ctx, conn, sub, consumer, tags)
		}
		return Refuse(BadFilter, "the consumer asks for more tags than the group's filter has, and the group "+
			"skips messages with the other tags; to widen the filter, run: %s", sub.filterCommand(tags))
	}
	return sub.RefuseOmittedTags(tags)
}

// hasUnsubscribed only selects the text of a refusal, so it returns false after an error.
func (c *Connection) hasUnsubscribed(ctx context.Context, sub Subscription) bool {
	matched, _, _ := clienthook.Of(c.Client).MatchFilter(ctx, sub.Group, sub.Topic, codec.UnsubscribedTag)
	return len(matched) == 1
}

// RefuseOmittedTags explains a pop with tags that has failed with FILTER_CONFLICT.
func (sub Subscription) RefuseOmittedTags(tags []string) error {
	return Refuse(BadFilter, "the consumer omits tags that the group's filter lets through; "+
		"to skip messages with those tags from now on, run: %s", sub.filterCommand(tags))
}

// filterCommand returns the shell command that sets the group's filter to tags.
func (sub Subscription) filterCommand(tags []string) string {
	command := fmt.Sprintf("leasemq group filter %s --topic %s", sub.Group, sub.Topic)
	if len(tags) == 0 {
		return command + " --all"
	}
	var list strings.Builder
	w := csv.NewWriter(&list) // --tag takes a CSV record
	w.WriteAll([][]string{slices.Sorted(slices.Values(tags))})
	return command + " --tag " + shellWord(strings.TrimSuffix(list.String(), "\n"))
}

func shellWord(s string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-.,"
	if strings.Trim(s, plain) == "" {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
