package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/leasemq/client"
)

// These constants limit the search for the names of a filter's tags.
const (
	tagActions  = 1000
	tagQueues   = 32
	tagMessages = 256 // at each end of a queue
)

// shownFilter is a group's tag filter for a topic, with the tag names found so far.
type shownFilter struct {
	Group   string   `json:"group"`
	Topic   string   `json:"topic"`
	All     bool     `json:"all"` // there is no filter
	Tags    []string `json:"tags"`
	Unnamed int      `json:"unnamed"` // the number of tags whose names were not found

	tried map[string]bool
}

func (a *app) showFilter(ctx context.Context, c *client.Client, group, topic string) error {
	f, err := findFilter(ctx, c, group, topic)
	if err != nil {
		return err
	}
	return a.print(f, f.text)
}

// findFilter returns the filter of a group on a topic, with the names of as many tags as can be found.
func findFilter(ctx context.Context, c *client.Client, group, topic string) (*shownFilter, error) {
	f := &shownFilter{Group: group, Topic: topic, Tags: []string{}, tried: map[string]bool{"": true}}
	if err := f.try(ctx, c, nil); err != nil {
		return nil, err
	}
	for _, search := range []func(context.Context, *client.Client) error{f.searchActions, f.searchMessages} {
		if f.Unnamed == 0 {
			break
		}
		if err := search(ctx, c); err != nil && !errors.Is(err, client.ErrNotAllowed) {
			return nil, err
		}
	}
	slices.Sort(f.Tags)
	return f, nil
}

// try asks the broker which of the candidate tags are in the filter, adds them to f.Tags, and updates f.All and
// f.Unnamed.
func (f *shownFilter) try(ctx context.Context, c *client.Client, tags []string) error {
	var untried []string
	for _, tag := range tags {
		if !f.tried[tag] {
			f.tried[tag] = true
			untried = append(untried, tag)
		}
	}
	matched, all, err := c.MatchFilter(ctx, f.Group, f.Topic, untried...)
	if err != nil {
		return err
	}
	f.Tags = append(f.Tags, matched...)
	f.All, f.Unnamed = all == 0, max(all-len(f.Tags), 0)
	return nil
}

func (f *shownFilter) searchActions(ctx context.Context, c *client.Client) error {
	var tags []string
	for x, err := range c.Actions(ctx, client.ActionFilter{Group: f.Group, Topic: f.Topic, Max: tagActions}) {
		if err != nil {
			return err
		}
		if list, ok := strings.CutPrefix(x.Details, "--tag "); ok && x.Error == "" {
			tags = append(tags, strings.Split(list, ",")...)
		}
	}
	return f.try(ctx, c, tags)
}

func (f *shownFilter) searchMessages(ctx context.Context, c *client.Client) error {
	topics, err := c.ListTopics(ctx)
	if err != nil {
		return err
	}
	for _, t := range topics {
		for queue := 0; t.Name == f.Topic && queue < min(int(t.Queues), tagQueues) && f.Unnamed > 0; queue++ {
			end, err := f.searchQueue(ctx, c, queue, 0)
			if err == nil && end > tagMessages && f.Unnamed > 0 {
				_, err = f.searchQueue(ctx, c, queue, end-tagMessages)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func (f *shownFilter) searchQueue(ctx context.Context, c *client.Client, queue int, offset uint64) (end uint64, err error) {
	seen, err := c.Peek(ctx, f.Topic, queue, offset, tagMessages)
	if err != nil {
		return 0, err
	}
	var tags []string
	for _, m := range seen.Messages {
		tags = append(tags, m.Tag())
	}
	return seen.End, f.try(ctx, c, tags)
}

func (f *shownFilter) text(w io.Writer) {
	if f.All {
		fmt.Fprintf(w, "%s gets every message of %s\n", f.Group, f.Topic)
		return
	}
	var tags []string
	for _, tag := range f.Tags {
		tags = append(tags, strconv.Quote(tag))
	}
	if f.Unnamed > 0 {
		tags = append(tags, counted(f.Unnamed, "tag")+" of unknown name (see --help)")
	}
	fmt.Fprintf(w, "%s gets messages of %s with these tags: %s\n", f.Group, f.Topic, strings.Join(tags, ", "))
}
