package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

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

// SetFilter changes a group's tag filter on a topic. Leased messages are not affected. Pops never change the filter,
// and they succeed only if they name all of its tags or no tag. To add a tag, first deploy consumers that name the old
// and the new tags, and then call SetFilter.
//
// Errors: ErrGroupNotFound; ErrTopicNotFound, also if the group does not read the topic; ErrOutcomeUnknown if the
// answer was lost; ErrUnsupported if the broker is too old for this call.
func (c *Client) SetFilter(ctx context.Context, group, topic string, o FilterOptions) (*FilterChange, error) {
	r := protocol.SetFilterRequest{Group: group, Topic: topic, Tags: o.Tags, DryRun: o.DryRun}
	var a protocol.SetFilterAnswer
	if err := c.admin(ctx, protocol.OpSetFilter, r.Validate(), &r, &a); err != nil {
		return nil, err
	}
	return &FilterChange{a.Changed, a.Skipped, a.Waiting}, nil
}

// MatchFilter returns those of the given tags that are in a group's filter on a topic, and the total number of tags in
// the filter. A total of 0 means that the group gets every message. The broker cannot list the tags, because it stores
// only their hashes.
//
// Errors: those of SetFilter.
func (c *Client) MatchFilter(ctx context.Context, group, topic string, tags ...string) (matched []string, all int, err error) {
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
