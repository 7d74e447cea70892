package client

import (
	"context"
	"math"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// TopicOptions are the settings of a topic.
type TopicOptions struct {
	// Queues is how many queues the topic has; there are never fewer than before. Order is kept within a queue only:
	// with one queue messages are given out in the order in which they were sent, with more that is so for those of one
	// Message.Key or OrderKey. More queues let a group hold more messages at once (GroupRules.MaxInFlight), and make no
	// single consumer faster.
	Queues int
	// UniqueKeyFor is for how long a unique key deduplicates (Message.UniqueKey), in whole milliseconds, up to a day;
	// a change counts for messages that are sent from then on.
	UniqueKeyFor time.Duration
	// MaxAge and MaxBytes are limits of the topic (Client.TopicLimits): older messages are deleted, and the oldest
	// beyond so many bytes of the log, whether groups have settled them or not. MaxAge is in whole milliseconds, from
	// 1 s on; MaxBytes from 64 KiB on. 0: no limit, in UpdateTopicWith what it was; negative: none any more.
	MaxAge   time.Duration
	MaxBytes int64
}

// A create, update, purge or delete whose answer was lost with its connection fails with ErrOutcomeUnknown: look with
// the list calls, which are repeated by themselves.

// CreateTopic makes a topic of so many queues: one if all messages are to come in the order in which they were sent,
// see TopicOptions.Queues. A status of TOPIC_EXISTS says that the name is taken.
func (c *Client) CreateTopic(ctx context.Context, name string, queues int) error {
	return c.CreateTopicWith(ctx, name, TopicOptions{Queues: queues})
}

// CreateTopicWith is CreateTopic with all settings. A zero UniqueKeyFor takes the default of 10 min. With limits it fails
// with ErrUnsupported when the broker is older than they are.
func (c *Client) CreateTopicWith(ctx context.Context, name string, o TopicOptions) error {
	queues, uniqueKeyMs, err := o.wire(protocol.OpCreateTopic, 1)
	if err != nil {
		return err
	}
	if rules := o.rules(); len(rules) > 0 {
		return c.putTopic(ctx, &protocol.PutTopicRequest{Create: true, Name: name, Queues: queues, UniqueKeyMs: uniqueKeyMs, Rules: rules}, &o)
	}
	request := protocol.CreateTopicRequest{Name: name, Queues: queues, UniqueKeyMs: uniqueKeyMs}
	return c.admin(ctx, protocol.OpCreateTopic, request.Validate(), &request, nil)
}

// UpdateTopic gives a topic so many queues; there are never fewer than before.
func (c *Client) UpdateTopic(ctx context.Context, name string, queues int) error {
	if queues == 0 {
		return invalidQueues(protocol.OpUpdateTopic, queues)
	}
	return c.UpdateTopicWith(ctx, name, TopicOptions{Queues: queues})
}

// UpdateTopicWith changes the settings of a topic. Zero fields stay what they were; one is needed. With limits it fails
// with ErrUnsupported when the broker is older than they are.
func (c *Client) UpdateTopicWith(ctx context.Context, name string, o TopicOptions) error {
	queues, uniqueKeyMs, err := o.wire(protocol.OpUpdateTopic, 0)
	if err != nil {
		return err
	}
	if rules := o.rules(); len(rules) > 0 {
		return c.putTopic(ctx, &protocol.PutTopicRequest{Name: name, Queues: queues, UniqueKeyMs: uniqueKeyMs, Rules: rules}, &o)
	}
	request := protocol.UpdateTopicRequest{Name: name, Queues: queues, UniqueKeyMs: uniqueKeyMs}
	return c.admin(ctx, protocol.OpUpdateTopic, request.Validate(), &request, nil)
}

// PurgeTopic removes every message that a topic has now. Its queues go on at the offsets that they have, and what
// groups hold of those messages under leases is void.
func (c *Client) PurgeTopic(ctx context.Context, name string) error {
	return c.admin(ctx, protocol.OpPurgeTopic, protocol.CheckExistingName("topic", name), &protocol.NameRequest{Name: name}, nil)
}

// DeleteTopic deletes a topic and its messages.
func (c *Client) DeleteTopic(ctx context.Context, name string) error {
	return c.admin(ctx, protocol.OpDeleteTopic, protocol.CheckExistingName("topic", name), &protocol.NameRequest{Name: name}, nil)
}

// ListTopics lists all topics, by name.
func (c *Client) ListTopics(ctx context.Context) ([]TopicInfo, error) {
	var answer protocol.ListTopicsAnswer
	if err := c.admin(ctx, protocol.OpListTopics, nil, nil, &answer); err != nil {
		return nil, err
	}
	return answer.Topics, nil
}

// CreateGroup makes a group; CreateGroupWith takes durations instead of milliseconds. Zero fields of rules take their
// defaults.
func (c *Client) CreateGroup(ctx context.Context, name string, rules GroupRules) error {
	request := protocol.GroupRequest{Name: name, Rules: rules}
	return c.admin(ctx, protocol.OpCreateGroup, c.legalRules(&request), &request, nil)
}

// UpdateGroup changes the rules of a group; UpdateGroupWith takes durations instead of milliseconds. Zero fields of
// rules stay what they were.
func (c *Client) UpdateGroup(ctx context.Context, name string, rules GroupRules) error {
	request := protocol.GroupRequest{Name: name, Rules: rules}
	return c.admin(ctx, protocol.OpUpdateGroup, c.legalRules(&request), &request, nil)
}

// legalRules says what is wrong with the rules of a request, also that the broker is too old for one of them.
func (c *Client) legalRules(r *protocol.GroupRequest) error {
	err := r.Validate()
	if err == nil && r.Rules != r.Rules.Known(0) && !c.link.limits.Load().ruleList {
		err = &protocol.RequestError{Status: protocol.Unsupported, Message: "the broker is older than one of these rules"}
	}
	return err
}

// PauseGroup has the consumers of a group get no more messages for a time; 0: until ResumeGroup. What they hold they
// finish, and their pops wait. A restart of the broker changes nothing. Another pause takes the place of the one
// before.
//
// Errors: ErrGroupNotFound; ErrUnsupported from a broker that is older than this call.
func (c *Client) PauseGroup(ctx context.Context, name string, length time.Duration) error {
	ms := protocol.PauseForever
	switch {
	case length < 0 || length%time.Millisecond != 0:
		return invalid(protocol.OpUpdateGroup, "a pause of %v, whole milliseconds are legal", length)
	case length > 0:
		ms = uint64(length.Milliseconds())
	}
	return c.UpdateGroup(ctx, name, GroupRules{PauseMs: ms})
}

// ResumeGroup ends the pause of a group. One that is not paused stays as it is.
func (c *Client) ResumeGroup(ctx context.Context, name string) error {
	return c.UpdateGroup(ctx, name, GroupRules{PauseMs: protocol.EndPause})
}

// DeleteGroup deletes a group, its sessions and its positions.
func (c *Client) DeleteGroup(ctx context.Context, name string) error {
	return c.admin(ctx, protocol.OpDeleteGroup, protocol.CheckName("group", name), &protocol.NameRequest{Name: name}, nil)
}

// ListGroups lists all groups, by name.
func (c *Client) ListGroups(ctx context.Context) ([]GroupSummary, error) {
	var answer protocol.ListGroupsAnswer
	if err := c.admin(ctx, protocol.OpListGroups, nil, nil, &answer); err != nil {
		return nil, err
	}
	return answer.Groups, nil
}

// ShowGroup shows a group with its rules, sessions and positions.
func (c *Client) ShowGroup(ctx context.Context, name string) (*GroupInfo, error) {
	answer := new(protocol.ShowGroupAnswer)
	err := c.admin(ctx, protocol.OpShowGroup, protocol.CheckName("group", name), &protocol.NameRequest{Name: name}, answer)
	if err != nil {
		return nil, err
	}
	return answer, nil
}

// Stats lists the broker's figures, by name.
func (c *Client) Stats(ctx context.Context) ([]Stat, error) {
	var answer protocol.StatsAnswer
	if err := c.admin(ctx, protocol.OpStats, nil, nil, &answer); err != nil {
		return nil, err
	}
	return answer.Stats, nil
}

// admin makes the call unless the request was found illegal.
func (c *Client) admin(ctx context.Context, op protocol.Opcode, illegal error, request, answer protocol.Body) error {
	if illegal != nil {
		return refused(op, illegal)
	}
	return c.link.simple(ctx, op, 0, request, answer)
}

// wire is o as the request has it.
func (o *TopicOptions) wire(op protocol.Opcode, fewest int) (queues uint16, uniqueKeyMs uint32, err error) {
	if o.Queues < fewest || o.Queues > protocol.MaxQueuesPerTopic {
		return 0, 0, invalidQueues(op, o.Queues)
	}
	if d := o.UniqueKeyFor; d < 0 || d%time.Millisecond != 0 || d.Milliseconds() > math.MaxUint32 {
		return 0, 0, invalid(op, "a unique-key time of %v, whole milliseconds up to a day are legal", d)
	}
	return uint16(o.Queues), uint32(o.UniqueKeyFor.Milliseconds()), nil
}

func invalidQueues(op protocol.Opcode, n int) error {
	return invalid(op, "%d queues, 1 to %d are legal", n, protocol.MaxQueuesPerTopic)
}
