package client

import (
	"context"

	"github.com/leasemq/leasemq/protocol"
)

// FilterOptions of Client.SetFilter.
type FilterOptions struct {
	Tags   []string // deliver only messages with one of these, up to 16. None: every message
	DryRun bool     // only tell what would happen
}

// FilterChange is what a changed filter meets.
type FilterChange struct {
	Changed bool   // false: the group had this filter
	Skipped uint64 // messages that the group has passed without having been given them: they stay passed
	Waiting uint64 // messages that came back, and wait: those that do not fit are passed when they come up again
}

// SetFilter changes the tag filter with which a group reads a topic. Pops never do; those that name all tags of the filter,
// or none, go on. So first come workers that name the tags of before and the new ones, then the filter. Messages that are
// held are finished.
//
// Errors: ErrGroupNotFound; ErrTopicNotFound, also for a topic that the group does not read; ErrOutcomeUnknown if the
// answer was lost; ErrUnsupported from a broker that is older than this call.
func (c *Client) SetFilter(ctx context.Context, group, topic string, o FilterOptions) (*FilterChange, error) {
	r := protocol.SetFilterRequest{Group: group, Topic: topic, Tags: o.Tags, DryRun: o.DryRun}
	var a protocol.SetFilterAnswer
	if err := c.admin(ctx, protocol.OpSetFilter, r.Validate(), &r, &a); err != nil {
		return nil, err
	}
	return &FilterChange{a.Changed, a.Skipped, a.Waiting}, nil
}

// MatchFilter tells which of some tags are in the filter with which a group reads a topic, and how many tags that has in
// all; 0: the group gets every message. The broker keeps hashes of tags, so it cannot list them.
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

// filterDiffers is the broker's word, unasked, that a pop asks for more than the group's filter lets through.
func (c *Client) filterDiffers(m protocol.FilterDiffers) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s == nil {
		return
	}
	const what = "the tag filter of the group lets less through than was asked for; leasemq group filter changes it"
	if run := s.run.Load(); run != nil {
		run.filtered.Do(func() { go run.log.Warn(what, "tags", run.opts.FilterTags) })
		return
	}
	go c.link.log.Warn(what, "group", s.group, "topic", m.Topic)
}
