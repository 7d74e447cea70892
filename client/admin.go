package client

import (
	"context"
	"math"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// TopicOptions are the settings of a topic.
type TopicOptions struct {
	// Queues is the number of queues. It can grow but never shrink. Messages are delivered in order only within a
	// queue, and messages with the same Message.Key or OrderKey share a queue. More queues let a group lease more
	// messages at once (GroupOptions.MaxInFlight), but do not make a single consumer faster.
	Queues int
	// UniqueKeyFor is how long the topic remembers a Message.UniqueKey, in whole milliseconds and at most 30 days. A
	// change applies to messages that are sent afterwards.
	UniqueKeyFor time.Duration
	// MaxAge and MaxBytes limit the topic. The broker deletes messages that are older than MaxAge, and the oldest
	// messages beyond MaxBytes of log, even if a group has not finished them. MaxAge is at least 1 s, in whole
	// milliseconds, and MaxBytes is at least 64 KiB. Zero means no limit, or no change in UpdateTopicWith. A negative
	// value removes the limit.
	MaxAge   time.Duration
	MaxBytes int64
	// UniqueUntil lets the start or the end of a job free its unique key. Empty means UniqueUntilWindow, or no change
	// in UpdateTopicWith. With the other values, the default of UniqueKeyFor is a day.
	UniqueUntil UniqueUntil
	// Priorities makes the topic deliver messages by Message.Priority. Each of the three levels gets Queues queues, at
	// most 341. Afterwards the number of queues cannot change, priorities cannot be turned off, and assigned groups
	// cannot read the topic. False means no change in UpdateTopicWith.
	Priorities bool
}

// If the connection is lost before the answer, a create, update, purge or delete fails with ErrOutcomeUnknown. The list
// calls, which are retried automatically, show whether it took effect.

// CreateTopic creates a topic with the given number of queues. Use one queue if all messages must be delivered in the
// order in which they were sent. If the name is taken, the error has the status TOPIC_EXISTS.
func (c *Client) CreateTopic(ctx context.Context, name string, queues int) error {
	return c.CreateTopicWith(ctx, name, TopicOptions{Queues: queues})
}

// CreateTopicWith is like CreateTopic, but takes all settings. A zero UniqueKeyFor means 10 min, unless UniqueUntil
// changes that default. If o has settings that the broker is too old for, the error is ErrUnsupported.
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

// UpdateTopic sets the number of queues of a topic. The number cannot shrink.
func (c *Client) UpdateTopic(ctx context.Context, name string, queues int) error {
	if queues == 0 {
		return invalidQueues(protocol.OpUpdateTopic, queues)
	}
	return c.UpdateTopicWith(ctx, name, TopicOptions{Queues: queues})
}

// UpdateTopicWith changes the settings of a topic. Zero fields are left unchanged, and at least one field must be set.
// If o sets limits that the broker is too old for, the error is ErrUnsupported.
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

// PurgeTopic deletes all current messages of a topic and ends their leases. Running handlers are cancelled with
// ErrCancelled. The offsets of the queues continue from where they were.
func (c *Client) PurgeTopic(ctx context.Context, name string) error {
	return c.admin(ctx, protocol.OpPurgeTopic, protocol.CheckExistingName("topic", name), &protocol.NameRequest{Name: name}, nil)
}

// DeleteTopic deletes a topic and its messages.
func (c *Client) DeleteTopic(ctx context.Context, name string) error {
	return c.admin(ctx, protocol.OpDeleteTopic, protocol.CheckExistingName("topic", name), &protocol.NameRequest{Name: name}, nil)
}

// ListTopics returns all topics, sorted by name.
func (c *Client) ListTopics(ctx context.Context) ([]TopicInfo, error) {
	var answer protocol.ListTopicsAnswer
	if err := c.admin(ctx, protocol.OpListTopics, nil, nil, &answer); err != nil {
		return nil, err
	}
	return answer.Topics, nil
}

// CreateGroup creates a group. Zero fields of rules get their defaults. CreateGroupWith does the same with durations
// instead of milliseconds.
func (c *Client) CreateGroup(ctx context.Context, name string, rules GroupRules) error {
	request := protocol.GroupRequest{Name: name, Rules: rules}
	return c.admin(ctx, protocol.OpCreateGroup, c.validateRules(&request), &request, nil)
}

// UpdateGroup changes the rules of a group. Zero fields of rules are left unchanged. UpdateGroupWith does the same with
// durations instead of milliseconds.
func (c *Client) UpdateGroup(ctx context.Context, name string, rules GroupRules) error {
	request := protocol.GroupRequest{Name: name, Rules: rules}
	return c.admin(ctx, protocol.OpUpdateGroup, c.validateRules(&request), &request, nil)
}

// validateRules returns an error if the rules of a request are invalid, or if the broker is too old for one of them.
func (c *Client) validateRules(r *protocol.GroupRequest) error {
	err := r.Validate()
	if err == nil && r.Rules != r.Rules.Known(0) && !c.link.limits.Load().ruleList {
		err = &protocol.RequestError{Status: protocol.Unsupported,
			Message: "the broker is too old for one of these rules"}
	}
	return err
}

// PauseGroup stops deliveries to a group for the given time, or until ResumeGroup if length is 0. Consumers finish
// their leased messages, and their pops wait. The pause survives a broker restart, and replaces any earlier pause.
//
// Errors: ErrGroupNotFound; ErrUnsupported if the broker is too old for this call.
func (c *Client) PauseGroup(ctx context.Context, name string, length time.Duration) error {
	ms := protocol.PauseForever
	switch {
	case length < 0 || length%time.Millisecond != 0:
		return invalid(protocol.OpUpdateGroup, "invalid pause %v: must be whole milliseconds", length)
	case length > 0:
		ms = uint64(length.Milliseconds())
	}
	return c.UpdateGroup(ctx, name, GroupRules{PauseMs: ms})
}

// ResumeGroup ends the pause of a group. It does nothing if the group is not paused.
func (c *Client) ResumeGroup(ctx context.Context, name string) error {
	return c.UpdateGroup(ctx, name, GroupRules{PauseMs: protocol.EndPause})
}

// DeleteGroup deletes a group, its sessions and its positions.
func (c *Client) DeleteGroup(ctx context.Context, name string) error {
	return c.admin(ctx, protocol.OpDeleteGroup, protocol.CheckName("group", name), &protocol.NameRequest{Name: name}, nil)
}

// ListGroups returns all groups, sorted by name.
func (c *Client) ListGroups(ctx context.Context) ([]GroupSummary, error) {
	var answer protocol.ListGroupsAnswer
	if err := c.admin(ctx, protocol.OpListGroups, nil, nil, &answer); err != nil {
		return nil, err
	}
	return answer.Groups, nil
}

// ShowGroup returns a group's rules, sessions and positions.
func (c *Client) ShowGroup(ctx context.Context, name string) (*GroupInfo, error) {
	answer := new(protocol.ShowGroupAnswer)
	err := c.admin(ctx, protocol.OpShowGroup, protocol.CheckName("group", name), &protocol.NameRequest{Name: name}, answer)
	if err != nil {
		return nil, err
	}
	return answer, nil
}

// Stats returns the broker's metrics, sorted by name.
func (c *Client) Stats(ctx context.Context) ([]Stat, error) {
	var answer protocol.StatsAnswer
	if err := c.admin(ctx, protocol.OpStats, nil, nil, &answer); err != nil {
		return nil, err
	}
	return answer.Stats, nil
}

// admin performs a plain request. illegal is the result of validating it; if that is not nil, nothing is sent.
func (c *Client) admin(ctx context.Context, op protocol.Opcode, illegal error, request, answer protocol.Body) error {
	if illegal != nil {
		return refused(op, illegal)
	}
	return c.link.roundTrip(ctx, op, 0, request, answer)
}

// wire validates o, which must have at least fewest queues, and returns the fields for a request.
func (o *TopicOptions) wire(op protocol.Opcode, fewest int) (queues uint16, uniqueKeyMs uint32, err error) {
	if o.Queues < fewest || o.Queues > protocol.MaxQueuesPerTopic {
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
