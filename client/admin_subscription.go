package client

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// Position is a position in the queues of a topic. The zero value means that none is set.
type Position struct {
	kind  positionKind
	value uint64
}

type positionKind uint8

const (
	atEarliest positionKind = iota + 1
	atLatest
	atTime // in ms since 1970
	atOffset
)

// Earliest returns the position of the first stored message.
func Earliest() Position { return Position{kind: atEarliest} }

// Latest returns the position after the newest message, at the time when the broker handles the call.
func Latest() Position { return Position{kind: atLatest} }

// At returns the position of the first message that was stored at t or later, by the broker's clock. A delayed message
// counts from its due time.
func At(t time.Time) Position { return Position{atTime, uint64(max(t.UnixMilli(), 1))} }

// AtOffset returns the position of the message at the given offset of a queue.
func AtOffset(offset uint64) Position { return Position{atOffset, offset} }

func (p Position) String() string {
	switch p.kind {
	case atEarliest:
		return "earliest"
	case atLatest:
		return "latest"
	case atTime:
		return protocol.TextOfMoment(p.value)
	case atOffset:
		return fmt.Sprintf("offset %d", p.value)
	}
	return "none"
}

// from converts p to a value of GroupRules.From.
func (p Position) from(op protocol.Opcode) (uint64, error) {
	switch p.kind {
	case atEarliest:
		return protocol.FromEarliest, nil
	case atLatest:
		return protocol.FromLatest, nil
	case atOffset:
		return 0, invalid(op, "a group cannot start at an offset, because offsets differ between queues; use a time")
	}
	return p.value, nil
}

// SubscribeOptions are the options of Client.Subscribe.
type SubscribeOptions struct {
	// Tags is the group's tag filter on the topic, with up to 16 tags. Without tags the group gets every message.
	Tags []string
}

// Subscribe binds a group to a topic before the group's first pop. From then on the group's backlog is reported, the
// broker keeps its messages for as long as GroupOptions.Hold says, and ResetGroup, SetFilter and CancelJob work on
// it. The group starts where GroupOptions.From says. If messages since that time may have been deleted, Subscribe logs a
// warning.
//
// Binding fixes the start and the filter, as a first pop does: a consumer's Start is ignored afterwards. As after SetFilter,
// consumers add no tags to the filter. If the group is already bound with the same tags, created is false. The user needs the
// rights to manage the group and to consume the topic.
//
// Errors: ErrGroupNotFound; ErrTopicNotFound; a StatusError with FILTER_CONFLICT if the group is bound with other tags
// (see SetFilter); ErrOutcomeUnknown if the answer was lost, in which case the call can be repeated.
func (c *Client) Subscribe(ctx context.Context, group, topic string, o SubscribeOptions) (created bool, err error) {
	r := protocol.SubscribeRequest{Group: group, Topic: topic, Tags: o.Tags}
	var a protocol.SubscribeAnswer
	if err := c.admin(ctx, protocol.OpSubscribe, r.Validate(), &r, &a); err != nil {
		return false, err
	}
	if a.DeletedBeforeMs != 0 {
		warnOfDeletedStart(c.link.log, a.DeletedBeforeMs, "group", group, "topic", topic)
	}
	return a.Created, nil
}

func warnOfDeletedStart(log *slog.Logger, deletedBeforeMs uint64, attributes ...any) {
	log.Warn("the group may miss messages since its start time, because old messages of the topic have been deleted",
		append(attributes, "deleted_before", protocol.TextOfMoment(deletedBeforeMs))...)
}

// startOutcome handles the push START_OUTCOME. Only the first push to a run or a session counts, because the broker
// repeats it after a restart or for a new session, when the group is bound.
func (c *Client) startOutcome(m protocol.StartOutcome) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s == nil {
		return
	}
	_, isRepeated := s.startedTopics.LoadOrStore(m.Topic, true)
	log := c.link.log.With("group", s.group, "topic", m.Topic)
	if run := s.run.Load(); run != nil {
		log, isRepeated = run.log, run.hasStartOutcome.Swap(true)
	} else if run := s.assignedRun.Load(); run != nil {
		log, isRepeated = run.log, run.hasStartOutcome.Swap(true)
	}
	switch {
	case isRepeated:
	case m.Ignored:
		log.Warn("StartAt has no effect, because the group already reads the topic; leasemq group reset moves the group")
	case m.DeletedBeforeMs != 0:
		warnOfDeletedStart(log, m.DeletedBeforeMs)
	}
}

// FilterOptions configure Client.SetFilter.
type FilterOptions struct {
	Tags   []string // deliver only messages with one of these tags (at most 16); empty means all messages
	DryRun bool     // report the effect without changing anything
}

// FilterChange is the result of Client.SetFilter.
type FilterChange struct {
	Changed bool   // false if the group already had this filter
	Skipped uint64 // messages that the group has already skipped; they stay skipped
	Waiting uint64 // messages that await another attempt; those that no longer match will be skipped
}

// SetFilter changes a group's tag filter on a topic. Leased messages are not affected. Consumers no longer add their tags
// to the filter afterwards, so a consumer with a further tag waits until SetFilter adds it.
//
// Errors: ErrGroupNotFound; ErrTopicNotFound, also if the group does not read the topic; ErrOutcomeUnknown if the
// answer was lost.
func (c *Client) SetFilter(ctx context.Context, group, topic string, o FilterOptions) (*FilterChange, error) {
	r := protocol.SetFilterRequest{Group: group, Topic: topic, Tags: o.Tags, DryRun: o.DryRun}
	var a protocol.SetFilterAnswer
	if err := c.admin(ctx, protocol.OpSetFilter, r.Validate(), &r, &a); err != nil {
		return nil, err
	}
	return &FilterChange{a.Changed, a.Skipped, a.Waiting}, nil
}

// matchFilter returns those of the given tags that are in a group's filter on a topic, and the total number of tags in
// the filter. A total of 0 means that the group gets every message. The broker cannot list the tags, because it stores
// only their hashes.
//
// Errors: those of SetFilter.
func (c *Client) matchFilter(ctx context.Context, group, topic string, tags ...string) (matched []string, all int, err error) {
	for {
		r := protocol.SetFilterRequest{Group: group, Topic: topic, Tags: tags[:min(len(tags), protocol.MaxFilterTags)], DryRun: true}
		var a protocol.SetFilterAnswer
		if err := c.admin(ctx, protocol.OpSetFilter, r.Validate(), &r, &a); err != nil {
			return nil, 0, err
		}
		for i, tag := range r.Tags {
			if a.Shared&(1<<i) != 0 {
				matched = append(matched, tag)
			}
		}
		if tags = tags[len(r.Tags):]; len(tags) == 0 {
			return matched, int(a.Has), nil
		}
	}
}

// filterDiffers handles the push FILTER_DIFFERS: a pop names more tags than the group's filter allows.
func (c *Client) filterDiffers(m protocol.FilterDiffers) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s == nil {
		return
	}
	const what = "the group's tag filter is narrower than the requested one; leasemq group filter changes it"
	if run := s.run.Load(); run != nil {
		run.filterWarning.Do(func() { go run.log.Warn(what, "tags", run.opts.FilterTags) })
		return
	}
	go c.link.log.Warn(what, "group", s.group, "topic", m.Topic)
}

// ResetOptions configure Client.ResetGroup.
type ResetOptions struct {
	// Topic and Queues restrict the reset. Default: all queues of all topics that the group reads.
	Topic  string
	Queues []int
	// DropDead also drops the group's dead letters. By default, they stay dead and are not delivered again.
	DropDead bool
	// DryRun reports the effect without changing anything.
	DryRun bool
}

// ResetQueue describes the effect of a reset on one queue. Its counts include messages that a tag filter excludes.
type ResetQueue struct {
	Topic  string
	Queue  int
	Before uint64 // the first offset that had never been delivered before the reset
	Next   uint64 // the offset at which the group continues
	Again  uint64 // finished, skipped or leased messages that the group reads again
	Passed uint64 // unfinished messages that the group skips
	Leased uint64 // leases that the reset ends
	Dead   uint64 // dead letters that the reset drops

	// SuspendedKept and SuspendedEnded count the open jobs that are or have been suspended. Only a reset to the
	// latest position ends them, and they are then part of Passed.
	SuspendedKept, SuspendedEnded uint64

	// DeletedBefore is zero unless the reset goes to a time since which messages of the topic may have been deleted. The
	// topic is then complete only from DeletedBefore on.
	DeletedBefore time.Time
}

// ResetGroup moves a group to another position. Consumers can keep running. Handlers whose leases end are cancelled
// with ErrReleased, their acks are refused, and waiting pops continue at the new position. A position before the first
// stored message means that message. If the group is not bound to o.Topic, the call binds it at the new position (see
// Subscribe).
//
// Topics are reset one at a time. After an error, the result lists those that were completed.
//
// Errors: ErrGroupNotFound; ErrTopicNotFound, also if the group reads no topic and none is named; ErrInvalid for an
// offset beyond the end of the queue, a future time, or a queue that does not exist; ErrOutcomeUnknown if the answer
// was lost.
func (c *Client) ResetGroup(ctx context.Context, group string, to Position, o ResetOptions) ([]ResetQueue, error) {
	r := protocol.ResetGroupRequest{Group: group, DropDead: o.DropDead, DryRun: o.DryRun}
	switch to.kind {
	case atEarliest:
	case atLatest:
		r.To = protocol.ResetToLatest
	case atTime:
		r.To, r.At = protocol.ResetToTime, to.value
	case atOffset:
		r.To, r.At = protocol.ResetToOffset, to.value
		if o.Topic == "" {
			return nil, invalid(protocol.OpResetGroup, "a reset to an offset needs a topic")
		}
	default:
		return nil, invalid(protocol.OpResetGroup, "a reset needs a position")
	}
	for _, q := range slices.Compact(slices.Sorted(slices.Values(o.Queues))) {
		if q < 0 || q >= protocol.MaxQueuesPerTopic {
			return nil, invalid(protocol.OpResetGroup, "queue %d", q)
		}
		r.Queues = append(r.Queues, uint16(q))
	}
	topics, err := c.topicsOf(ctx, group, o.Topic)
	var list []ResetQueue
	for _, topic := range topics {
		var a protocol.ResetGroupAnswer
		r.Topic = topic
		if err := c.admin(ctx, protocol.OpResetGroup, r.Validate(), &r, &a); err != nil {
			return list, err
		}
		var deletedBefore time.Time
		if a.DeletedBeforeMs != 0 {
			deletedBefore = time.UnixMilli(int64(a.DeletedBeforeMs))
		}
		for i, x := range a.Rows {
			var s protocol.ResetSuspended
			if i < len(a.Suspended) {
				s = a.Suspended[i]
			}
			list = append(list, ResetQueue{
				topic, int(x.Queue), x.Before, x.Next, x.Again, x.Passed, x.Leased, x.Dead, s.Kept, s.Ended, deletedBefore,
			})
		}
	}
	return list, err
}

// topicsOf returns topic, or all topics that the group reads if topic is empty.
func (c *Client) topicsOf(ctx context.Context, group, topic string) (list []string, err error) {
	if topic != "" {
		return []string{topic}, nil
	}
	if err := protocol.CheckExistingName("group", group); err != nil { // an empty name would select all groups
		return nil, refused(protocol.OpResetGroup, err)
	}
	rows, err := c.Backlog(ctx, BacklogFilter{Group: group})
	if err != nil {
		return nil, err
	}
	for i := range rows {
		list = append(list, rows[i].Topic)
	}
	if len(list) == 0 {
		return nil, &StatusError{
			Op: Op(protocol.OpResetGroup), Status: StatusTopicNotFound,
			Message: "the group " + group + " reads no topic, or none that this user may look at; name a topic to bind it to",
		}
	}
	return list, nil
}
