package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// These calls are for programs that treat all rules alike, by the tables protocol.Rules and protocol.TopicRuleTable.

// GroupRules returns the rules that a group enforces, in a form that CreateGroup accepts. If MaxFailures, MaxExpiries
// or MaxSessionLosses was never set, it is 255 (no limit) here, whereas ShowGroup reports its default.
//
// Errors: ErrGroupNotFound; ErrUnsupported if the broker is too old for this call.
func (c *Client) GroupRules(ctx context.Context, name string) (GroupRules, error) {
	var answer protocol.GroupRequest
	request := &protocol.NameRequest{Name: name}
	if err := c.admin(ctx, protocol.OpShowRules, protocol.CheckName("group", name), request, &answer); err != nil {
		return GroupRules{}, err
	}
	return answer.Rules, nil
}

// TopicRules returns the limits and other rules of topics by TopicInfo.ID. Topics without rules are left out.
//
// Errors: ErrUnsupported if the broker is too old for this call.
func (c *Client) TopicRules(ctx context.Context) (map[uint32]protocol.TopicRules, error) {
	var answer protocol.ListTopicRulesAnswer
	if err := c.admin(ctx, protocol.OpListTopicRules, nil, nil, &answer); err != nil {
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
// Errors: ErrTopicNotFound; ErrInvalid; ErrOutcomeUnknown if the answer was lost, in which case the call can be
// repeated; ErrUnsupported if the broker is too old for this call or for one of the rules.
func (c *Client) SetTopicRules(ctx context.Context, name string, values ...protocol.TopicRuleValue) error {
	request := &protocol.PutTopicRequest{Name: name, Rules: values}
	return c.admin(ctx, protocol.OpPutTopic, request.Validate(), request, nil)
}
