package plumbing

import (
	"context"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

// TopicRules returns the limits and other rules of topics by client.TopicInfo.ID. Topics without rules are left out.
func TopicRules(ctx context.Context, c *client.Client) (map[uint32]protocol.TopicRules, error) {
	var answer protocol.ListTopicRulesAnswer
	if err := clienthook.Of(c).Call(ctx, protocol.OpListTopicRules, nil, nil, &answer); err != nil {
		return nil, err
	}
	rules := map[uint32]protocol.TopicRules{}
	for _, x := range answer.Rules {
		rules[x.Topic] = rules[x.Topic].With([]protocol.TopicRuleValue{{Number: x.Number, Value: x.Value}})
	}
	return rules, nil
}

// SetTopicRules sets limits of a topic and leaves its other settings as they are. The values must be sorted by number;
// a value of 0 removes a limit.
//
// Errors: client.ErrTopicNotFound; client.ErrInvalid; client.ErrOutcomeUnknown if the answer was lost, in which case the call can be
// repeated.
func SetTopicRules(ctx context.Context, c *client.Client, name string, values ...protocol.TopicRuleValue) error {
	request := &protocol.PutTopicRequest{Name: name, Rules: values}
	return clienthook.Of(c).Call(ctx, protocol.OpPutTopic, request.Validate(), request, nil)
}

// UniqueRule says how long a message with a tag holds its client.Message.UniqueKey.
type UniqueRule = protocol.UniqueRule

// UniqueRules returns the rules for the unique keys of a topic.
func UniqueRules(ctx context.Context, c *client.Client, topic string) (rules protocol.ListUniqueRulesAnswer, err error) {
	err = clienthook.Of(c).Call(ctx, protocol.OpListUniqueRules, protocol.CheckExistingName("topic", topic), &protocol.NameRequest{Name: topic}, &rules)
	return rules, err
}

// SetUniqueRules stores rules for some tags of a topic, and removes those of the tags in removed. Workers do this for their
// tasks when they start. It needs the right to manage the topic, and has the errors of UniqueRules.
func SetUniqueRules(ctx context.Context, c *client.Client, topic string, rules []UniqueRule, removed ...string) error {
	for len(rules)+len(removed) > 0 {
		r := protocol.PutUniqueRulesRequest{Topic: topic, Removed: removed[:min(len(removed), protocol.MaxPutUniqueRules)]}
		if len(removed) == 0 { // removals go first, because they make room
			r.Rules = rules[:min(len(rules), protocol.MaxPutUniqueRules)]
		}
		if err := clienthook.Of(c).Call(ctx, protocol.OpPutUniqueRules, r.Validate(), &r, nil); err != nil {
			return err
		}
		rules, removed = rules[len(r.Rules):], removed[len(r.Removed):]
	}
	return nil
}

// KeyQueues returns over how many queues a topic spreads the keys of one priority. It needs the right to send.
//
// Errors: client.ErrTopicNotFound.
func KeyQueues(ctx context.Context, c *client.Client, topic string) (int, error) {
	var answer protocol.KeyQueuesAnswer
	err := clienthook.Of(c).Call(ctx, protocol.OpShowKeyQueues, protocol.CheckExistingName("topic", topic), &protocol.NameRequest{Name: topic}, &answer)
	return int(answer.Queues), err
}
