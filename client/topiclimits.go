package client

import (
	"context"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// TopicLimits are the limits of a topic, and what they have removed since it was made.
type TopicLimits struct {
	MaxAge   time.Duration // 0: no limit
	MaxBytes int64         // 0: no limit
	Removed  uint64        // messages
	// Dropped is how many of them groups had not settled: one for each group.
	Dropped uint64
}

// TopicLimits lists the limits of topics by TopicInfo.ID. Topics that never had any are left out.
//
// Errors: ErrUnsupported from a broker that is older than this call.
func (c *Client) TopicLimits(ctx context.Context) (map[uint32]TopicLimits, error) {
	var answer protocol.ListTopicRulesAnswer
	if err := c.admin(ctx, protocol.OpListTopicRules, nil, nil, &answer); err != nil {
		return nil, err
	}
	rules := map[uint32]protocol.TopicRules{}
	limits := map[uint32]TopicLimits{}
	for _, x := range answer.Rules {
		rules[x.Topic] = rules[x.Topic].With([]protocol.TopicRuleValue{{Number: x.Number, Value: x.Value}})
		limits[x.Topic] = TopicLimits{
			MaxAge: time.Duration(rules[x.Topic].MaxAgeMs) * time.Millisecond, MaxBytes: int64(rules[x.Topic].MaxBytes),
		}
	}
	for _, x := range answer.Removals {
		l := limits[x.Topic]
		l.Removed, l.Dropped = x.Removed, x.Dropped
		limits[x.Topic] = l
	}
	return limits, nil
}

// rules are the limits that o names, as the request has them.
func (o *TopicOptions) rules() (list []protocol.TopicRuleValue) {
	ageMs := uint64(max(o.MaxAge.Milliseconds(), 0))
	if o.MaxAge > 0 {
		ageMs = max(ageMs, 1) // refused, as it is too short
	}
	if o.MaxAge != 0 {
		list = append(list, protocol.TopicRuleValue{Number: 1, Value: ageMs})
	}
	if o.MaxBytes != 0 {
		list = append(list, protocol.TopicRuleValue{Number: 2, Value: uint64(max(o.MaxBytes, 0))})
	}
	return list
}

func (c *Client) putTopic(ctx context.Context, r *protocol.PutTopicRequest, o *TopicOptions) error {
	if o.MaxAge > 0 && o.MaxAge%time.Millisecond != 0 {
		return invalid(protocol.OpPutTopic, "max age of %v, whole milliseconds are legal", o.MaxAge)
	}
	return c.admin(ctx, protocol.OpPutTopic, r.Validate(), r, nil)
}
