package client

import (
	"context"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// TopicLimits holds the limits of a topic, and counts what they have deleted since the topic was created.
type TopicLimits struct {
	MaxAge   time.Duration // 0 means no limit
	MaxBytes int64         // 0 means no limit
	Removed  uint64        // number of deleted messages
	// Dropped counts the deleted messages that were not done, once for each affected group.
	Dropped uint64
}

// TopicLimits returns the limits of topics by TopicInfo.ID. Topics that never had limits are left out.
//
// Errors: ErrUnsupported if the broker is too old for this call.
func (c *Client) TopicLimits(ctx context.Context) (map[uint32]TopicLimits, error) {
	var answer protocol.ListTopicRulesAnswer
	if err := c.admin(ctx, protocol.OpListTopicRules, nil, nil, &answer); err != nil {
		return nil, err
	}
	rules := map[uint32]protocol.TopicRules{}
	limits := map[uint32]TopicLimits{}
	for _, x := range answer.Rules {
		rules[x.Topic] = rules[x.Topic].With([]protocol.TopicRuleValue{{Number: x.Number, Value: x.Value}})
		if r := rules[x.Topic]; r.HasLimits() {
			limits[x.Topic] = TopicLimits{MaxAge: time.Duration(r.MaxAgeMs) * time.Millisecond, MaxBytes: int64(r.MaxBytes)}
		}
	}
	for _, x := range answer.Removals {
		l := limits[x.Topic]
		l.Removed, l.Dropped = x.Removed, x.Dropped
		limits[x.Topic] = l
	}
	return limits, nil
}

// rules returns the topic rules that o sets, in the form of a request.
func (o *TopicOptions) rules() (list []protocol.TopicRuleValue) {
	ageMs := uint64(max(o.MaxAge.Milliseconds(), 0))
	if o.MaxAge > 0 {
		ageMs = max(ageMs, 1) // not 0, so that the broker refuses it as too short
	}
	if o.MaxAge != 0 {
		list = append(list, protocol.TopicRuleValue{Number: 1, Value: ageMs})
	}
	if o.MaxBytes != 0 {
		list = append(list, protocol.TopicRuleValue{Number: 2, Value: uint64(max(o.MaxBytes, 0))})
	}
	if rule, ok := o.UniqueUntil.rule(); ok {
		list = append(list, rule)
	}
	if o.Priorities {
		list = append(list, protocol.TopicRuleValue{Number: protocol.TopicRulePriorities, Value: 1})
	}
	return list
}

func (c *Client) putTopic(ctx context.Context, r *protocol.PutTopicRequest, o *TopicOptions) error {
	if o.MaxAge > 0 && o.MaxAge%time.Millisecond != 0 {
		return invalid(protocol.OpPutTopic, "invalid max age %v: must be whole milliseconds", o.MaxAge)
	}
	return c.admin(ctx, protocol.OpPutTopic, r.Validate(), r, nil)
}
