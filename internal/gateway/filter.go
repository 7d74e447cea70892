package gateway

import (
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/wire"
	"github.com/leasemq/leasemq/protocol"
)

// A group has one filter per topic, and skips every message that does not match it. The broker would serve a consumer
// that asks for more tags, but RocketMQ clients have no way to learn that they miss some. The gateway therefore refuses
// every consumer whose tags differ from the filter. It never changes the filter itself: the broker cannot keep messages
// with a new tag away from the consumers that do not ask for it.

func parseFilter(f *wire.Filter) (tags []string, err error) {
	if f.GetLanguage() == wire.Filter_SQL {
		return nil, refuse(wire.Code_BAD_FILTER,
			"SQL filters are not supported: the broker filters by tag only, as in A || B")
	}
	if expression := strings.TrimSpace(f.GetExpression()); expression == "" || expression == "*" {
		return nil, nil
	}
	for tag := range strings.SplitSeq(f.Expression, "||") {
		if tag = strings.TrimSpace(tag); tag != "" && !slices.Contains(tags, tag) {
			tags = append(tags, tag)
		}
		if len(tags) > protocol.MaxFilterTags || len(tag) > protocol.MaxFieldBytes {
			return nil, refuse(wire.Code_BAD_FILTER, "a filter may have %d tags of up to %d bytes each",
				protocol.MaxFilterTags, protocol.MaxFieldBytes)
		}
	}
	if len(tags) == 0 {
		return nil, refuse(wire.Code_BAD_FILTER, "the filter names no tag; * selects all messages")
	}
	return tags, nil
}

// subscription is a group's use of a topic.
type subscription struct{ group, topic string }

// matchedFilter records when a subscription was last seen to have exactly these tags.
type matchedFilter struct {
	tags []string
	at   time.Time
}

// checkFilter refuses a consumer whose tags differ from the group's filter. No tags stand for all messages.
func (u *upstream) checkFilter(ctx context.Context, sub subscription, tags []string) error {
	tags = slices.Sorted(slices.Values(tags))
	if cached, ok := u.filters.Load(sub); ok {
		if last := cached.(*matchedFilter); time.Since(last.at) < rulesTTL && slices.Equal(last.tags, tags) {
			return nil
		}
	}
	conn, err := u.connect(ctx)
	if err != nil {
		return err
	}
	matched, all, err := conn.MatchFilter(ctx, sub.group, sub.topic, tags...)
	if errors.Is(err, client.ErrOutcomeUnknown) { // the client does not repeat this request by itself
		matched, all, err = conn.MatchFilter(ctx, sub.group, sub.topic, tags...)
	}
	switch {
	case errors.Is(err, client.ErrTopicNotFound): // the group does not read the topic yet, so the pop sets the filter
		return nil
	case err != nil:
		return err
	case len(matched) == all && len(tags) == all:
		u.filters.Store(sub, &matchedFilter{tags, time.Now()})
		return nil
	case len(tags) == 0 || len(matched) == all && all > 0:
		return refuse(wire.Code_BAD_FILTER, "the consumer asks for more tags than the group's filter has, and the group "+
			"skips messages with the other tags; to widen the filter, run: %s", sub.filterCommand(tags))
	}
	return sub.refuseOmittedTags(tags)
}

func (sub subscription) refuseOmittedTags(tags []string) error {
	return refuse(wire.Code_BAD_FILTER, "the consumer omits tags that the group's filter lets through; "+
		"to skip messages with those tags from now on, run: %s", sub.filterCommand(tags))
}

// filterCommand returns the shell command that sets the group's filter to tags.
func (sub subscription) filterCommand(tags []string) string {
	command := fmt.Sprintf("leasemq group filter %s --topic %s", sub.group, sub.topic)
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
