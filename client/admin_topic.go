package client

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// TopicOptions are the settings of a topic.
type TopicOptions struct {
	// Queues is the number of queues. It can grow but never shrink. Messages are delivered in order only within a
	// queue, and messages with the same Message.Key or OrderKey share a queue. More queues let a group lease more
	// messages at once (GroupOptions.MaxInFlight), but do not make a single consumer faster. Zero means 8, or no change in
	// UpdateTopicWith.
	Queues int
	// UniqueKeyFor is how long the topic remembers a Message.UniqueKey, in whole milliseconds and at most 30 days. A
	// change applies to messages that are sent afterwards. A new topic gets 10 min, unless UniqueUntil changes that default.
	UniqueKeyFor time.Duration
	// MaxAge and MaxBytes limit the topic. The broker deletes messages that are older than MaxAge, and the oldest
	// messages beyond MaxBytes of log, even if a group has not finished them. MaxAge is at least 1 s, in whole
	// milliseconds, and MaxBytes is at least 64 KiB. Zero means no limit, or no change in UpdateTopicWith. A negative
	// value removes the limit.
	MaxAge   time.Duration
	MaxBytes int64
	// UniqueUntil lets the start or the end of a job free its unique key. Empty means UniqueUntilWindow, or no change
	// in UpdateTopicWith. With the other values, a key has no time limit unless UniqueKeyFor is set.
	UniqueUntil UniqueUntil
	// Priorities makes the topic deliver messages by Message.Priority. Each of the three levels gets Queues queues, at
	// most 341. Afterwards the number of queues cannot change, priorities cannot be turned off, and assigned groups
	// cannot read the topic. False means no change in UpdateTopicWith.
	Priorities bool
}

// wire validates o, and returns the fields for a request.
func (o *TopicOptions) wire(op protocol.Opcode) (queues uint16, uniqueKeyMs uint32, err error) {
	if o.Queues < 0 || o.Queues > protocol.MaxQueuesPerTopic {
		return 0, 0, invalidQueues(op, o.Queues)
	}
	if d := o.UniqueKeyFor; d < 0 || d%time.Millisecond != 0 || d.Milliseconds() > math.MaxUint32 {
		return 0, 0, invalid(op, "invalid unique-key time %v: must be whole milliseconds, at most 30 days", d)
	}
	if _, ok := o.UniqueUntil.rule(); !ok && o.UniqueUntil != "" {
		return 0, 0, invalid(op, "invalid unique-until %q: must be window, started or ended", o.UniqueUntil)
	}
	return uint16(o.Queues), uint32(o.UniqueKeyFor.Milliseconds()), nil
}

func invalidQueues(op protocol.Opcode, n int) error {
	return invalid(op, "invalid number of queues %d: must be 1 to %d", n, protocol.MaxQueuesPerTopic)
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

// CreateTopicWith creates a topic. The zero TopicOptions give the defaults. Use one queue if all messages must be delivered
// in the order in which they were sent. If the name is taken, the error matches ErrExists.
func (c *Client) CreateTopicWith(ctx context.Context, name string, o TopicOptions) error {
	o.Queues = cmp.Or(o.Queues, newTopicQueues)
	queues, uniqueKeyMs, err := o.wire(protocol.OpCreateTopic)
	if err != nil {
		return err
	}
	if rules := o.rules(); len(rules) > 0 {
		return c.putTopic(ctx, &protocol.PutTopicRequest{Create: true, Name: name, Queues: queues, UniqueKeyMs: uniqueKeyMs, Rules: rules}, &o)
	}
	request := protocol.CreateTopicRequest{Name: name, Queues: queues, UniqueKeyMs: uniqueKeyMs}
	return c.admin(ctx, protocol.OpCreateTopic, request.Validate(), &request, nil)
}

// UpdateTopicWith changes the settings of a topic. Zero fields are left unchanged, and at least one field must be set.
func (c *Client) UpdateTopicWith(ctx context.Context, name string, o TopicOptions) error {
	queues, uniqueKeyMs, err := o.wire(protocol.OpUpdateTopic)
	if err != nil {
		return err
	}
	if rules := o.rules(); len(rules) > 0 {
		return c.putTopic(ctx, &protocol.PutTopicRequest{Name: name, Queues: queues, UniqueKeyMs: uniqueKeyMs, Rules: rules}, &o)
	}
	request := protocol.UpdateTopicRequest{Name: name, Queues: queues, UniqueKeyMs: uniqueKeyMs}
	return c.admin(ctx, protocol.OpUpdateTopic, request.Validate(), &request, nil)
}

func (c *Client) putTopic(ctx context.Context, r *protocol.PutTopicRequest, o *TopicOptions) error {
	if o.MaxAge > 0 && o.MaxAge%time.Millisecond != 0 {
		return invalid(protocol.OpPutTopic, "invalid max age %v: must be whole milliseconds", o.MaxAge)
	}
	return c.admin(ctx, protocol.OpPutTopic, r.Validate(), r, nil)
}

// TopicInfo describes a topic in the result of Client.ListTopics. Client.Backlog reports delayed messages and the backlog
// of each group.
type TopicInfo struct {
	Name        string
	ID          uint32 // never reused, even after the topic is deleted
	Queues      uint16
	Messages    uint64 // messages in storage, including those that are done
	Sent        uint64 // messages that were ever stored
	UniqueKeyMs uint32 // how long the topic remembers a unique key
}

// ListTopics returns all topics, sorted by name.
func (c *Client) ListTopics(ctx context.Context) ([]TopicInfo, error) {
	var answer protocol.ListTopicsAnswer
	if err := c.admin(ctx, protocol.OpListTopics, nil, nil, &answer); err != nil {
		return nil, err
	}
	topics := make([]TopicInfo, len(answer.Topics))
	for i, x := range answer.Topics {
		topics[i] = TopicInfo(x)
	}
	return topics, nil
}

// TopicLimits holds the limits of a topic, and counts what they have deleted since the topic was created.
type TopicLimits struct {
	MaxAge   time.Duration // 0 means no limit
	MaxBytes int64         // 0 means no limit
	Removed  uint64        // number of deleted messages
	// Dropped counts the deleted messages that were not done, once for each affected group.
	Dropped uint64
}

// TopicLimits returns the limits of topics by TopicInfo.ID. Topics that never had limits are left out.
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
